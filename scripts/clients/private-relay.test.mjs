// The relay of `zeolite-relay init private`, with nostr-tools, @welshman/util and Alby's SDK as the clients.
//
//   npm install --prefix scripts/clients
//   node scripts/clients/private-relay.test.mjs target/debug/zeolite-relay
//
// The steps build on each other, in their order.

import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { after, before, test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { NWCClient, NWCWalletService, NWCWalletServiceKeyPair } from '@getalby/sdk/nwc'
import {
  RELAY_ADD_MEMBER, RELAY_INVITE, RELAY_JOIN, RELAY_LEAVE, RELAY_MEMBERS, RELAY_REMOVE_MEMBER,
  getTagValue, getTagValues, makeEvent, makeHttpAuth, sendManagementRequest,
} from '@welshman/util'
import { NostrConnect } from 'nostr-tools/kinds'
import { fetchRelayInformation } from 'nostr-tools/nip11'
import { npubEncode } from 'nostr-tools/nip19'
import { decrypt, encrypt, getConversationKey } from 'nostr-tools/nip44'
import { BunkerSigner } from 'nostr-tools/nip46'
import { SimplePool, useWebSocketImplementation as useInPools } from 'nostr-tools/pool'
import { finalizeEvent, generateSecretKey, getPublicKey, verifyEvent } from 'nostr-tools/pure'
import { Relay, useWebSocketImplementation } from 'nostr-tools/relay'
import WebSocket from 'ws'

useWebSocketImplementation(WebSocket)
useInPools(WebSocket)
globalThis.WebSocket = WebSocket

const PATIENCE_MS = 20_000
const NOTES = { kinds: [1] }

const program = resolve(process.argv[2] ?? 'target/debug/zeolite-relay')
const dir = mkdtempSync(join(tmpdir(), 'zeolite-private-'))
const address = `127.0.0.1:${await freePort()}`
const url = `ws://${address}`
const [admin, alice, bob, stranger] = Array.from({ length: 4 }, newUser)
const cleanups = []
const codes = {}
let log = ''

function newUser() {
  const secret = generateSecretKey()
  return { secret, pubkey: getPublicKey(secret), sign: async draft => finalizeEvent(draft, secret) }
}

async function freePort() {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  await once(server.close(), 'close')
  return port
}

function step(name, run) {
  test(name, { timeout: 2 * PATIENCE_MS }, run)
}

// Repeats a check until it passes, and gives its last error if it never does.
async function eventually(check) {
  const end = Date.now() + PATIENCE_MS
  for (;;) {
    try {
      return await check()
    } catch (error) {
      if (Date.now() > end) throw error
      await sleep(50)
    }
  }
}

function command(...words) {
  const options = { cwd: dir, encoding: 'utf8', stdio: 'pipe' }
  return execFileSync(program, ['admin', '--config', 'relay.toml', ...words], options).trim()
}

async function manage(user, method, ...params) {
  const request = { method, params }
  const endpoint = `http://${address}/`
  const auth = await user.sign(await makeHttpAuth(endpoint, 'POST', JSON.stringify(request)))
  return sendManagementRequest(endpoint, request, auth)
}

async function connect() {
  const relay = await Relay.connect(url)
  // nostr-tools takes a silence of this length for an EOSE.
  relay.baseEoseTimeout = PATIENCE_MS
  relay.publishTimeout = PATIENCE_MS
  cleanups.push(() => relay.close())
  return relay
}

async function logIn(user) {
  const relay = await connect()
  await eventually(() => relay.auth(user.sign))
  return relay
}

// Resolves at the EOSE. `events` goes on growing, and `ended` resolves with the reason of the CLOSED.
function follow(relay, filter) {
  return new Promise((resolve, reject) => {
    const events = []
    const ended = new Promise(end => {
      const subscription = relay.subscribe([filter], {
        onevent: event => events.push(event),
        oneose: () => resolve({ events, ended, close: () => subscription.close() }),
        onclose: reason => {
          // This ends the library's timer for the EOSE.
          reject(new Error(reason))
          subscription.receivedEose()
          end(reason)
        },
      })
    })
  })
}

async function query(relay, filter) {
  const subscription = await follow(relay, filter)
  subscription.close()
  return subscription.events
}

async function publish(relay, user, kind, fields) {
  return relay.publish(await user.sign(makeEvent(kind, fields)))
}

// Flotilla sends no `-` tag.
const requestJoin = (relay, user, claim) => publish(relay, user, RELAY_JOIN, { tags: [['claim', claim]] })
const post = (relay, user, content) => publish(relay, user, 1, { content })
const contents = events => events.map(event => event.content).sort()
const refusal = prefix => ({ message: new RegExp(`^${prefix}: `) })

async function signedByRelay(relay, filter) {
  const { self } = await fetchRelayInformation(url)
  const events = await query(relay, filter)
  for (const event of events) {
    assert.equal(event.pubkey, self)
    // A copy lacks the mark by which nostr-tools skips an event that it has verified.
    assert.ok(verifyEvent(JSON.parse(JSON.stringify(event))))
    assert.ok(event.tags.some(([name]) => name === '-'))
  }
  return events
}

async function awaitSignedLists({ members, removed }) {
  const relay = await logIn(admin)
  const keys = users => users.map(user => user.pubkey).sort()
  const named = async (kind, tag) => {
    const events = await signedByRelay(relay, { kinds: [kind] })
    return events.flatMap(event => getTagValues(tag, event.tags)).filter(key => key !== admin.pubkey).sort()
  }
  await eventually(async () => {
    assert.deepEqual(await named(RELAY_MEMBERS, 'member'), keys(members))
    assert.deepEqual(await named(RELAY_ADD_MEMBER, 'p'), keys([...members, ...removed]))
    assert.deepEqual(await named(RELAY_REMOVE_MEMBER, 'p'), keys(removed))
  })
}

// A remote signer (NIP-46) for `user`. It talks with the key of `transport`, and never logs in.
async function startSigner(user, transport) {
  const relay = await connect()
  const methods = {
    connect: () => 'ack',
    get_public_key: () => user.pubkey,
    sign_event: async draft => JSON.stringify(await user.sign(JSON.parse(draft))),
  }
  const answer = async request => {
    const key = getConversationKey(transport.secret, request.pubkey)
    const { id, method, params } = JSON.parse(decrypt(request.content, key))
    const content = encrypt(JSON.stringify({ id, result: await methods[method](...params) }), key)
    await publish(relay, transport, NostrConnect, { content, tags: [['p', request.pubkey]] })
  }
  await new Promise((oneose, onclose) => {
    relay.subscribe([{ kinds: [NostrConnect], '#p': [transport.pubkey] }], { onevent: answer, oneose, onclose })
  })
}

// Gives a user whose signatures come through the relay.
async function remoteUser(transport, pool = new SimplePool()) {
  const pointer = { pubkey: transport.pubkey, relays: [url], secret: null }
  const signer = BunkerSigner.fromBunker(generateSecretKey(), pointer, { pool })
  cleanups.push(() => pool.destroy())
  await signer.connect()
  return { pubkey: await signer.getPublicKey(), sign: draft => signer.signEvent(draft) }
}

before(async () => {
  execFileSync(program, ['init', 'private', '--domain', url, '--owner', npubEncode(admin.pubkey)], { cwd: dir, stdio: 'ignore' })
  const child = spawn(program, ['--config', 'relay.toml', '--listen', address], { cwd: dir, stdio: ['ignore', 'ignore', 'pipe'] })
  child.stderr.on('data', text => { log += text })
  const exited = once(child, 'exit')
  cleanups.push(() => {
    child.kill()
    return exited
  })
  await eventually(() => assert.match(log, /listening on ws/))
})

after(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup()
  rmSync(dir, { recursive: true })
})

step('the information document names NIP-43 and the key of the relay', async () => {
  const document = await fetchRelayInformation(url)
  assert.ok(document.supported_nips.includes(43))
  assert.match(document.self, /^[0-9a-f]{64}$/)
})

step('an administrator invites from the command line and by NIP-86', async () => {
  codes.alice = command('createclaim')
  codes.bob = (await manage(admin, 'createclaim')).result
  const { result } = await manage(admin, 'listclaims')
  assert.deepEqual(result.sort(), [codes.alice, codes.bob].sort())
})

step('a guest is refused for an empty claim, and joins with the code', async () => {
  const relay = await logIn(alice)
  await assert.rejects(requestJoin(relay, alice, ''), refusal('restricted'))
  assert.match(await requestJoin(relay, alice, codes.alice), /^info: /)
  assert.match(await requestJoin(relay, alice, ''), /^duplicate: /)
  // The login from before the join is enough.
  await post(relay, alice, 'from Alice')
})

step('a guest joins without a login', async () => {
  assert.match(await requestJoin(await connect(), bob, codes.bob), /^info: /)
})

step('members and the administrator post and read, stored and live', async () => {
  const { events } = await follow(await logIn(bob), NOTES)
  assert.deepEqual(contents(events), ['from Alice'])
  await post(await logIn(bob), bob, 'from Bob')
  await post(await logIn(admin), admin, 'from the administrator')
  await eventually(() => assert.deepEqual(contents(events), ['from Alice', 'from Bob', 'from the administrator']))
})

step('a stranger can neither read, post nor guess a code', async () => {
  await assert.rejects(query(await connect(), NOTES), refusal('auth-required'))
  const relay = await logIn(stranger)
  await assert.rejects(requestJoin(relay, stranger, 'a-code-that-nobody-made'), refusal('restricted'))
  await assert.rejects(post(relay, stranger, 'from a stranger'), refusal('restricted'))
  for (const kind of [1, RELAY_MEMBERS, RELAY_INVITE]) {
    await assert.rejects(query(relay, { kinds: [kind] }), refusal('restricted'))
  }
})

step('only the administrator gets a list from supportedmethods', async () => {
  assert.ok((await manage(admin, 'supportedmethods')).result.includes('createclaim'))
  for (const user of [alice, stranger]) {
    assert.ok(!Array.isArray((await manage(user, 'supportedmethods')).result))
  }
})

step('the signed lists name the members', () => awaitSignedLists({ members: [alice, bob], removed: [] }))

step('a member logs in and posts with a remote signer', async () => {
  await startSigner(alice, alice)
  const remote = await remoteUser(alice)
  await post(await logIn(remote), remote, 'signed remotely')
})

step('a member who leaves can read no more', async () => {
  const { ended } = await follow(await logIn(alice), NOTES)
  assert.match(await publish(await logIn(alice), alice, RELAY_LEAVE, { tags: [['-']] }), /^info: /)
  assert.match(await ended, /^restricted: /)
  await assert.rejects(query(await logIn(alice), NOTES), refusal('restricted'))
})

step('a banned member can neither read nor join again', async () => {
  const { ended } = await follow(await logIn(bob), NOTES)
  command('banpubkey', npubEncode(bob.pubkey))
  assert.match(await ended, /^restricted: /)
  await assert.rejects(requestJoin(await connect(), bob, codes.bob), refusal('restricted'))
  await awaitSignedLists({ members: [], removed: [alice, bob] })
})

step('a guest with a remote signer joins by an invitation of kind 28935', async () => {
  const [invitation] = await signedByRelay(await logIn(admin), { kinds: [RELAY_INVITE] })
  codes.carol = getTagValue('claim', invitation.tags)
  const transport = newUser()
  await startSigner(newUser(), transport)
  const carol = await remoteUser(transport)
  const relay = await logIn(carol)
  assert.match(await requestJoin(relay, carol, codes.carol), /^info: /)
  await post(relay, carol, 'from Carol')
  const { result: [member] } = await manage(admin, 'listmembers', carol.pubkey)
  assert.equal(member.invited_by, admin.pubkey)
})

step('a signer with a key of its own signs a long contact list once its app has logged in', async () => {
  const transport = newUser()
  await startSigner(admin, transport)
  const pool = new SimplePool()
  const remote = await remoteUser(transport, pool)
  const contacts = count => makeEvent(3, { tags: Array.from({ length: count }, () => ['p', newUser().pubkey]) })
  assert.ok(await remote.sign(contacts(80)))
  await assert.rejects(remote.sign(contacts(700)))

  const relay = await pool.ensureRelay(url)
  await relay.auth(remote.sign)
  await relay.publish(await remote.sign(contacts(700)))
})

step('a wallet whose key is a member serves its app, and neither logs in', async () => {
  const [wallet, app] = [newUser(), newUser()]
  const hex = user => Buffer.from(user.secret).toString('hex')
  const service = new NWCWalletService({ relayUrl: url })
  const announce = () => service.publishWalletServiceInfoEvent(hex(wallet), ['list_transactions'], [])
  await assert.rejects(announce(), refusal('restricted'))
  command('allowpubkey', wallet.pubkey)
  await announce()

  const transactions = Array.from({ length: 50 }, () => ({ type: 'incoming', invoice: `lnbc1${'q'.repeat(400)}` }))
  const stop = await service.subscribe(new NWCWalletServiceKeyPair(hex(wallet), app.pubkey), {
    listTransactions: async () => ({ result: { transactions } }),
  })
  const client = new NWCClient({
    nostrWalletConnectUrl: `nostr+walletconnect://${wallet.pubkey}?relay=${url}&secret=${hex(app)}`,
  })
  cleanups.push(() => service.close(), stop, () => client.close())
  assert.deepEqual((await client.listTransactions({})).transactions, transactions)
})

step('no code is in an event or in the log', async () => {
  const events = JSON.stringify(await query(await logIn(admin), {}))
  assert.equal(Object.keys(codes).length, 3)
  for (const code of Object.values(codes)) assert.ok(!events.includes(code) && !log.includes(code))
})
