// A connection to one of the relays that carry the messages of a remote signer (NIP-46).
//
// A phone may cut or freeze the socket while the signer's app is in front. So the connection is opened
// again for as long as an answer is awaited, and a request is sent only when its answer can be heard.

/// <reference path="./page.d.ts" />
/* global nowInSeconds, shorten */

const RECONNECT_MS = 1000
const RECONNECT_MS_MAX = 10_000
/** A socket that answers nothing in this time is dead, whatever the browser says of it. */
const SOCKET_SILENCE_MS_MAX = 8000
/** After so many failures in a row, the relay counts as unreachable. */
const SOCKET_FAILURES_MAX = 3
const REFUSAL_CHARS_MAX = 200

/**
 * @typedef {object} SocketOwner
 * @property {object} filter The messages for this page.
 * @property {(draft: Draft) => SignedEvent} sign Signs with the page's own key, never with the user's.
 * @property {() => boolean} isWaiting Whether a lost connection is worth opening again.
 * @property {(event: SignedEvent) => void} onEvent The event is not verified.
 * @property {() => void} onInterruption Messages may have been missed.
 * @property {(error: Error) => void} onFailure The relay is unreachable, or refuses the subscription.
 */

export class SignerSocket {
  #url
  #owner
  /** @type {WebSocket | undefined} */
  #socket
  #isSubscribed = false
  #failures = 0
  /** Ends a silent socket, or opens the next one. */
  #timer = 0
  #challenge = ''
  /** The login on this socket (NIP-42), once the relay has demanded one. @type {{ id: string, isAnswered: boolean } | undefined} */
  #login
  /** By id, the events that the relay has not taken yet. @type {Map<string, { event: SignedEvent, settle: (error?: Error) => void }>} */
  #outbox = new Map()

  /**
   * @param {string} url
   * @param {SocketOwner} owner
   */
  constructor(url, owner) {
    this.#url = url
    this.#owner = owner
  }

  /** Subscribes, on a new socket if need be. A repeated subscription shows whether an old socket still works. */
  listen() {
    if (!this.#socket) this.#open()
    else if (this.#socket.readyState === WebSocket.OPEN) this.#send('REQ', 'signer', this.#owner.filter)
  }

  /**
   * @param {SignedEvent} event
   * @returns {Promise<void>} Settles when the relay has taken or refused the event.
   */
  publish(event) {
    return new Promise((resolve, reject) => {
      this.#outbox.set(event.id, { event, settle: error => (error ? reject(error) : resolve()) })
      if (this.#isSubscribed) this.#send('EVENT', event)
      else this.listen()
    })
  }

  close() {
    clearTimeout(this.#timer)
    if (this.#socket) {
      this.#socket.onopen = this.#socket.onmessage = this.#socket.onclose = null
      this.#socket.close()
    }
    this.#socket = undefined
    this.#isSubscribed = false
    this.#challenge = ''
    this.#login = undefined
  }

  #open() {
    this.#socket = new WebSocket(this.#url)
    this.#socket.onopen = () => this.listen()
    this.#socket.onmessage = ({ data }) => this.#receive(data)
    this.#socket.onclose = () => this.#reconnect()
    this.#expectAnswer()
  }

  #reconnect() {
    if (this.#isSubscribed) this.#owner.onInterruption()
    this.close()
    this.#failures += 1
    if (this.#failures >= SOCKET_FAILURES_MAX) this.#fail(new Error(`The relay ${this.#url} cannot be reached.`))
    const pauseMs = Math.min(RECONNECT_MS * this.#failures, RECONNECT_MS_MAX)
    if (this.#owner.isWaiting()) this.#timer = setTimeout(() => this.listen(), pauseMs)
  }

  #expectAnswer() {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#reconnect(), SOCKET_SILENCE_MS_MAX)
  }

  /** @param {unknown[]} message */
  #send(...message) {
    this.#socket?.send(JSON.stringify(message))
    this.#expectAnswer()
  }

  /** @param {string} data */
  #receive(data) {
    const [verb, id, ...rest] = parseList(data)
    if (verb === 'EOSE' || verb === 'CLOSED' || verb === 'OK') clearTimeout(this.#timer)
    if (verb === 'AUTH') this.#challenge = String(id)
    else if (verb === 'EVENT') this.#owner.onEvent(rest[0])
    else if (verb === 'EOSE') this.#onSubscribed()
    else if (verb === 'CLOSED') this.#onClosed(String(rest[0]))
    else if (verb === 'OK') this.#onOk(id, rest[0] === true, String(rest[1]))
  }

  #onSubscribed() {
    if (this.#failures >= SOCKET_FAILURES_MAX) this.#owner.onInterruption()
    this.#failures = 0
    if (this.#isSubscribed) return
    this.#isSubscribed = true
    for (const { event } of this.#outbox.values()) this.#send('EVENT', event)
  }

  /** @param {string} reason */
  #onClosed(reason) {
    this.#isSubscribed = false
    if (!this.#logInFor(reason)) this.#fail(this.#refusal(reason))
  }

  /**
   * @param {string} id
   * @param {boolean} isAccepted
   * @param {string} reason
   */
  #onOk(id, isAccepted, reason) {
    if (id === this.#login?.id) {
      this.#login.isAnswered = true
      // The subscription's EOSE sends the outbox again.
      this.#isSubscribed = false
      this.listen()
    } else if (isAccepted || !this.#logInFor(reason)) {
      this.#outbox.get(id)?.settle(isAccepted ? undefined : this.#refusal(reason))
      this.#outbox.delete(id)
    }
  }

  /**
   * Logs in if this refusal asks for it, once for each socket.
   * @param {string} reason
   * @returns {boolean} Whether what was refused will be sent again.
   */
  #logInFor(reason) {
    if (!reason.startsWith('auth-required:') || !this.#challenge) return false
    if (!this.#login) {
      const tags = [['relay', this.#url], ['challenge', this.#challenge]]
      const event = this.#owner.sign({ kind: 22242, tags, content: '', created_at: nowInSeconds() })
      this.#login = { id: event.id, isAnswered: false }
      this.#send('AUTH', event)
    }
    return !this.#login.isAnswered
  }

  /** @param {string} reason */
  #refusal(reason) {
    const words = shorten(reason.replace(/^[a-z-]+: /, ''), REFUSAL_CHARS_MAX)
    return new Error(`The relay ${this.#url} does not carry your signer's messages: ${words}`)
  }

  /** @param {Error} error */
  #fail(error) {
    for (const { settle } of this.#outbox.values()) settle(error)
    this.#outbox.clear()
    this.#owner.onFailure(error)
  }
}

/**
 * @param {string} json
 * @returns {any[]} Empty for anything but a list.
 */
function parseList(json) {
  try {
    const list = JSON.parse(json)
    return Array.isArray(list) ? list : []
  } catch {
    return []
  }
}
