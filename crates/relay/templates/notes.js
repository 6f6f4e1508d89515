// The newest notes. The page queries them as an ordinary client. On a private relay, member.js starts that after a login.
//
// A new event only triggers the next query, and the subscription is closed until then. So a busy relay
// sends a visitor one short answer every few seconds, and the relay alone decides what is newest.

/// <reference path="./page.d.ts" />
/* global $, element, findTag, folded, names, person, richText, subscribe */

/** @typedef {{ kinds: number[], limit: number }} NotesQuery */

/** @type {NotesQuery} */
const PUBLIC_NOTES = { kinds: [1], limit: 6 }
const NOTE_CHARS_MAX = 280
const NOTE_LINES_MAX = 6
const WARNING_CHARS_MAX = 60
/** Clocks differ. A note that is dated further ahead waits for its time, or it would stay at the top. */
const NOTE_AHEAD_S_MAX = 60
/** The pause between two queries, and the longer one after a failure. */
const NOTES_PAUSE_MS = 2000
const NOTES_RETRY_MS = 10_000
/** Bans and expiry send no event, so the query is repeated after this time in any case. */
const NOTES_AGE_MS_MAX = 30_000

/**
 * The beginning of a stranger's text, without control characters and those that override its direction.
 * @param {string} text
 * @param {number} charsMax
 * @returns {string}
 */
function excerpt(text, charsMax) {
  const plain = text
    .replace(/\r\n?|[\u2028\u2029]/g, '\n')
    .replace(/(?![\n\t])[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, '')
    .replace(/\n{3,}/g, '\n\n')
    .trim()
  // A character takes up to two UTF-16 units.
  const characters = Array.from(plain.slice(0, 2 * charsMax)).slice(0, charsMax)
  const start = characters.join('').split('\n', NOTE_LINES_MAX).join('\n')
  if (start === plain) return plain
  // Half of a link would lead elsewhere.
  return `${start.replace(/(https?:\/\/|nostr:)\S*$/, '').trimEnd()}…`
}

/**
 * The text of a note. One with a content warning (NIP-36) is not in the page until it is opened.
 * @param {NostrEvent} note
 * @returns {HTMLElement}
 */
function noteContent(note) {
  const content = () => richText(excerpt(note.content, NOTE_CHARS_MAX))
  const warning = findTag(note, 'content-warning')
  if (!warning) return content()
  const reason = excerpt(warning[1] ?? '', WARNING_CHARS_MAX)
  return folded(reason ? element('span', 'Content warning: ', element('bdi', reason)) : 'Content warning', content)
}

/**
 * @param {NostrEvent} note
 * @returns {HTMLElement}
 */
function noteItem(note) {
  // The author may have published a profile since the page last asked.
  if (names.get(note.pubkey) === '') names.delete(note.pubkey)
  const date = new Date(note.created_at * 1000)
  const time = element('time', date.toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' }))
  time.setAttribute('datetime', date.toISOString())
  const isReply = note.tags.some(tag => tag[0] === 'e' && tag[3] !== 'mention')
  const details = element('small', time, isReply ? ' · Reply' : '')
  const item = element('li', element('article', person(note.pubkey), noteContent(note), details))
  item.id = noteItemId(note)
  return item
}

/**
 * @param {NostrEvent} note
 * @returns {string}
 */
function noteItemId(note) {
  return `note-${note.id}`
}

/**
 * Notes that are in the list already stay untouched, and keep their focus, selection and opened warning.
 * @param {HTMLElement} list
 * @param {NostrEvent[]} notes Newest first.
 */
function drawNotes(list, notes) {
  const items = notes.map(note => document.getElementById(noteItemId(note)) ?? noteItem(note))
  for (const child of Array.from(list.children)) {
    if (!items.some(item => item === child)) child.remove()
  }
  items.forEach((item, at) => {
    if (list.children[at] !== item) list.insertBefore(item, list.children[at] ?? null)
  })
}

/**
 * Passes the newest notes to `show`, and waits until they may be out of date.
 * @param {NotesQuery} query
 * @param {(notes: NostrEvent[]) => void} show
 * @returns {Promise<string | undefined>} The reason, if the relay refused or the connection was lost.
 */
function watchNotes({ kinds, limit }, show) {
  const newest = { kinds, until: Math.floor(Date.now() / 1000) + NOTE_AHEAD_S_MAX, limit }
  // Notes, deletions (NIP-09) and requests to vanish (NIP-62) from now on.
  const changes = { kinds: [...kinds, 5, 62], limit: 0 }
  return new Promise(resolve => {
    /** @type {NostrEvent[]} */
    const notes = []
    let isLive = false
    /** @param {string} [refusal] */
    const end = refusal => {
      clearTimeout(timer)
      close()
      resolve(refusal)
    }
    const timer = setTimeout(() => end(), NOTES_AGE_MS_MAX)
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
 * @returns {Promise<string>} The relay's reason, once it does not let this connection read.
 */
export async function followNotes(query) {
  const list = $('notes')
  const status = $('notes-status')
  const emptyHint = $('no-notes')
  let hasAnswer = false
  const isWanted = () => !hasAnswer || (!document.hidden && document.querySelector('#refresh:not(:checked)') === null)
  /** @param {NostrEvent[]} notes */
  const show = notes => {
    hasAnswer = true
    drawNotes(list, notes)
    status.textContent = ''
    emptyHint.hidden = notes.length > 0
  }
  for (;;) {
    const refusal = isWanted() ? await watchNotes(query, show) : undefined
    if (refusal && /^(auth-required|restricted):/.test(refusal)) {
      list.replaceChildren()
      emptyHint.hidden = true
      return refusal
    }
    if (refusal) status.textContent = 'The notes cannot be loaded at the moment. The page keeps trying.'
    await new Promise(resolve => setTimeout(resolve, refusal ? NOTES_RETRY_MS : NOTES_PAUSE_MS))
  }
}

// The relay leaves the list out where visitors see no notes. A refusal means that its rules have changed since.
if (document.getElementById('notes') && !document.getElementById('member-login')) {
  followNotes(PUBLIC_NOTES).then(() => ($('notes-status').textContent = 'You must log in to read notes on this relay.'))
}
