// Keeps what is on the screen true. Each part of the page follows two rules:
//
// - It registers with `onChange`, and is read again after any action of the user.
// - Unless it is being kept current, its `ReadStamp` says when it was read, and offers a Refresh button.

/// <reference path="./page.d.ts" />
/* global button, element, plural */

const AGE_UPDATE_MS = 10_000
/** The relay removes banned events, and reposts of them, in the background. This is usually long enough. */
const SETTLE_MS = 2000

/** @type {(() => unknown)[]} */
const changeListeners = []

/** @param {() => unknown} refresh Reads a part of the page again. It must not ask for a signature. */
export function onChange(refresh) {
  changeListeners.push(refresh)
}

/** Call this after anything that may have changed what the relay shows. */
export function announceChange() {
  const refreshAll = () => changeListeners.forEach(refresh => refresh())
  refreshAll()
  setTimeout(refreshAll, SETTLE_MS)
}

/** Whether the visitor has cleared "Keep updating". */
export const isPaused = () => document.querySelector('#refresh:not(:checked)') !== null

/** The line that says when a part of the page was read. */
export class ReadStamp {
  #line
  #time = element('span')
  #problem = Object.assign(element('span.error'), { role: 'status' })
  /** @type {Date | undefined} */
  #readAt

  /**
   * @param {HTMLElement} place
   * @param {() => unknown} refresh
   */
  constructor(place, refresh) {
    this.#line = element('div.stamp', element('p', this.#problem, ' ', this.#time), button('Refresh', refresh))
    this.#line.hidden = true
    place.append(this.#line)
    setInterval(() => this.#showTime(), AGE_UPDATE_MS)
  }

  /** @param {{ isKeptCurrent?: boolean }} [options] A part that is kept current needs no stamp. */
  markRead({ isKeptCurrent = false } = {}) {
    this.#readAt = new Date()
    this.#problem.textContent = ''
    this.#line.hidden = isKeptCurrent
    this.#showTime()
  }

  /** @param {string} reason Why the part may no longer be true. */
  markOld(reason) {
    this.#line.hidden = false
    // A screen reader would repeat it.
    if (this.#problem.textContent !== reason) this.#problem.textContent = reason
  }

  /** The part is empty. */
  clear() {
    this.#readAt = undefined
    this.#line.hidden = true
    this.#showTime()
  }

  #showTime() {
    const minutes = this.#readAt ? Math.floor((Date.now() - this.#readAt.getTime()) / 60_000) : 0
    const age = minutes < 120 ? plural(minutes, 'minute') : plural(Math.floor(minutes / 60), 'hour')
    this.#time.textContent = this.#readAt ? `Read at ${this.#readAt.toLocaleTimeString()}${minutes > 0 ? `, ${age} ago` : ''}.` : ''
    this.#time.classList.toggle('aged', minutes > 0)
  }
}

/**
 * Polls for a part that came with the page, while the page is visible and not paused.
 * @template Data
 * @param {object} part
 * @param {HTMLElement} part.place Where its stamp goes.
 * @param {number} part.periodMs
 * @param {() => Promise<Data>} part.read
 * @param {(data: Data) => void} part.show
 * @param {string} part.failure What the stamp says while `read` fails.
 */
export function keepCurrent({ place, periodMs, read, show, failure }) {
  let timer = 0
  let readCount = 0
  const schedule = () => {
    timer = setTimeout(poll, periodMs)
  }
  const poll = () => document.hidden || isPaused() || refresh()
  const refresh = async () => {
    const number = ++readCount
    clearTimeout(timer)
    const data = await read().catch(() => undefined)
    // A later read has begun meanwhile.
    if (number !== readCount) return
    schedule()
    if (data === undefined) return stamp.markOld(failure)
    show(data)
    stamp.markRead({ isKeptCurrent: !isPaused() })
  }
  const stamp = new ReadStamp(place, refresh)
  stamp.markRead({ isKeptCurrent: true })
  document.addEventListener('visibilitychange', poll)
  onChange(refresh)
  schedule()
}

/** @type {WeakMap<Element, string>} */
const rowKeys = new WeakMap()

/**
 * Makes a list show these entries. Rows whose key is unchanged stay untouched, with their selection and whatever was
 * opened in them. If the focused row goes, the row that takes its place gets the focus.
 * @template Entry
 * @param {HTMLElement} list
 * @param {Entry[]} entries
 * @param {(entry: Entry) => string} keyOf
 * @param {(entry: Entry) => HTMLElement} buildRow
 */
export function drawList(list, entries, keyOf, buildRow) {
  const before = /** @type {HTMLElement[]} */ ([...list.children])
  const focusedAt = before.findIndex(row => row.contains(document.activeElement))
  const unused = new Map(before.map(row => [rowKeys.get(row), row]))
  const rows = entries.map(entry => {
    const key = keyOf(entry)
    const row = unused.get(key) ?? buildRow(entry)
    unused.delete(key)
    rowKeys.set(row, key)
    return row
  })
  const kept = new Set(rows)
  before.filter(row => !kept.has(row)).forEach(row => row.remove())
  rows.forEach((row, at) => list.children[at] === row || list.insertBefore(row, list.children[at] ?? null))
  if (focusedAt < 0 || list.contains(document.activeElement)) return
  const successor = rows[focusedAt] ?? rows.at(-1) ?? list.closest('section')
  successor.tabIndex = -1
  successor.focus({ preventScroll: true })
}

document.getElementById('refresh')?.addEventListener('change', () => changeListeners.forEach(refresh => refresh()))
