// The newest notes. The page queries them as an ordinary client. On a private relay, member.js starts that after a login.
//
// A new event only triggers the next query, and the subscription is closed until then. So a busy relay
// sends a visitor one short answer every few seconds, and the relay alone decides what is newest.

/// <reference path="./page.d.ts" />
/* global $, ReadStamp, deniesAccess, drawList, element, eventContent, isJustBanned, isPaused, nowInSeconds, onChange */
/* global person, refreshNames, subscribe */

/** @typedef {{ kinds: number[], limit: number }} NotesQuery */

/** @type {NotesQuery} */
const PUBLIC_NOTES = { kinds: [1], limit: 6 }
const NOTE_LIMITS = { charsMax: 280, linesMax: 6 }
/** Clocks differ. A note that is dated further ahead waits for its time, or it would stay at the top. */
const NOTE_AHEAD_S_MAX = 60
/** The pause between two queries, and the longer one after a failure. */
const NOTES_PAUSE_MS = 2000
const NOTES_RETRY_MS = 10_000
/** Bans and expiry send no event, so the query is repeated after this time in any case. */
const NOTES_AGE_MS_MAX = 30_000

/** Whether the next query is due even though the page is hidden or paused. */
let areNotesRequested = false
/** Ends the current watch or pause. */
let interruptNotes = () => {}

const notesStamp = new ReadStamp($('notes-stamp') ?? element('div'), refreshNotes)

function refreshNotes() {
  areNotesRequested = true
  interruptNotes()
}

/**
 * @param {NostrEvent} note
 * @returns {HTMLElement}
 */
function noteItem(note) {
  const date = new Date(note.created_at * 1000)
  const time = element('time', date.toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' }))
  time.setAttribute('datetime', date.toISOString())
  const isReply = note.tags.some(tag => tag[0] === 'e' && tag[3] !== 'mention')
  const details = element('small', time, isReply ? ' · Reply' : '')
  return element('li', element('article', person(note.pubkey), eventContent(note, NOTE_LIMITS), details))
}

/**
 * Passes the newest notes to `show`, and waits until they may be out of date.
 * @param {NotesQuery} query
 * @param {(notes: NostrEvent[]) => void} show
 * @returns {Promise<RelayError | undefined>} The reason, if the relay refused or the connection was lost.
 */
function watchNotes({ kinds, limit }, show) {
  const newest = { kinds, until: nowInSeconds() + NOTE_AHEAD_S_MAX, limit }
  // Notes, deletions (NIP-09) and requests to vanish (NIP-62) from now on.
  const changes = { kinds: [...kinds, 5, 62], limit: 0 }
  return new Promise(resolve => {
    /** @type {NostrEvent[]} */
    const notes = []
    let isLive = false
    /** @param {RelayError} [refusal] */
    const end = refusal => {
      clearTimeout(timer)
      close()
      resolve(refusal)
    }
    const timer = setTimeout(() => end(), NOTES_AGE_MS_MAX)
    interruptNotes = end
    const close = subscribe([newest, changes], {
      EVENT(event) {
        if (isLive) end()
        else notes.push(event)
      },
      EOSE() {
        isLive = true
        show(notes)
      },
      CLOSED: end,
    })
  })
}

/**
 * Keeps the list up to date while the page is visible, unless "Keep updating" is cleared.
 * @param {NotesQuery} query
 * @returns {Promise<RelayError>} The relay's reason, once it does not let this connection read.
 */
export async function followNotes(query) {
  const list = $('notes')
  const emptyHint = $('no-notes')
  /** @param {NostrEvent[]} notes */
  const show = notes => {
    drawList(list, notes.filter(note => !isJustBanned(note)), note => note.id, noteItem)
    refreshNames(list)
    notesStamp.markRead({ isKeptCurrent: !isPaused() })
    emptyHint.hidden = list.children.length > 0
  }
  areNotesRequested = true
  for (;;) {
    const isWanted = areNotesRequested || !(document.hidden || isPaused())
    areNotesRequested = false
    const refusal = isWanted ? await watchNotes(query, show) : undefined
    if (refusal && deniesAccess(refusal)) {
      list.replaceChildren()
      notesStamp.clear()
      emptyHint.hidden = true
      return refusal
    }
    if (refusal) notesStamp.markOld('The notes cannot be loaded at the moment.')
    if (areNotesRequested) continue
    await new Promise(resolve => {
      interruptNotes = () => resolve(undefined)
      setTimeout(interruptNotes, refusal ? NOTES_RETRY_MS : NOTES_PAUSE_MS)
    })
  }
}

onChange(refreshNotes)

// The relay leaves the list out where visitors see no notes. A refusal means that its rules have changed since.
if (document.getElementById('notes') && !document.getElementById('member-login')) {
  followNotes(PUBLIC_NOTES).then(() => ($('notes-status').textContent = 'You must log in to read notes on this relay.'))
}
