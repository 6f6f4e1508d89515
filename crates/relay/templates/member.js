// What a member can do on the page: log in to read the newest notes, and leave (NIP-43).

/// <reference path="./page.d.ts" />
/* global $, abortQuery, announceChange, authenticate, deniesAccess, disconnect, followNotes, publish, showStatus, sign, storedEvents */

/** Notes, and the chat messages and threads that Flotilla writes. */
const MEMBERS_NOTES = { kinds: [1, 9, 11], limit: 20 }
const NO_MEMBER = 'This key is not a member here. Ask for an invitation, or log in with another key.'

/** The relay sends its challenge with the first refusal. */
async function logInAsMember() {
  const probe = { kinds: [1], limit: 0 }
  try {
    await storedEvents(probe)
  } catch (error) {
    if (!deniesAccess(/** @type {RelayError} */ (error))) throw error
    await authenticate()
  }
}

/**
 * Runs a task while its button is disabled, and shows its error.
 * @param {HTMLElement} control
 * @param {HTMLElement} status
 * @param {() => Promise<void>} task
 */
async function whileDisabled(control, status, task) {
  control.toggleAttribute('disabled', true)
  showStatus(status, 'Waiting for your signature…')
  try {
    await task()
  } catch (error) {
    showStatus(status, /** @type {Error} */ (error))
  } finally {
    control.toggleAttribute('disabled', false)
  }
}

/** Returns when the relay no longer lets this connection read. */
async function readAsMember() {
  await logInAsMember()
  $('member-login').hidden = true
  showStatus($('notes-status'), '')
  const refusal = await followNotes(MEMBERS_NOTES)
  $('member-login').hidden = false
  if (refusal.prefix === 'auth-required') throw new Error('The connection was interrupted. Log in again.')
  // The console may still show private events, and would not get its own refusal after the disconnect.
  abortQuery(refusal)
  // A connection takes only a few logins.
  disconnect()
  throw new Error(NO_MEMBER)
}

async function leaveRelay() {
  const request = await sign(28936, [['-']])
  let answer = await publish(request)
  if (!answer.isAccepted && /^auth-required:/.test(answer.reason)) {
    await authenticate()
    answer = await publish(request)
  }
  if (!answer.isAccepted) throw new Error(`You are still a member: ${answer.reason.replace(/^[\w-]+: /, '')}.`)
  showStatus($('leave-status'), answer.reason.startsWith('duplicate:') ? 'This key was not a member.' : 'You have left this relay.')
  announceChange()
}

if (document.getElementById('member-login')) {
  $('member-button').onclick = () => whileDisabled($('member-button'), $('notes-status'), readAsMember)
}
if (document.getElementById('leave')) {
  $('leave-button').onclick = () => whileDisabled($('leave-button'), $('leave-status'), leaveRelay)
}
