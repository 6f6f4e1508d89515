// The page behind the link of an invitation, `?r=RELAY&c=CODE` or `#invite=CODE` (NIP-43).
//
// The code is a secret. The page sends it only to this relay, and takes it out of the address bar after the join.

/// <reference path="./page.d.ts" />
/* global $, HTTP_URL, announceChange, askRelay, copyField, currentRemoteSigner, element, names, nowInSeconds, person */
/* global publish, showStatus, sign */

const INVITE_PREFIX = '#invite='
const CODE_CHARS_MAX = 128
/** A retry needs no new signature while the request is younger. The relay allows five minutes. */
const JOIN_REUSE_S_MAX = 120

/** By the state that the relay names. @type {Record<string, string>} */
const INVITATION_ENDS = {
  expired: 'This invitation has expired',
  used: 'This invitation is used up',
  invalid: 'This invitation is not valid',
}

const joinButtons = /** @type {HTMLButtonElement[]} */ ([$('join-button'), $('join-remote')])
const anonymousTitle = $('join-title').textContent

/** The invitation that is shown, and its request if the relay has not judged it. @type {{ code: string, request?: SignedEvent } | undefined} */
let openInvitation

/** @returns {string | undefined} The code in the page's address, still escaped. */
function escapedInviteCode() {
  if (location.hash.startsWith(INVITE_PREFIX)) return location.hash.slice(INVITE_PREFIX.length)
  return location.search.match(/[?&]c=([^&]*)/)?.[1].replaceAll('+', ' ')
}

/**
 * @param {string} escaped
 * @returns {string | undefined} Nothing if the relay cannot have made this link.
 */
function readInviteCode(escaped) {
  try {
    const code = decodeURIComponent(escaped)
    return code && [...code].length <= CODE_CHARS_MAX && !/[\p{Cc}\p{Bidi_C}]/u.test(code) ? code : undefined
  } catch {
    return undefined
  }
}

/**
 * What apps with NIP-43 take.
 * @param {string} link
 * @param {string} code
 * @returns {HTMLElement}
 */
export function invitationForApps(link, code) {
  return element('div.stack',
    element('p.muted', 'For an app that asks for an invite link, such as Flotilla:'),
    copyField('the invitation for apps', link),
    element('p.muted', 'For an app that asks for a relay and a code, such as Jumble:'),
    copyField('the address', $('url').textContent),
    copyField('the code', code),
  )
}

/** @param {'offer' | 'damaged' | 'ended' | 'done' | undefined} step Nothing for the ordinary page. */
function showJoinStep(step) {
  document.body.classList.toggle('joining', step !== undefined)
  $('join').hidden = step === undefined
  for (const name of ['offer', 'damaged', 'ended', 'done']) $(`join-${name}`).hidden = name !== step
}

/**
 * @param {string} code
 * @returns {Promise<{ state: string, inviter?: string, name?: string }>} If the relay does not say, the request to join will.
 */
function previewInvitation(code) {
  return askRelay('?invitation', { headers: { 'Invite-Code': encodeURIComponent(code) } }).catch(() => ({ state: 'unknown' }))
}

async function showInvitation() {
  const escaped = escapedInviteCode()
  const code = escaped === undefined ? undefined : readInviteCode(escaped)
  const invitation = code === undefined ? undefined : { code }
  openInvitation = invitation
  if (!invitation) return showJoinStep(escaped === undefined ? undefined : 'damaged')

  joinButtons.forEach(control => (control.disabled = true))
  showStatus($('join-status'), '')
  $('join-title').textContent = anonymousTitle
  $('join-inviter').replaceChildren()
  const link = `${HTTP_URL}?${new URLSearchParams({ r: $('url').textContent, c: invitation.code })}`
  $('join-apps').replaceChildren(invitationForApps(link, invitation.code))
  showJoinStep('offer')
  const { state, inviter, name } = await previewInvitation(invitation.code)
  if (invitation !== openInvitation) return
  joinButtons.forEach(control => (control.disabled = false))
  if (state in INVITATION_ENDS) {
    $('join-end').textContent = INVITATION_ENDS[state]
    showJoinStep('ended')
  } else if (inviter) {
    names.set(inviter, name ?? '')
    if (name) $('join-title').replaceChildren(element('bdi', name), ` invites you to ${document.title}`)
    $('join-inviter').replaceChildren('Invited by ', person(inviter))
  }
}

/** The code has done its work, and may be good for others. */
function forgetInviteCode() {
  history.replaceState(null, '', location.pathname)
}

/** The invitation was scrolled to its last button, which is the wrong place in the ordinary page. */
function showRelayPage() {
  forgetInviteCode()
  showInvitation()
  const heading = document.getElementById('newest') ?? $('main')
  heading.tabIndex = -1
  heading.focus({ preventScroll: true })
  heading.scrollIntoView()
}

/** @param {string} reason The relay's answer to the request. */
function showWelcome(reason) {
  $('join-result').textContent = reason.startsWith('duplicate:') ? 'You are already a member' : 'Welcome! You are a member'
  $('join-address').replaceChildren(copyField("the relay's address", $('url').textContent))
  showJoinStep('done')
  $('join-result').focus()
  forgetInviteCode()
  announceChange()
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
$('join-leave').onclick = $('join-skip').onclick = showRelayPage
addEventListener('hashchange', showInvitation)
showInvitation()
