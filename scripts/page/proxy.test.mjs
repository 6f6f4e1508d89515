// The page at a host name: behind nginx with HTTPS, and over plain HTTP, which is not a secure context. Start it with run.sh.

import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { after, test } from 'node:test'
import { MockSigner } from './mock-signer.mjs'
import { browser, newUser, privateRelay, startRelay, visit } from './support.mjs'

const [admin, guest] = [newUser(), newUser()]
const MANUAL = readFileSync(`${import.meta.dirname}/../../docs/tls.md`, 'utf8')
const SELF_SIGNED = { ignoreHTTPSErrors: true }

after(() => browser.close())

async function freePort() {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  await once(server.close(), 'close')
  return port
}

/** Puts nginx in front of a relay, with the manual's configuration. */
async function startProxy(t, relay) {
  const dir = mkdtempSync(join(tmpdir(), 'zeolite-proxy-'))
  const port = await freePort()
  const key = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes', '-keyout', 'key.pem']
  execFileSync('openssl', ['req', '-x509', ...key, '-out', 'cert.pem', '-subj', '/CN=relay.test'], { cwd: dir, stdio: 'pipe' })
  writeFileSync(join(dir, 'nginx.conf'), `
    daemon off;
    master_process off;
    pid nginx.pid;
    error_log stderr info;
    events {}
    http {
      access_log off;
      ${['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(name => `${name}_temp_path ${name};`).join(' ')}
      ${MANUAL.match(/^map [^}]*}/m)[0]}
      server {
        listen 127.0.0.1:${port} ssl;
        ssl_certificate cert.pem;
        ssl_certificate_key key.pem;
        ${MANUAL.match(/location \/ {[^}]*}/)[0].replace('7447', relay.port)}
      }
    }`)
  let stop
  const start = async () => {
    const child = spawn('nginx', ['-p', dir, '-c', join(dir, 'nginx.conf')])
    const ended = once(child, 'close')
    stop = () => {
      child.kill('SIGKILL')
      return ended
    }
    let log = ''
    await new Promise((resolve, reject) => {
      ended.then(() => reject(new Error(`nginx ended:\n${log}`)), reject)
      // It names its version once it listens.
      createInterface({ input: child.stderr }).on('line', line => (/\[notice].* nginx\/\d/.test(line) ? resolve() : (log += `${line}\n`)))
    })
  }
  t.after(() => stop().then(() => rmSync(dir, { recursive: true })))
  await start()
  return { http: `https://relay.test:${port}`, start, stop: () => stop() }
}

/** Starts a private relay with one note, and returns it with the site that `siteOf` puts in front of it. */
async function privateSite(t, siteOf) {
  const relay = await startRelay(t)
  await relay.publish(admin.event(1, 'The beans are up.'))
  const site = await siteOf(t, relay)
  await relay.reload(`${privateRelay(admin)}relay.urls = ["${site.http.replace('http', 'ws')}"]\nclients.trusted_proxies = ["127.0.0.1"]`)
  return { relay, site }
}

async function connectByLink({ page, click }, signer, button) {
  const subscribed = page.waitForEvent('websocket', socket => socket.waitForEvent('framereceived', ({ payload }) => payload.startsWith('["EOSE","signer"')))
  await click(button)
  await subscribed
  await signer.accept(await page.getByRole('link', { name: 'Open signer app' }).getAttribute('href'))
}

for (const [name, siteOf, isSecure] of [
  ['behind nginx with HTTPS', startProxy, true],
  ['over plain HTTP', (_, relay) => ({ http: `http://relay.test:${relay.port}` }), false],
]) {
  test(`${name}, an administrator invites and removes a guest, who joins with a signer app and reads`, async t => {
    const { relay, site } = await privateSite(t, siteOf)
    const signer = await MockSigner.start(t, guest, relay.url)
    await visit(site, { ...SELF_SIGNED, signer: admin }, async ({ page, click, see }) => {
      assert.equal(await page.evaluate('isSecureContext'), isSecure)
      await click('Copy')
      await see('Copied')
      await click('Log in')
      await click('Make an invitation')
      const url = await page.locator('.invitation .copy-field code').textContent()
      assert.ok(url.startsWith(site.http), url)
      await visit(site, { ...SELF_SIGNED, url }, async tab => {
        await connectByLink(tab, signer, 'Join')
        await tab.click("Show the relay's page")
        await tab.click('Log in as a member')
        await tab.see('The beans are up.', '#notes')
        await click('Members')
        await click('Remove')
        await click('Confirm')
        await see('no longer a member', '#admin-status')
        await tab.gone('The beans are up.')
      })
    })
  })
}

test("the proxy's error page becomes a message", async t => {
  const { relay, site } = await privateSite(t, startProxy)
  await visit(site, { ...SELF_SIGNED, signer: admin }, async ({ click, see }) => {
    await click('Log in')
    await see('There are no invitations yet.')
    await relay.stop()
    await click('Refresh', '#administration')
    await see('The relay cannot be reached.', '#admin-status')
  })
})

test("a request that awaits approval survives the loss of the signer's socket and of the page's", async t => {
  const { relay, site } = await privateSite(t, startProxy)
  const signer = await MockSigner.start(t, admin, relay.url)
  signer.holds = 'sign_event'
  await visit(site, SELF_SIGNED, async tab => {
    await connectByLink(tab, signer, 'Log in')
    const login = await signer.nextHeld()
    await signer.reconnect()
    await signer.approve(login)
    await tab.click('Make an invitation')

    const creation = await signer.nextHeld()
    await site.stop()
    await tab.see('If you have approved already, ask again.')
    await signer.approve(creation)
    await site.start()
    signer.holds = ''
    await tab.click('Ask again')
    await tab.see('0 of 1 used')
    assert.equal((await relay.admin('listinvitations')).split('\n').length, 1)
  })
})
