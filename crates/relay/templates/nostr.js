// The protocol: subscriptions, signed requests, and the spelling of keys.
//
// The relay joins this script and the others into one module, in the order of `src/http/page/scripts.rs`.

const HTTP_URL = location.origin + location.pathname
const SOCKET_URL = HTTP_URL.replace(/^http/, 'ws')
const RELAY_URL = SOCKET_URL.replace(/\/$/, '')

const toHex = bytes => Array.from(bytes, byte => byte.toString(16).padStart(2, '0')).join('')
const isHex32 = text => /^[0-9a-f]{64}$/.test(text)
const findTag = (event, name) => event.tags.find(tag => tag[0] === name)
const asSentence = text => text.replace(/^\w(?![\w-]*[._]\w)/, letter => letter.toUpperCase()).replace(/[.!?]?$/, end => end || '.')

/** How far the relay's clock is ahead of this device's. Every HTTP response corrects it. */
let clockOffsetMs = Number(document.body.dataset.now) * 1000 - Date.now()

/** The time on the relay's clock, which is the one that it judges filters and signatures by. */
const nowInSeconds = () => Math.floor((Date.now() + clockOffsetMs) / 1000)

// Errors and HTTP

/** A relay that says nothing for this long is frozen or out of reach, whatever the browser says of the connection. */
const ANSWER_MS_MAX = 8000
const UNREACHABLE = 'The relay cannot be reached. Check your connection, and try again.'
const NOT_RESPONDING = 'The relay is not responding. Check your connection, and try again.'

const unanswered = text => Object.assign(new Error(text), { isUnanswered: true })

/** Makes a sentence of the reason in an OK or CLOSED. Its machine-readable start becomes `prefix`. */
function refusalError(reason) {
  const [, prefix, words] = reason.match(/^(?:([a-z-]+): ?)?(.*)$/s)
  const text = prefix === 'auth-required' ? 'You must log in to read these events.' : asSentence(words || 'the relay gave no reason')
  return Object.assign(new Error(text), { prefix })
}

const deniesAccess = error => ['auth-required', 'restricted'].includes(error.prefix)

/** Requests JSON from the page's own URL, with this query string. */
async function askRelay(query, options) {
  const signal = AbortSignal.timeout(ANSWER_MS_MAX)
  const fail = () => Promise.reject(unanswered(signal.aborted ? NOT_RESPONDING : UNREACHABLE))
  const response = await fetch(HTTP_URL + query, { ...options, signal }).catch(fail)
  clockOffsetMs = (Date.parse(response.headers.get('Date')) || Date.now() + clockOffsetMs) - Date.now()
  if (response.status === 413) throw new Error('That is too large for the relay or its proxy.')
  // A proxy answers with a page of its own while the relay is down.
  const answer = await response.json().catch(fail)
  return Object.assign(answer, { isOk: response.ok })
}

// Keys and ids (NIP-19)

const BECH32_DIGITS = 'qpzry9x8gf2tvdw0s3jn54khce6mua7l'
const BECH32_GENERATOR = [0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3]

function toBech32(prefix, hex) {
  const base32 = (number, length) => Array.from(number.toString(32).padStart(length, '0'), digit => parseInt(digit, 32))
  const data = base32(BigInt(`0x${hex}0`), 52)
  const codes = Array.from(prefix, letter => letter.charCodeAt(0))
  let checksum = 1
  for (const value of [...codes.map(code => code >> 5), 0, ...codes.map(code => code & 31), ...data, ...base32(0, 6)]) {
    const terms = BECH32_GENERATOR.filter((_, bit) => (checksum >> (25 + bit)) & 1)
    checksum = terms.reduce((sum, term) => sum ^ term, ((checksum & 0x1ffffff) << 5) ^ value)
  }
  return `${prefix}1${[...data, ...base32(checksum ^ 1, 6)].map(value => BECH32_DIGITS[value]).join('')}`
}

/** The hex of an npub or a note; undefined for any other text, or a mistyped one. */
function fromBech32(text) {
  const [, prefix, data] = text.match(`^(npub|note)1([${BECH32_DIGITS}]{52})`) ?? []
  if (!data) return undefined
  const number = [...data].reduce((sum, digit) => sum * 32n + BigInt(BECH32_DIGITS.indexOf(digit)), 0n)
  const hex = (number >> 4n).toString(16).padStart(64, '0')
  return toBech32(prefix, hex) === text ? hex : undefined
}

/** Keeps a secret key in the browser. The relay reads all else that is typed. */
function refuseSecret(text) {
  if (/n(crypt)?sec1[a-z0-9]{12}/i.test(text)) throw new Error('That is a secret key, and it was not sent. A public key begins with npub1.')
}

// Subscriptions (NIP-01). The socket is opened when it is first needed.

let socket
let challenge
let subscriptionCount = 0
let silenceTimer
/** By the id of a subscription or an event: a function for each verb that the relay may answer with. */
const handlers = new Map()
/** The ids that still await their EOSE or OK. */
const awaited = new Set()

function connect() {
  socket = new WebSocket(SOCKET_URL)
  socket.onmessage = ({ data }) => {
    const [verb, id, ...rest] = JSON.parse(data)
    const handler = handlers.get(id)?.[verb]
    if (verb === 'AUTH') challenge = id
    if (verb !== 'EVENT') awaited.delete(id)
    if (verb === 'CLOSED' || verb === 'OK') handlers.delete(id)
    watchSilence()
    handler?.(...(verb === 'CLOSED' ? [refusalError(rest[0])] : rest))
  }
  socket.onclose = () => disconnect(socket.wasOpen ? 'The connection to the relay was lost. Try again.' : UNREACHABLE)
  socket.onopen = () => (socket.wasOpen = true)
}

function disconnect(reason = UNREACHABLE) {
  if (!socket) return
  const open = [...handlers.values()]
  handlers.clear()
  awaited.clear()
  clearTimeout(silenceTimer)
  socket.onopen = socket.onclose = socket.onmessage = null
  socket.close()
  socket = challenge = undefined
  open.forEach(handler => handler.CLOSED(unanswered(reason)))
}

/** Gives up on a silent socket that owes an answer. If it only has live subscriptions, an empty query tests it. */
function watchSilence() {
  clearTimeout(silenceTimer)
  silenceTimer = setTimeout(() => {
    if (awaited.size) disconnect(NOT_RESPONDING)
    else if (handlers.size) storedEvents({ ids: ['0'.repeat(64)] }).catch(() => {})
  }, ANSWER_MS_MAX)
}

function send(...message) {
  if (!socket) connect()
  const write = () => socket.send(JSON.stringify(message))
  if (socket.readyState === WebSocket.CONNECTING) socket.addEventListener('open', write)
  else write()
}

/** Sends a message whose answers name `id`. */
function sendAndExpect(id, handler, ...message) {
  // Further requests must not extend the wait for the first.
  if (!awaited.size) watchSilence()
  handlers.set(id, handler)
  awaited.add(id)
  send(...message)
}

/** `handler` has the functions EVENT, EOSE and CLOSED, which gets an Error. Returns a function that ends the subscription. */
function subscribe(filters, handler) {
  const id = `page-${++subscriptionCount}`
  sendAndExpect(id, handler, 'REQ', id, ...filters)
  return () => {
    awaited.delete(id)
    if (handlers.delete(id)) send('CLOSE', id)
  }
}

function storedEvents(filter) {
  return new Promise((resolve, reject) => {
    const events = []
    const close = subscribe([filter], {
      EVENT: event => events.push(event),
      EOSE() {
        close()
        resolve(events)
      },
      CLOSED: reject,
    })
  })
}

/** Resolves to the relay's OK. */
function publish(event, verb = 'EVENT') {
  return new Promise((resolve, reject) => {
    sendAndExpect(event.id, { OK: (isAccepted, reason) => resolve({ isAccepted, reason }), CLOSED: reject }, verb, event)
  })
}

// Signed requests. They name only the page's own URL.

/** Logs in on the socket, after the relay has asked for it (NIP-42). */
async function authenticate() {
  if (!challenge) return
  const asked = challenge
  const event = await sign(22242, [['relay', RELAY_URL], ['challenge', challenge]])
  if (challenge !== asked) throw new Error('The connection to the relay was lost while you signed. Try again.')
  const { isAccepted, reason } = await publish(event, 'AUTH')
  if (!isAccepted) throw new Error(`The relay did not log you in. ${asSentence(reason.replace(/^[a-z-]+: /, ''))}`)
  showLoginOf(event.pubkey)
}

async function readWithLogin(filter) {
  try {
    return await storedEvents(filter)
  } catch (error) {
    if (error.prefix !== 'auth-required') throw error
    await authenticate()
    return storedEvents(filter)
  }
}

/** The user's key, once the relay has taken a request of it as an administrator's. @type {string | undefined} */
let administratorKey

/** Sends a request for administrators (NIP-86, NIP-98). The response has an `error` if the method failed. */
async function sendAdminRequest(request) {
  const body = JSON.stringify({ params: [], ...request })
  const bytes = new TextEncoder().encode(body)
  // Browsers offer `crypto.subtle` only over HTTPS and on localhost.
  const hash = crypto.subtle ? await crypto.subtle.digest('SHA-256', bytes) : (await loadLibrary()).sha256(bytes)
  // The relay accepts each signature once.
  const event = await sign(27235, [['u', HTTP_URL], ['method', 'POST'], ['payload', toHex(new Uint8Array(hash))], ['nonce', randomToken()]])
  const headers = { 'Content-Type': 'application/nostr+json+rpc', Authorization: `Nostr ${btoa(JSON.stringify(event))}` }
  const response = await askRelay('', { method: 'POST', headers, body })
  if (!response.isOk) throw new Error(reworded(response.error))
  administratorKey = event.pubkey
  showProblems(response.problems ?? [])
  return response
}

/** What a method would do. */
async function dryRun(...params) {
  const { result, error } = await sendAdminRequest({ method: 'dryrun', params })
  if (error) throw new Error(reworded(error))
  return result
}
