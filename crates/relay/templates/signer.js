// Who signs for the user: a browser extension (NIP-07), or a remote signer (NIP-46) that a dialog connects.

/// <reference path="./page.d.ts" />
/* global $, APPROVAL_MS_MAX, HTTP_URL, RemoteSigner, SOCKET_URL, copyField, disconnect, element, isHex32, loadLibrary */
/* global nowInSeconds, parseBunkerAddress, parseObject, person, qrCode, randomToken, refreshNames, showStatus, signerRefusal, toHex */

/** @import { SignerRequest, SignerSession } from './remote-signer.js' */

/** A reload keeps the session, since a signer takes the secret of its address only once. Closing the tab ends it. */
const SESSION_ITEM = `signer ${HTTP_URL}`
/** Signers show the name, and each character makes the QR code finer. */
const CLIENT_NAME_CHARS_MAX = 30

/** The kinds that the page signs: logins (NIP-42), admin requests (NIP-98), joins and leaves (NIP-43). */
const SIGNED_KINDS = { login: [22242], admin: [22242, 27235], join: [22242, 28934], leave: [22242, 28936] }

const signerDialog = /** @type {HTMLDialogElement} */ ($('signer'))
const bunkerInput = /** @type {HTMLInputElement} */ ($('bunker-address'))

/** The signer that the page talks to. Its session has a `user` once it is connected. @type {RemoteSigner | undefined} */
let remoteSigner
/** @type {SignerSession | undefined} */
let savedSession = readSession()
/** Shared by all that want a signature while a signer is being connected. @type {Promise<RemoteSigner> | undefined} */
let signerConnection
/** The key that has logged in, to read or to administer. @type {string | undefined} */
let loginKey

/**
 * Has the user sign an event without content. Without an extension, it asks for a remote signer.
 * @param {number} kind
 * @param {string[][]} tags
 * @returns {Promise<SignedEvent>}
 */
export async function sign(kind, tags) {
  const extension = savedSession || signerConnection ? undefined : window.nostr
  const signer = extension ? withTimeLimit(extension) : await currentRemoteSigner(purposeOf(kind))
  // Connecting takes a while, and the relay wants a fresh time.
  const draft = { kind, tags, content: '', created_at: nowInSeconds() }
  const event = await signer.signEvent(structuredClone(draft))
  if (!event || draftJson(event) !== draftJson(draft)) {
    throw new Error('Your signer returned a different event from the one requested, so nothing was sent.')
  }
  return event
}

/** @param {Draft} draft */
function draftJson({ kind, tags, content, created_at }) {
  return JSON.stringify([kind, tags, content, created_at])
}

/**
 * @param {number} kind
 * @returns {Purpose}
 */
function purposeOf(kind) {
  if (kind === 27235) return 'admin'
  if (kind === 28936) return 'leave'
  return kind === 28934 ? 'join' : 'login'
}

/**
 * An extension whose window is closed may never answer, and throws whatever it likes.
 * @param {Signer} extension
 * @returns {Signer}
 */
function withTimeLimit(extension) {
  return {
    signEvent: draft => new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new Error('Your extension did not answer in time. Try again.')), APPROVAL_MS_MAX)
      Promise.resolve()
        .then(() => extension.signEvent(draft))
        .then(resolve, error => reject(signerRefusal(error?.message ?? error)))
        .finally(() => clearTimeout(timer))
    }),
  }
}

// The session

/** @returns {SignerSession | undefined} */
function readSession() {
  try {
    const session = parseObject(sessionStorage.getItem(SESSION_ITEM) ?? '')
    return session.user ? session : undefined
  } catch {
    return undefined
  }
}

/** @param {SignerSession | undefined} session */
function saveSession(session) {
  savedSession = session
  try {
    if (session) sessionStorage.setItem(SESSION_ITEM, JSON.stringify(session))
    else sessionStorage.removeItem(SESSION_ITEM)
  } catch {
    // The browser stores nothing for this site, so the session ends with a reload.
  }
  showSession()
}

/** @param {string} pubkey */
export function showLoginOf(pubkey) {
  loginKey = pubkey
  showSession()
  // Profiles may have needed the login.
  refreshNames(document.body)
}

function showSession() {
  const user = loginKey ?? savedSession?.user
  $('session').hidden = !user
  $('session-user').replaceChildren(user ? person(user) : '')
  // Without an extension, the ordinary buttons lead to a remote signer.
  for (const offer of document.querySelectorAll('[data-offers-remote-signer]')) {
    offer.toggleAttribute('hidden', !window.nostr || savedSession !== undefined)
  }
}

/**
 * The remote signer of this tab. If there is none, the user is asked to connect one.
 * @param {Purpose} purpose Decides which permissions a new signer is asked for.
 * @returns {Promise<RemoteSigner>}
 */
export async function currentRemoteSigner(purpose) {
  const library = await loadLibrary()
  if (savedSession) return (remoteSigner ??= new RemoteSigner(library, savedSession, showWaiting))
  signerConnection ??= connectSigner(library, purpose).finally(() => (signerConnection = undefined))
  return signerConnection
}

/** Forgets the remote signer, and all that was read. The screen is cleared first, since the reload may hang. */
export async function logOut() {
  const session = savedSession
  loginKey = undefined
  saveSession(undefined)
  disconnect()
  $('main').hidden = true
  for (const id of ['notes', 'results', 'view', 'problems']) document.getElementById(id)?.replaceChildren()
  showStatus($('admin-status'), 'You have logged out.')
  try {
    if (session) await (remoteSigner ?? new RemoteSigner(await loadLibrary(), session, showWaiting)).logOut()
  } finally {
    location.reload()
  }
}

// Connecting

/**
 * @param {Library} library
 * @param {Purpose} purpose
 * @returns {Promise<RemoteSigner>}
 */
async function connectSigner(library, purpose) {
  const permissions = SIGNED_KINDS[purpose].map(kind => `sign_event:${kind}`).join(',')
  const client = { name: [...document.title].slice(0, CLIENT_NAME_CHARS_MAX).join(''), url: HTTP_URL }
  try {
    const { signer, bunkerSecret } = await askForSigner(library, { perms: permissions, ...client })
    if (bunkerSecret !== undefined) {
      await signer.request('connect', signer.session.signer ?? '', bunkerSecret, permissions, JSON.stringify(client))
    }
    const user = await signer.request('get_public_key')
    if (!isHex32(user)) throw new Error('Your signer did not return a valid public key.')
    signer.session.user = user
    saveSession(signer.session)
    bunkerInput.value = ''
    return signer
  } catch (error) {
    remoteSigner?.close()
    remoteSigner = undefined
    throw error
  }
}

/**
 * Replaces the page's remote signer by one with a new key.
 * @param {Library} library
 * @param {string[]} relays
 * @param {string} [signer]
 * @returns {RemoteSigner}
 */
function startSession(library, relays, signer) {
  remoteSigner?.close()
  const secretKey = toHex(library.generateSecretKey())
  remoteSigner = new RemoteSigner(library, { secretKey, relays, signer }, showWaiting)
  return remoteSigner
}

/**
 * Shows the dialog until a signer has answered the link, or the user has entered an address.
 * @param {Library} library
 * @param {Record<string, string>} client What the link tells the signer about this page.
 * @returns {Promise<{ signer: RemoteSigner, bunkerSecret?: string }>}
 */
function askForSigner(library, client) {
  return new Promise((resolve, reject) => {
    /**
     * @param {RemoteSigner} signer
     * @param {string} [bunkerSecret]
     */
    const choose = (signer, bunkerSecret) => {
      resolve({ signer, bunkerSecret })
      signerDialog.close()
    }
    $('bunker').onsubmit = event => {
      event.preventDefault()
      try {
        const { signer, relays, secret } = parseBunkerAddress(bunkerInput.value)
        choose(startSession(library, relays, signer), secret)
      } catch (error) {
        showStatus($('bunker-status'), /** @type {Error} */ (error))
      }
    }
    // The relay leaves the link out if it carries no messages of signers.
    if (document.getElementById('pairing')) {
      $('pairing-again').onclick = () => offerLink(library, client, choose)
      offerLink(library, client, choose)
      // A phone usually has the signer itself, and no room for the code.
      $('pairing-other').toggleAttribute('open', !matchMedia('(pointer: coarse)').matches)
    }
    showStatus($('bunker-status'), '')
    $('no-extension').hidden = Boolean(window.nostr)
    signerDialog.onclose = () => reject(new Error('No signer was connected.'))
    signerDialog.showModal()
  })
}

/**
 * Shows a new nostrconnect:// link, whose messages go through this relay.
 * @param {Library} library
 * @param {Record<string, string>} client
 * @param {(signer: RemoteSigner) => void} onPaired
 */
function offerLink(library, client, onPaired) {
  const signer = startSession(library, [SOCKET_URL])
  const secret = randomToken()
  // Some signers do not read a plus as a space.
  const query = new URLSearchParams({ relay: $('url').textContent, secret, ...client }).toString().replaceAll('+', '%20')
  const link = `nostrconnect://${signer.ownKey}?${query}`
  $('pairing-open').replaceChildren(Object.assign(element('a.button', 'Open signer app'), { href: link }))
  $('pairing-code').replaceChildren(qrCode(library, link, 'QR code for your signer'), copyField('the link for your signer', link))
  showStatus($('pairing-status'), 'Waiting for your signer…')
  signer.pair({ secret, onPaired: () => onPaired(signer), onProblem: problem => showStatus($('pairing-status'), problem) })
}

// Waiting

/** @param {SignerRequest[]} waiting */
function showWaiting(waiting) {
  const website = waiting.find(request => request.website)?.website
  let text = 'Waiting for your signer. Open it, and approve the request.'
  if (website) text = 'Your signer wants you to approve on its website.'
  if (waiting.some(request => request.mayBeLost)) text = 'The connection was interrupted. If you have approved already, ask again.'
  // Only a tap opens the website, and the user sees its host before.
  const link = website && Object.assign(element('a.button', `Open ${website.host}`), { href: website.href, target: '_blank', rel: 'noreferrer' })
  $('waiting').hidden = waiting.length === 0
  $('waiting-text').textContent = text
  $('waiting-website').replaceChildren(...(link ? [link] : []))
}

$('signer-cancel').onclick = () => signerDialog.close()
$('waiting-again').onclick = () => remoteSigner?.askAgain()
$('waiting-cancel').onclick = () => remoteSigner?.cancel()
$('log-out').onclick = logOut
document.addEventListener('visibilitychange', () => document.hidden || remoteSigner?.wake())
addEventListener('online', () => remoteSigner?.wake())
// Some extensions arrive after this script.
addEventListener('load', showSession)
showSession()
