// Client libraries against the relay: each publishes, queries, follows live, logs in and counts, as far as it can.
//
//   npm install --prefix scripts/clients
//   node scripts/clients/run.mjs target/debug/zeolite-relay [CLIENT..]
//
// CLIENT can also be a browser on PATH: chromium, firefox, firefox-esr.
// Starts the relay on a free port with an empty store. Prints a line for each step; the exit status is 1 if one failed.

import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { finalizeEvent, generateSecretKey, getPublicKey } from 'nostr-tools/pure'
import WebSocket from 'ws'

// Node has one of its own from version 22 on.
globalThis.WebSocket ??= WebSocket

const STEP_MS_MAX = 20_000
const [relay, ...chosen] = process.argv.slice(2)
const clients = chosen.length ? chosen : ['nostr-tools', 'ndk', 'nostrify', 'applesauce', 'nostr-fetch']
const now = Math.floor(Date.now() / 1000)
let failed = 0

function newUser() {
  const secret = generateSecretKey()
  const sign = draft => finalizeEvent({ content: '', tags: [], created_at: now, ...draft }, secret)
  return { secret, pubkey: getPublicKey(secret), sign }
}

async function step(client, name, run) {
  let timer
  const late = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error(`no end within ${STEP_MS_MAX / 1000} s`)), STEP_MS_MAX)
  })
  try {
    const result = await Promise.race([run(), late])
    console.log(`ok      ${client}: ${name}`)
    return result
  } catch (error) {
    failed += 1
    console.log(`FAILED  ${client}: ${name}: ${`${error?.message ?? error}`.split('\n')[0]}`)
  } finally {
    clearTimeout(timer)
  }
}

const ids = events => events.map(event => event.id).sort()

async function check(name, url, writer) {
  const me = newUser()
  const { open } = await import(/chrom|firefox/.test(name) ? './browser.mjs' : `./${name}.mjs`)
  const client = await step(name, 'connects', () => open(url, me, name))
  if (!client) return
  const publish = client.publish ?? writer.publish
  const mine = { kinds: [1], authors: [me.pubkey] }
  const notes = [1, 2, 3].map(n => me.sign({ kind: 1, content: `note ${n} \u{1f600} "quoted"\n`, created_at: now - n }))

  if (client.publish) await step(name, 'publishes', () => Promise.all(notes.map(publish)))
  else await Promise.all(notes.map(publish))
  await step(name, 'queries', async () => assert.deepEqual(ids(await client.query(mine)), ids(notes)))
  // The relay offers a login before it answers; clients must get over that.
  const withPrivate = { ...mine, kinds: [1, 4] }
  await step(name, 'queries a private kind too', async () => assert.deepEqual(ids(await client.query(withPrivate)), ids(notes)))
  if (client.follow) {
    const live = me.sign({ kind: 1, content: 'live' })
    await step(name, 'follows live', async () => {
      let arrived
      const seen = new Promise(resolve => { arrived = resolve })
      await client.follow(mine, event => event.id === live.id && arrived())
      await publish(live)
      await seen
    })
  }
  if (client.count) await step(name, 'counts', async () => assert.equal(await client.count(mine), 4))
  if (client.follow) {
    await step(name, 'gets large events, live and stored', async () => {
      const filter = { kinds: [1111], authors: [me.pubkey] }
      const keys = Array.from({ length: 900 }, () => ['p', randomBytes(32).toString('hex')])
      const events = [3, 200, 210, 900].map(n => me.sign({ kind: 1111, tags: keys.slice(0, n) }))
      let arrived
      await client.follow(filter, event => arrived(event.tags))
      for (const event of events) {
        const [tags] = await Promise.all([new Promise(resolve => { arrived = resolve }), writer.publish(event)])
        assert.deepEqual(tags, event.tags)
      }
      assert.deepEqual(ids(await client.query(filter)), ids(events))
    })
  }
  if (client.canLogIn) {
    await step(name, 'logs in and reads a gift wrap', async () => {
      const wrap = newUser().sign({ kind: 1059, tags: [['p', me.pubkey]] })
      await writer.publish(wrap)
      assert.deepEqual(ids(await client.query({ kinds: [1059], '#p': [me.pubkey] })), [wrap.id])
    })
  }
  for (const [what, run] of Object.entries(client.more ?? {})) await step(name, what, () => run(publish))
  client.close()
}

const db = mkdtempSync(join(tmpdir(), 'zeolite-clients-'))
const child = spawn(relay, ['--listen', '127.0.0.1:0', '--db', join(db, 'db')], { stdio: ['ignore', 'ignore', 'pipe'] })
process.on('exit', () => {
  child.kill()
  rmSync(db, { recursive: true, force: true })
})
child.on('error', error => { console.error(`${relay}: ${error.message}`); process.exit(2) })
child.on('exit', () => { console.error('the relay ended'); process.exit(2) })
const url = await new Promise(resolve => {
  createInterface({ input: child.stderr }).on('line', line => {
    const listening = line.match(/listening on (ws:\S+)/)
    if (listening) resolve(listening[1])
  })
})
const writer = await (await import('./nostr-tools.mjs')).open(url, newUser())
for (const name of clients) await check(name, url, writer)
console.log(failed ? `${failed} steps failed` : 'all passed')
process.exit(failed ? 1 : 0)
