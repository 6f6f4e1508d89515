// The administrators' view of invitations (NIP-43).

/// <reference path="./page.d.ts" />
/* global actionButton, button, copyField, dryRun, element, entryList, folded, fromTemplate, invitationForApps, loadLibrary */
/* global perform, person, plural, qrCode, shortCode, shortTime */

/** @import { Action, View } from './actions.js' */

/**
 * An entry of `listinvitations`.
 * @typedef {object} Invitation
 * @property {string} claim The code.
 * @property {string} link
 * @property {string} state
 * @property {number} created_at
 * @property {number} [expires_at]
 * @property {number} uses
 * @property {number} [uses_max]
 * @property {string} [by]
 */

/** @type {Record<string, string>} */
const INVITATION_STATES = { open: 'Open', expired: 'Expired', used: 'Used up', deleted: 'Deleted', revoked: 'Revoked', orphaned: 'Maker may not invite' }

/** `listinvitations` returns no more. */
const INVITATIONS_LISTED_MAX = 1000

/** @returns {View} */
export function invitationsView() {
  /** @type {Invitation[]} */
  let invitations = []
  /** The code whose link is shown. @type {string | undefined} */
  let sharedCode
  const shared = element('div')
  const title = element('h3')
  // The card must not offer a link that has ended.
  const drawCard = async () => {
    const invitation = invitations.find(({ claim, state }) => claim === sharedCode && state === 'open')
    const card = invitation && (await invitationCard(invitation))
    shared.replaceChildren(card ?? '')
    return card
  }
  /** @param {string} code */
  const share = async code => {
    sharedCode = code
    const card = await drawCard()
    card?.focus({ preventScroll: true })
    card?.scrollIntoView({ block: 'nearest' })
  }
  const list = entryList((/** @type {Invitation} */ invitation) => invitationRow(invitation, share))
  return {
    lists: [{ method: 'listinvitations' }],
    content: [invitationForm(share), shared, title, list.node],
    async draw({ result }) {
      invitations = result
      title.textContent = invitations.length < INVITATIONS_LISTED_MAX ? 'All invitations' : `The newest ${plural(invitations.length, 'invitation')}`
      list.show(invitations, 'There are no invitations yet.')
      await drawCard()
    },
  }
}

/**
 * @param {(code: string) => Promise<void>} onMade
 * @returns {HTMLElement}
 */
function invitationForm(onMade) {
  const form = /** @type {HTMLFormElement} */ (fromTemplate('invitation-form'))
  const submit = /** @type {HTMLButtonElement} */ (form.querySelector('button'))
  form.onsubmit = async event => {
    event.preventDefault()
    // An empty choice is no limit.
    const params = ['', form.lifetime.value || 'any', form.uses.value]
    submit.disabled = true
    await perform(() => ({ method: 'createclaim', params, report: ({ result }) => onMade(result) }))
    submit.disabled = false
  }
  return form
}

/**
 * The link of an invitation, in each way of passing it on.
 * @param {Invitation} invitation
 * @returns {Promise<HTMLElement>}
 */
async function invitationCard(invitation) {
  const { claim, link, expires_at, uses, uses_max } = invitation
  const picture = await loadLibrary().then(
    library => qrCode(library, link, 'QR code of the invitation'),
    error => element('p.error', `There is no QR code. ${error.message}`),
  )
  const who = uses_max ? plural(uses_max - uses, 'person', 'people') : 'Any number of people'
  const until = expires_at ? `until ${shortTime(expires_at)}` : 'at any time'
  // Closing the browser's menu is a rejection too.
  const share = () => navigator.share({ title: `Join ${document.title}`, url: link }).catch(() => {})
  const card = element('div.invitation',
    picture,
    element('div.stack',
      element('h3', 'Send the link, or let them scan the code'),
      element('p.muted', `${who} can join with it ${until}. Whoever has the link can use it.`),
      copyField('the link', link),
      'share' in navigator && button('Share the link', share, 'primary'),
      folded('For Nostr apps', () => invitationForApps(link, claim)),
    ),
  )
  card.tabIndex = -1
  return card
}

/**
 * @param {Invitation} invitation
 * @param {(code: string) => unknown} share
 * @returns {HTMLElement}
 */
function invitationRow(invitation, share) {
  const { claim, state, created_at, expires_at, uses, uses_max, by } = invitation
  const badge = element('span.badge', INVITATION_STATES[state] ?? state)
  badge.dataset.state = state
  const use = uses_max ? `${uses} of ${uses_max} used` : `${plural(uses, 'use')}, no limit`
  const end = expires_at ? `${state === 'expired' ? 'ended' : 'ends'} ${shortTime(expires_at)}` : 'never ends'
  // An orphaned code works again when its maker may invite again.
  const canWork = state === 'open' || state === 'orphaned'
  return element('li.entry',
    element('div',
      element('div.subject', shortCode(claim), badge),
      element('div', element('small', use, (canWork || state === 'expired') && ` · ${end}`)),
      element('div', element('small', `Made ${shortTime(created_at)}`, by && [' by ', person(by)])),
    ),
    state === 'open' && button('Show link', () => share(claim)),
    canWork && actionButton('Delete', () => invitationDeletion(claim)),
    state !== 'revoked' && (canWork || uses > 0) && actionButton('Revoke', () => invitationRevocation(claim), 'danger'),
  )
}

/**
 * @param {string} code
 * @returns {Action}
 */
function invitationDeletion(code) {
  const text = 'Its link stops working. Those who have joined with it stay members.'
  const question = { title: 'Delete this invitation?', text, subject: shortCode(code) }
  return { method: 'deleteclaim', params: [code], question, report: () => 'The link no longer works.' }
}

/**
 * @param {string} code
 * @returns {Promise<Action>}
 */
async function invitationRevocation(code) {
  const { members } = await dryRun('revokeclaim', code)
  const text = `Its link stops working, and the relay removes ${plural(members, 'member')}: those who joined with it, and all whom they invited.`
  return {
    method: 'revokeclaim',
    params: [code],
    question: { title: 'Revoke this invitation?', text, subject: shortCode(code) },
    report: ({ result }) => `Removed ${plural(result.members, 'member')} and ${plural(result.claims, 'invitation')}.`,
  }
}
