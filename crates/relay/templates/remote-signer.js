// The client of a remote signer (NIP-46): encrypted requests and their answers.
//
// The page talks with a key of its own, which is made for one session. It believes only messages that
// the signer's key has signed, and learns that key from a bunker:// address or by the secret of a
// nostrconnect:// link.

/// <reference path="./page.d.ts" />
/* global SignerSocket, isHex32, nowInSeconds, refuseSecret, shorten, toHex */

const SIGNER_MESSAGE_KIND = 24133
/** Time to change to the signer's app and approve, and the longer one to log in on its website. */
export const APPROVAL_MS_MAX = 120_000
const WEBSITE_APPROVAL_MS_MAX = 300_000
const LOGOUT_MS_MAX = 2000
const BUNKER_RELAYS_MAX = 5
const SIGNER_ERROR_CHARS_MAX = 200

/**
 * @typedef {object} SignerSession
 * @property {string} secretKey The page's own key, in hex.
 * @property {string[]} relays
 * @property {string} [signer] The key that the signer talks with.
 * @property {string} [user] The key that it signs with.
 */

/**
 * @typedef {object} SignerRequest
 * @property {string} json The request, before it is encrypted.
 * @property {(outcome: string | Error) => void} settle
 * @property {number} timer
 * @property {boolean} [mayBeLost] Whether a connection was lost while the answer was awaited.
 * @property {URL} [website] Where the signer wants the user to approve.
 */

/**
 * @typedef {object} Pairing
 * @property {string} secret
 * @property {() => void} onPaired
 * @property {(problem: Error) => void} onProblem The page keeps listening.
 */

/**
 * Reads what a user pasted. Its errors never repeat the text, which holds a secret.
 * @param {string} text
 * @returns {{ signer: string, relays: string[], secret: string }}
 */
export function parseBunkerAddress(text) {
  refuseSecret(text)
  const [, signer, query] = text.trim().match(/^bunker:\/\/([0-9a-f]{64})\/?(?:\?(.*))?$/i) ?? []
  if (!signer) throw new Error('That is not the address of a signer. It begins with bunker:// and a key of 64 characters.')
  const parameters = new URLSearchParams(query)
  const relays = [...new Set(parameters.getAll('relay'))].filter(mayConnectTo).slice(0, BUNKER_RELAYS_MAX)
  if (!relays.length) throw new Error('This address names no relay that begins with wss://. Add one in your signer.')
  return { signer: signer.toLowerCase(), relays, secret: parameters.get('secret') ?? '' }
}

/**
 * Follows the page's security policy.
 * @param {string} url
 */
function mayConnectTo(url) {
  const parsed = parseUrl(url)
  if (!parsed || url.includes('#')) return false
  const { protocol, host, hostname } = parsed
  const isNear = host === location.host || ['localhost', '127.0.0.1'].includes(hostname)
  return protocol === 'wss:' || (protocol === 'ws:' && location.protocol === 'http:' && isNear)
}

/**
 * @param {string} text
 * @returns {URL | undefined}
 */
export function parseUrl(text) {
  try {
    return new URL(text)
  } catch {
    return undefined
  }
}

export function randomToken() {
  return toHex(crypto.getRandomValues(new Uint8Array(16)))
}

export class RemoteSigner {
  #library
  #secretKey
  #sockets
  #onChange
  /** By id. @type {Map<string, SignerRequest>} */
  #requests = new Map()
  /** @type {Pairing | undefined} */
  #pairing

  /**
   * @param {Library} library
   * @param {SignerSession} session
   * @param {(waiting: SignerRequest[]) => void} onChange Gets the requests that have no answer yet.
   */
  constructor(library, session, onChange) {
    this.#library = library
    this.#secretKey = library.hexToBytes(session.secretKey)
    this.#onChange = onChange
    this.session = session
    this.ownKey = library.getPublicKey(this.#secretKey)
    this.#sockets = session.relays.map(url => new SignerSocket(url, {
      // Without a limit, so that a relay which keeps ephemeral events hands over what was missed.
      filter: { kinds: [SIGNER_MESSAGE_KIND], '#p': [this.ownKey] },
      sign: draft => library.finalizeEvent(draft, this.#secretKey),
      isWaiting: () => this.#isWaiting(),
      onEvent: event => this.#receive(event),
      onInterruption: () => this.#noteInterruption(),
      onFailure: error => this.#pairing?.onProblem(error),
    }))
  }

  /**
   * Waits for the signer that knows the secret of a nostrconnect:// link.
   * @param {Pairing} pairing
   */
  pair(pairing) {
    this.#pairing = pairing
    this.wake()
  }

  /**
   * @param {string} method
   * @param {string[]} params
   * @returns {Promise<string>}
   */
  request(method, ...params) {
    return new Promise((resolve, reject) => {
      const id = randomToken()
      /** @type {SignerRequest} */
      const request = {
        json: JSON.stringify({ id, method, params }),
        timer: 0,
        settle: outcome => {
          clearTimeout(request.timer)
          this.#requests.delete(id)
          this.#reportChange()
          if (outcome instanceof Error) reject(outcome)
          else resolve(outcome)
        },
      }
      this.#requests.set(id, request)
      this.#send(request)
    })
  }

  /**
   * @param {Draft} draft
   * @returns {Promise<SignedEvent>} An event that the user has signed. The caller compares it with the draft.
   */
  async signEvent(draft) {
    const json = await this.request('sign_event', JSON.stringify(draft))
    const event = parseObject(json)
    if (!this.#library.verifyEvent(event) || event.pubkey !== this.session.user) {
      throw new Error('Your signer did not return a valid signature for your key, so nothing was sent.')
    }
    return event
  }

  /** Checks the connections, as after a time in the background. */
  wake() {
    if (this.#isWaiting()) this.#sockets.forEach(socket => socket.listen())
  }

  /** Repeats the requests without an answer. Only the user decides this, since a signer may ask anew each time. */
  askAgain() {
    for (const request of [...this.#requests.values()]) this.#send(request)
  }

  cancel() {
    for (const request of [...this.#requests.values()]) request.settle(new Error('You cancelled the request to your signer.'))
  }

  /** Tells the signer that the session is over, if it can be reached in a moment. */
  async logOut() {
    const timer = setTimeout(() => this.cancel(), LOGOUT_MS_MAX)
    await this.request('logout').catch(() => {})
    clearTimeout(timer)
    this.close()
  }

  close() {
    this.#pairing = undefined
    this.cancel()
    this.#sockets.forEach(socket => socket.close())
  }

  #isWaiting() {
    return this.#pairing !== undefined || this.#requests.size > 0
  }

  #reportChange() {
    this.#onChange([...this.#requests.values()])
  }

  #noteInterruption() {
    this.#pairing?.onProblem(new Error('The connection was interrupted. If you have approved and nothing happens, make a new link.'))
    for (const request of this.#requests.values()) request.mayBeLost = true
    this.#reportChange()
  }

  /** @param {SignerRequest} request */
  async #send(request) {
    request.mayBeLost = false
    limitWait(request, request.website ? WEBSITE_APPROVAL_MS_MAX : APPROVAL_MS_MAX)
    this.#reportChange()
    const { encrypt, finalizeEvent, getConversationKey } = this.#library
    const signer = this.session.signer ?? ''
    try {
      const content = encrypt(request.json, getConversationKey(this.#secretKey, signer))
      // Signers ignore messages that look old to them, and their clock may be this device's or a correct one.
      const created_at = Math.max(nowInSeconds(), Math.floor(Date.now() / 1000))
      const draft = { kind: SIGNER_MESSAGE_KIND, tags: [['p', signer]], content, created_at }
      const event = finalizeEvent(draft, this.#secretKey)
      await Promise.any(this.#sockets.map(socket => socket.publish(event)))
    } catch (error) {
      request.settle(error instanceof AggregateError ? error.errors[0] : new Error("The signer's address has no valid key."))
    }
  }

  /** @param {SignedEvent} event */
  #receive(event) {
    const message = this.#read(event)
    if (!message) return
    if (this.#pairing) {
      this.#finishPairing(this.#pairing, event.pubkey, message.result)
      return
    }
    const request = this.#requests.get(message.id)
    if (!request) return
    if (message.result === 'auth_url') {
      this.#offerWebsite(request, String(message.error))
    } else if (message.error || typeof message.result !== 'string') {
      request.settle(signerRefusal(message.error))
    } else {
      request.settle(message.result)
    }
  }

  /**
   * @param {SignedEvent} event
   * @returns {{ id: string, result?: unknown, error?: unknown } | undefined} Nothing, unless the signer wrote it.
   */
  #read(event) {
    const { decrypt, getConversationKey, verifyEvent } = this.#library
    const mayBeSigner = this.#pairing ? isHex32(event?.pubkey) : event?.pubkey === this.session.signer
    if (!mayBeSigner || event.kind !== SIGNER_MESSAGE_KIND || !verifyEvent(event)) return undefined
    try {
      return parseObject(decrypt(event.content, getConversationKey(this.#secretKey, event.pubkey)))
    } catch {
      return undefined
    }
  }

  /**
   * Whoever sees the page's key can answer. Only who has the link knows its secret.
   * @param {Pairing} pairing
   * @param {string} author
   * @param {unknown} result
   */
  #finishPairing(pairing, author, result) {
    if (result !== pairing.secret) {
      pairing.onProblem(new Error("An answer without the link's secret was ignored. If it was your signer's, use its bunker:// address."))
      return
    }
    this.#pairing = undefined
    this.session.signer = author
    pairing.onPaired()
  }

  /**
   * @param {SignerRequest} request
   * @param {string} url
   */
  #offerWebsite(request, url) {
    const website = parseUrl(url)
    if (website?.protocol !== 'https:') {
      request.settle(new Error('Your signer wants to open a page that does not begin with https://, which is not safe.'))
      return
    }
    request.website = website
    limitWait(request, WEBSITE_APPROVAL_MS_MAX)
    this.#reportChange()
  }
}

/**
 * @param {SignerRequest} request
 * @param {number} ms
 */
function limitWait(request, ms) {
  clearTimeout(request.timer)
  request.timer = setTimeout(() => request.settle(new Error('Your signer did not answer in time. Open it, and try again.')), ms)
}

/**
 * @param {unknown} reason What the signer said.
 * @returns {Error}
 */
export function signerRefusal(reason) {
  const text = typeof reason === 'string' && reason ? shorten(reason, SIGNER_ERROR_CHARS_MAX) : 'it gave no reason'
  return new Error(`Your signer refused: ${text}`)
}

/**
 * @param {string} json
 * @returns {any} An empty object for anything but an object.
 */
export function parseObject(json) {
  try {
    const value = JSON.parse(json)
    return value instanceof Object ? value : {}
  } catch {
    return {}
  }
}
