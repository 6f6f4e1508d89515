// The protocol: subscriptions, signed requests, and the spelling of keys.
//
// The relay joins this script and the others into one module, in the order of `src/http/page/scripts.rs`.

const HTTP_URL = location.origin + location.pathname
const SOCKET_URL = HTTP_URL.replace(/^http/, 'ws')
const RELAY_URL = SOCKET_URL.replace(/\/$/, '')

const toHex = bytes => Array.from(bytes, byte => byte.toString(16).padStart(2, '0')).join('')
const isHex32 = text => /^[0-9a-f]{64}$/.test(text)
const nowInSeconds = () => Math.floor(Date.now() / 1000)
const findTag = (event, name) => event.tags.find(tag => tag[0] === name)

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

const PUBLISH_MS_MAX = 20_000

let socket
let challenge
let subscriptionCount = 0
/** By the id of a subscription or a login: a function for each verb that the relay may answer with. */
const handlers = new Map()

function connect() {
  socket = new WebSocket(SOCKET_URL)
  socket.onmessage = ({ data }) => {
    const [verb, id, ...rest] = JSON.parse(data)
    const handler = handlers.get(id)?.[verb]
    if (verb === 'AUTH') challenge = id
    if (verb === 'CLOSED' || verb === 'OK') handlers.delete(id)
    handler?.(...rest)
  }
  socket.onclose = disconnect
}

function disconnect() {
  const open = [...handlers.values()]
  handlers.clear()
  socket.onclose = socket.onmessage = null
  socket.close()
  socket = challenge = undefined
  open.forEach(handler => handler.CLOSED('The connection to the relay was lost. Try again.'))
}

function send(...message) {
  if (!socket) connect()
  const write = () => socket.send(JSON.stringify(message))
  if (socket.readyState === WebSocket.CONNECTING) socket.addEventListener('open', write)
  else write()
}

/** `handler` has the functions EVENT, EOSE and CLOSED. Returns a function that ends the subscription. */
function subscribe(filters, handler) {
  const id = `page-${++subscriptionCount}`
  handlers.set(id, handler)
  send('REQ', id, ...filters)
  return () => handlers.delete(id) && send('CLOSE', id)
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
      CLOSED: reason => reject(new Error(reason)),
    })
  })
}

/** Resolves to the relay's OK. A socket that a phone has frozen gives none, and is given up. */
function publish(event) {
  const timer = setTimeout(disconnect, PUBLISH_MS_MAX)
  return new Promise((resolve, reject) => {
    handlers.set(event.id, {
      OK: (isAccepted, reason) => resolve({ isAccepted, reason }),
      CLOSED: () => reject(new Error('The relay cannot be reached. Check your connection, and try again.')),
    })
    send('EVENT', event)
  }).finally(() => clearTimeout(timer))
}

// Signed requests. They name only the page's own URL.

/** Logs in on the socket, after the relay has asked for it (NIP-42). */
async function authenticate() {
  if (!challenge) return
  const asked = challenge
  const event = await sign(22242, [['relay', RELAY_URL], ['challenge', challenge]])
  if (challenge !== asked) throw new Error('The connection to the relay was lost while you signed. Try again.')
  const refusal = await new Promise(resolve => {
    handlers.set(event.id, { OK: (isAccepted, reason) => resolve(isAccepted ? null : reason), CLOSED: resolve })
    send('AUTH', event)
  })
  if (refusal) throw new Error(refusal)
}

/** The user's key, once the relay has taken a request of it as an administrator's. @type {string | undefined} */
let administratorKey

/** Calls a method for administrators (NIP-86, NIP-98), and returns its result. */
async function manage(method, ...params) {
  return (await sendAdminRequest(method, params)).result
}

/**
 * @param {string} method
 * @param {(string | number)[]} params
 * @returns {Promise<{ result: any, message?: string }>} `message` says what has changed, or why nothing did.
 */
async function sendAdminRequest(method, params) {
  if (!crypto.subtle) throw new Error('Open this page over HTTPS or on localhost: browsers cannot hash requests elsewhere.')
  const body = JSON.stringify({ method, params })
  const payload = toHex(new Uint8Array(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(body))))
  // The relay accepts each signature once.
  const nonce = crypto.randomUUID()
  const event = await sign(27235, [['u', HTTP_URL], ['method', 'POST'], ['payload', payload], ['nonce', nonce]])
  const headers = { 'Content-Type': 'application/nostr+json+rpc', Authorization: `Nostr ${btoa(JSON.stringify(event))}` }
  const response = await fetch(HTTP_URL, { method: 'POST', headers, body }).catch(() => {
    throw new Error('The relay cannot be reached. Check your connection, and try again.')
  })
  if (response.ok) administratorKey = event.pubkey
  const { result, message, problems, error } = await response.json().catch(() => ({ error: `HTTP status ${response.status}` }))
  if (error) throw new Error(`The relay refused: ${error}`)
  showProblems(problems ?? [])
  return { result, message }
}
