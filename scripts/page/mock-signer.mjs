// A remote signer (NIP-46) for the tests. It talks with a key of its own, which is not the user's.

import { EventEmitter, once } from 'node:events'
import { decrypt, encrypt, getConversationKey } from 'nostr-tools/nip44'
import { finalizeEvent, generateSecretKey, getPublicKey } from 'nostr-tools/pure'
import WebSocket from 'ws'

/** @typedef {{ pubkey: string, sign: (draft: import('nostr-tools').EventTemplate) => object }} User */
/** @typedef {{ id: string, method: string, params: string[], client: string }} Request */

const BUNKER_SECRET = 'only-once'

export class MockSigner {
  #key = generateSecretKey()
  #user
  #relayUrl
  /** @type {WebSocket | undefined} */
  #socket
  #arrivals = new EventEmitter()
  /** @type {Set<string>} */
  #clients = new Set()
  /** Requests that wait for the test. @type {Request[]} */
  #held = []
  /** All requests so far. @type {Request[]} */
  requests = []
  /** The method that the test answers itself, after `nextHeld`. */
  holds = ''

  /**
   * @param {import('node:test').TestContext} t The signer ends with this test.
   * @param {User} user
   * @param {string} relayUrl
   */
  static async start(t, user, relayUrl) {
    const signer = new MockSigner(user, relayUrl)
    t.after(() => signer.#socket?.terminate())
    await signer.reconnect()
    return signer
  }

  /**
   * @param {User} user
   * @param {string} relayUrl
   */
  constructor(user, relayUrl) {
    this.#user = user
    this.#relayUrl = relayUrl
    this.pubkey = getPublicKey(this.#key)
    this.address = `bunker://${this.pubkey}?${new URLSearchParams({ relay: relayUrl, secret: BUNKER_SECRET })}`
  }

  /** Drops its socket, if it has one, and listens on a new one. */
  async reconnect() {
    this.#socket?.terminate()
    // Tests kill relays.
    this.#socket = new WebSocket(this.#relayUrl).on('error', () => {})
    this.#socket.on('message', data => this.#receive(JSON.parse(String(data))))
    await once(this.#socket, 'open')
    this.#socket.send(JSON.stringify(['REQ', 'requests', { kinds: [24133], '#p': [this.pubkey] }]))
    await once(this.#arrivals, 'EOSE')
  }

  /** The kinds of all events that it was asked to sign. */
  get askedKinds() {
    return this.requests.filter(({ method }) => method === 'sign_event').map(({ params }) => JSON.parse(params[0]).kind)
  }

  /**
   * Answers a nostrconnect:// link.
   * @param {string} link
   * @param {string} [secret] What it answers instead of the link's secret.
   */
  accept(link, secret) {
    const { host: client, searchParams } = new URL(link)
    this.#clients.add(client)
    return this.reply({ id: 'pairing', client }, { result: secret ?? searchParams.get('secret') })
  }

  /** @returns {Promise<Request>} */
  async nextHeld() {
    for (;;) {
      const request = this.#held.shift()
      if (request) return request
      await once(this.#arrivals, 'held')
    }
  }

  /** @param {Request} request */
  approve(request) {
    return this.reply(request, this.#answerTo(request))
  }

  /**
   * Resolves when the relay has taken the answer.
   * @param {{ id: string, client: string }} request
   * @param {object} answer
   */
  async reply({ id, client }, answer) {
    const content = encrypt(JSON.stringify({ id, ...answer }), getConversationKey(this.#key, client))
    const event = finalizeEvent({ kind: 24133, tags: [['p', client]], content, created_at: Math.floor(Date.now() / 1000) }, this.#key)
    this.#socket?.send(JSON.stringify(['EVENT', event]))
    const [isAccepted, reason] = await once(this.#arrivals, event.id)
    if (!isAccepted) throw new Error(`the relay refused the signer's answer: ${reason}`)
  }

  /** @param {any[]} message */
  #receive([verb, id, ...rest]) {
    if (verb === 'EOSE') this.#arrivals.emit('EOSE')
    if (verb === 'CLOSED') this.#arrivals.emit('error', new Error(`the relay refused the signer: ${rest[0]}`))
    if (verb === 'OK') this.#arrivals.emit(id, ...rest)
    if (verb !== 'EVENT') return
    const { pubkey: client, content } = rest[0]
    const request = { ...JSON.parse(decrypt(content, getConversationKey(this.#key, client))), client }
    this.requests.push(request)
    if (request.method === this.holds) {
      this.#held.push(request)
      this.#arrivals.emit('held')
    } else {
      this.approve(request)
    }
  }

  /** @param {Request} request */
  #answerTo({ method, params, client }) {
    if (method === 'connect' && params[0] === this.pubkey && params[1] === BUNKER_SECRET) this.#clients.add(client)
    if (!this.#clients.has(client)) return { error: 'unknown client' }
    switch (method) {
      case 'connect': return { result: 'ack' }
      case 'get_public_key': return { result: this.#user.pubkey }
      case 'sign_event': return { result: JSON.stringify(this.#user.sign(JSON.parse(params[0]))) }
      case 'logout':
        this.#clients.delete(client)
        return { result: 'ack' }
      default: return { error: 'unknown method' }
    }
  }
}
