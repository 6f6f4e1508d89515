// Relays, users and browser tabs for the tests.

import assert from 'node:assert/strict'
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { promisify } from 'node:util'
import axe from 'axe-core'
import jsQR from 'jsqr'
import { npubEncode } from 'nostr-tools/nip19'
import { finalizeEvent, generateSecretKey, getPublicKey } from 'nostr-tools/pure'
import { chromium } from 'playwright-core'
import { PNG } from 'pngjs'
import WebSocket from 'ws'

// A host name that ends in .test leads to this machine, but browsers do not trust it as they trust localhost.
const args = ['--disable-gpu', '--no-proxy-server', '--host-resolver-rules=MAP *.test 127.0.0.1']
export const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args })

/** The options of `visit` for a small phone. */
export const PHONE = { viewport: { width: 360, height: 740 }, deviceScaleFactor: 2, hasTouch: true, isMobile: true }

export function newUser() {
  const secret = generateSecretKey()
  const pubkey = getPublicKey(secret)
  const sign = draft => finalizeEvent(draft, secret)
  const event = (kind, content, ...tags) => sign({ kind, content, tags, created_at: Math.floor(Date.now() / 1000) })
  return { pubkey, npub: npubEncode(pubkey), sign, event }
}

/** Starts a relay with an empty store, for the time of the test `t`. */
export async function startRelay(t, config = '', port = 0) {
  const dir = mkdtempSync(join(tmpdir(), 'zeolite-page-'))
  const file = join(dir, 'relay.toml')
  writeFileSync(file, config)
  const child = spawn(process.env.RELAY, ['--listen', `127.0.0.1:${port}`, '--db', join(dir, 'db'), '--config', file])
  const ended = once(child, 'close')
  const stop = () => {
    child.kill('SIGKILL')
    return ended
  }
  t.after(() => stop().then(() => rmSync(dir, { recursive: true })))
  let log = ''
  const url = await new Promise((resolve, reject) => {
    ended.then(() => reject(new Error(`the relay ended:\n${log}`)), reject)
    createInterface({ input: child.stderr }).on('line', line => {
      log += `${line}\n`
      const listening = line.match(/listening on (ws:\S+)/)
      if (listening) resolve(listening[1])
    })
  })
  const socket = new WebSocket(url).on('error', () => {})
  await once(socket, 'open')
  return {
    url,
    http: url.replace('ws', 'http'),
    port: Number(new URL(url).port),
    stop,
    freeze: () => child.kill('SIGSTOP'),
    thaw: () => child.kill('SIGCONT'),
    log: () => log,
    /** Runs `zeolite-relay admin`, and returns what it prints. */
    async admin(...words) {
      const { stdout } = await promisify(execFile)(process.env.RELAY, ['admin', '--db', join(dir, 'db'), ...words])
      return stdout.trim()
    },
    run: command => promisify(execFile)(process.env.RELAY, [command, '--db', join(dir, 'db')]),
    /** Stores events without the limits and round trips of a client. */
    async import(events) {
      writeFileSync(join(dir, 'events.jsonl'), events.map(event => `${JSON.stringify(event)}\n`).join(''))
      await promisify(execFile)(process.env.RELAY, ['import', '--db', join(dir, 'db'), join(dir, 'events.jsonl')])
    },
    reload(config) {
      writeFileSync(file, config)
      return promisify(execFile)(process.env.RELAY, ['reload', '--db', join(dir, 'db')])
    },
    /** Fails with the reason if an event is refused. */
    async publish(...events) {
      for (const event of events) {
        socket.send(JSON.stringify(['EVENT', event]))
        const [, , isAccepted, reason] = JSON.parse((await once(socket, 'message'))[0])
        assert.ok(isAccepted, reason)
      }
    },
  }
}

/**
 * Opens the page, with a signing extension if there is a `signer`, and runs `steps`. Fails if the page throws,
 * violates its security policy, or sends a request to another host. `prepare` gets the tab before it opens `url`.
 */
export async function visit(relay, { signer, url = relay.http, prepare, ...options }, steps) {
  const page = await browser.newPage(options)
  const faults = []
  page.on('pageerror', error => faults.push(error.stack))
  page.on('console', message => /Content.Security.Policy/.test(message.text()) && faults.push(message.text()))
  page.on('request', request => request.url().startsWith(relay.http) || faults.push(request.url()))
  if (signer) {
    await page.exposeFunction('signEvent', signer.sign)
    await page.addInitScript('window.nostr = { signEvent }')
  }
  try {
    await prepare?.(page)
    await page.goto(url)
    await steps({
      page,
      faults,
      click: (name, within = 'body') => page.locator(within).getByRole('button', { name, exact: true }).first().click(),
      see: (text, within = 'body') => page.locator(within).getByText(text).first().waitFor(),
      gone: (text, within = 'body') => page.locator(within).getByText(text).first().waitFor({ state: 'detached' }),
    })
  } finally {
    await page.close()
    assert.deepEqual(faults, [])
  }
}

/** Fails if axe finds a fault, or if the page is wider than the screen. */
export async function checkAccessible(page) {
  if (!(await page.evaluate('"axe" in window'))) await page.evaluate(axe.source)
  const violations = await page.evaluate('axe.run({ resultTypes: ["violations"] }).then(found => found.violations)')
  assert.deepEqual(violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`), [])
  assert.ok(await page.evaluate('document.documentElement.scrollWidth <= innerWidth'), 'the page scrolls sideways')
}

/** Checks what the tab shows for a phone, in light and dark. With SCREENSHOTS set, it saves both under `name`. */
export async function checkPhone(page, name) {
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme })
    await checkAccessible(page)
    if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}-${colorScheme}.png`, caret: 'initial' })
  }
  // A phone widens its window to fit the page.
  assert.equal(await page.evaluate('innerWidth'), PHONE.viewport.width)
  const small = await page.locator(':is(button, select, summary, a.button, input:not([type="checkbox"])):visible').evaluateAll(controls =>
    controls
      .filter(control => Math.min(control.offsetWidth, control.offsetHeight) < 44 || (control.matches('button') && control.scrollWidth > control.clientWidth))
      .map(control => control.outerHTML))
  assert.deepEqual(small, [], 'too small for a finger or for its text')
}

/** Like `checkPhone`, for a tab that is not a phone's: checks both a desktop's and a phone's width. */
export async function checkScreens(page, name, subject) {
  for (const [screen, viewport] of [['phone', PHONE.viewport], ['desktop', { width: 1280, height: 720 }]]) {
    await page.setViewportSize(viewport)
    await page.locator(subject).evaluate(node => node.scrollIntoView())
    // Only the colours differ between the schemes, so each is checked at one size.
    await page.emulateMedia({ colorScheme: screen === 'phone' ? 'dark' : 'light' })
    await checkAccessible(page)
    for (const colorScheme of process.env.SCREENSHOTS ? ['dark', 'light'] : []) {
      await page.emulateMedia({ colorScheme })
      await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}-${screen}-${colorScheme}.png`, caret: 'initial' })
    }
  }
}

/** An extension that remembers what it was asked to sign. After `hold`, it waits until that call's result is called. */
export function extensionOf(user) {
  const drafts = []
  let approval
  return {
    drafts,
    async sign(draft) {
      drafts.push(structuredClone(draft))
      await approval
      return user.sign(draft)
    },
    hold() {
      let approve
      approval = new Promise(resolve => (approve = resolve))
      return approve
    },
  }
}

/** Tabs to the control with this text, and presses Enter. */
export async function pressWithKeyboard(page, text, key = 'Tab') {
  await page.getByText(text, { exact: true }).filter({ visible: true }).first().waitFor()
  for (let stops = 0; (await page.evaluate('document.activeElement.textContent')) !== text; stops++) {
    assert.ok(stops < 100, `${text} is not reached`)
    await page.keyboard.press(key)
  }
  await page.keyboard.press('Enter')
}

/** Reads a QR code from the pixels of the screen, with a decoder that shares no code with the page's encoder. */
export async function scan(picture) {
  const { data, width, height } = PNG.sync.read(await picture.screenshot({ caret: 'initial' }))
  return jsQR(new Uint8ClampedArray(data), width, height, { inversionAttempts: 'dontInvert' })?.data
}

/** The configuration of a private relay with invitations. */
export const privateRelay = admin => `
relay.name = "The Allotment"
relay.description = "For those who grow their own food."
admin.pubkeys = ["${admin.npub}"]
policy = { authors_only = true, authors = ["${admin.npub}"] }
auth.members_only = true
invites.enabled = true
`
