// The page behind the link of an invitation, `#invite=CODE` (NIP-43).
//
// The code is a secret. Browsers send no fragment, and the page puts the code only into the signed
// request and into texts that no browser would fetch.

/// <reference path="./page.d.ts" />
/* global $, copyField, currentRemoteSigner, element, nowInSeconds, publish, showStatus, sign */

const INVITE_PREFIX = '#invite='
const CODE_CHARS_MAX = 128
/** A retry needs no new signature while the request is younger. The relay allows five minutes. */
const JOIN_REUSE_S_MAX = 120

const joinButtons = /** @type {HTMLButtonElement[]} */ ([$('join-button'), $('join-remote')])

/** The invitation that is shown, and its request if the relay has not judged it. @type {{ code: string, request?: SignedEvent } | undefined} */
let openInvitation

/**
 * @param {string} fragment
 * @returns {string | undefined} Nothing if the relay cannot have made this link.
 */
function readInviteCode(fragment) {
  try {
    const code = decodeURIComponent(fragment.slice(INVITE_PREFIX.length))
    return code && [...code].length <= CODE_CHARS_MAX && !/[\p{Cc}\p{Bidi_C}]/u.test(code) ? code : undefined
  } catch {
    return undefined
  }
}

/**
 * What apps with NIP-43 take. Flotilla reads `r` and `c` of any URL; with this scheme, no browser or link preview sends them to a server.
 * @param {string} code
 * @returns {HTMLElement}
 */
export function invitationForApps(code) {
  const text = `nostr-invite:?${new URLSearchParams({ r: $('url').textContent, c: code })}`
  return element('div.stack',
    element('p.muted', 'For an app that asks for an invite link, such as Flotilla:'),
    copyField('the invitation for apps', text),
    element('p.muted', 'For an app that asks for a relay and a code:'),
    copyField('the address', $('url').textContent),
    copyField('the code', code),
  )
}

/** @param {'offer' | 'damaged' | 'done' | undefined} step Nothing for the ordinary page. */
function showJoinStep(step) {
  document.body.classList.toggle('joining', step !== undefined)
  $('join').hidden = step === undefined
  for (const name of ['offer', 'damaged', 'done']) $(`join-${name}`).hidden = name !== step
}

function showInvitation() {
  const isInvitation = location.hash.startsWith(INVITE_PREFIX)
  const code = isInvitation ? readInviteCode(location.hash) : undefined
  openInvitation = code === undefined ? undefined : { code }
  joinButtons.forEach(control => (control.disabled = false))
  showStatus($('join-status'), '')
  $('join-apps').replaceChildren(code === undefined ? '' : invitationForApps(code))
  if (code !== undefined) showJoinStep('offer')
  else showJoinStep(isInvitation ? 'damaged' : undefined)
}

/** @param {string} reason The relay's answer to the request. */
function showWelcome(reason) {
  $('join-result').textContent = reason.startsWith('duplicate:') ? 'You are already a member' : 'Welcome! You are a member'
  $('join-address').replaceChildren(copyField("the relay's address", $('url').textContent))
  showJoinStep('done')
  $('join-result').focus()
  // The code has done its work, and may be good for others.
  history.replaceState(null, '', location.pathname + location.search)
}

/**
 * @param {string} reason
 * @returns {Error}
 */
function joinRefusal(reason) {
  const words = reason.replace(/^[\w-]+: /, '').replace(/\.$/, '')
  if (reason.startsWith('rate-limited:')) return new Error('There were too many attempts from your network. Wait a minute, and try again.')
  // A new link does not help against a ban or a wrong clock.
  const advice = words.includes('invite code') ? ' Ask the person who invited you for a new link.' : ''
  return new Error(`The relay did not let you in: ${words}.${advice}`)
}

/** @param {'any' | 'remote'} signer Which signer the user wants. */
async function join(signer) {
  const invitation = openInvitation
  if (!invitation) return
  /** @param {string | Error} message */
  const report = message => {
    // Another link may have been opened meanwhile.
    if (invitation !== openInvitation) return
    showStatus($('join-status'), message)
    $('join-status').scrollIntoView({ block: 'nearest' })
  }
  joinButtons.forEach(control => (control.disabled = true))
  try {
    const isReusable = signer === 'any' && invitation.request && nowInSeconds() - invitation.request.created_at < JOIN_REUSE_S_MAX
    if (!invitation.request || !isReusable) {
      report('Waiting for your signature…')
      if (signer === 'remote') await currentRemoteSigner('join')
      // With the `-` tag of the NIP, the relay would want a login, which is a second signature.
      invitation.request = await sign(28934, [['claim', invitation.code]])
    }
    if (invitation !== openInvitation) return
    report('Asking the relay…')
    const { isAccepted, reason } = await publish(invitation.request)
    if (!reason.startsWith('rate-limited:')) invitation.request = undefined
    if (!isAccepted) throw joinRefusal(reason)
    if (invitation === openInvitation) showWelcome(reason)
  } catch (error) {
    report(/** @type {Error} */ (error))
  } finally {
    if (invitation === openInvitation) joinButtons.forEach(control => (control.disabled = false))
  }
}

$('join-button').onclick = () => join('any')
$('join-remote').onclick = () => join('remote')
$('join-leave').onclick = showInvitation
addEventListener('hashchange', showInvitation)
showInvitation()
