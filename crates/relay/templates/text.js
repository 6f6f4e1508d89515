// Turns a stranger's text into nodes. A link leads to the URL that was written, or stays text.

/// <reference path="./page.d.ts" />
/* global button, element, linkLibrary, mention, parseUrl */

/** @typedef {{ charsMax: number, linesMax: number }} TextLimits */

/** A word that begins like a link or a mention (NIP-27). Chinese and Japanese put no space after a sentence. */
const LINK_CANDIDATE = /https?:\/\/\S+?(?=\s|$|(?<=[!-~])[，。、！？；：」』])|(?<mention>nostr:n[a-z0-9]+)/giu
/** What may follow a link in the same word. Anything else may be a part of the URL that was not recognised. */
const AFTER_LINK = /^[.,;:!?…'">*_~`|\p{Pe}\p{Pf}]*$/u
/** Emoji and other symbols, and invisible characters such as direction marks. They may follow a link, but are no part of one. */
const DECORATION = /(?![!-~])[\p{S}\p{Extended_Pictographic}\p{Default_Ignorable_Code_Point}]/gu
/** Markdown that closes bold, struck-out, hidden or code text. */
const CLOSING_MARKUP = /\*\*|~~|\|\||`/
/** These scripts put no space after a URL, so nobody can tell whether such a letter belongs to it. */
const RUN_ON_TEXT = /[a-z0-9]\.?[\p{scx=Han}\p{scx=Hiragana}\p{scx=Katakana}\p{sc=Hangul}\p{sc=Thai}\p{sc=Lao}\p{sc=Khmer}\p{sc=Myanmar}]/iu
/** No top-level domain mixes ASCII with other characters. */
const MIXED_LAST_LABEL = /^[^/]*\/\/[^/?#]*[a-z0-9][^!-~][^./?#]*(?:[/?#]|$)/iu
/** A `*`, `_` or `~` at the start of a word, which nothing later in the text closes. */
const OPEN_EMPHASIS = /(?<![\w/=*~-])([*_~])\1*(?!\s|.*\1(?![a-z0-9]))/gi
/** How far before a link its opening `*` or `_` is looked for. */
const EMPHASIS_CHARS_MAX = 300
/** Control characters, and the characters that override the direction of text. */
const UNSAFE_CHARACTER = /(?![\n\t])[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu

const linkFinder = new linkLibrary.LinkifyIt()

/**
 * Removes control characters, and the characters that override the direction of text.
 * @param {string} text
 * @returns {string}
 */
export function plainText(text) {
  return text
    .replace(/\r\n?|[\u2028\u2029]/g, '\n')
    .replace(UNSAFE_CHARACTER, '')
    .replace(/\n{3,}/g, '\n\n')
    .trim()
}

/**
 * A name, reason or URL from a stranger, as one line that cannot reorder the text around it.
 * @param {string} text
 * @param {number} [charsMax]
 * @returns {HTMLElement}
 */
export function quoted(text, charsMax = Infinity) {
  return element('bdi', shorten(plainText(text).replace(/\s+/g, ' '), charsMax))
}

/**
 * @param {string} text
 * @param {number} charsMax
 * @returns {string}
 */
export function shorten(text, charsMax) {
  const start = firstCharacters(text, charsMax)
  return start === text ? text : `${start}…`
}

/**
 * @param {string} text
 * @param {number} count
 * @returns {string}
 */
function firstCharacters(text, count) {
  // A character takes up to two UTF-16 units.
  return Array.from(text.slice(0, 2 * count)).slice(0, count).join('')
}

/**
 * The beginning of a text, with a button that shows the rest.
 * @param {string} raw
 * @param {TextLimits} limits
 * @returns {HTMLElement}
 */
export function richText(raw, { charsMax, linesMax }) {
  // Removing a character from a link would join the URL to the text after it, so a zero-width space takes its place.
  const text = plainText(raw.replace(/https?:\/\/\S+/giu, word => word.replace(UNSAFE_CHARACTER, '\u200b')))
  const cut = firstCharacters(text, charsMax).split('\n', linesMax).join('\n').length
  const content = Object.assign(element('p.content', linkedNodes(text, cut)), { dir: 'auto' })
  if (cut === text.length) return content
  /** @param {boolean} isWhole */
  const label = isWhole => {
    toggle.textContent = isWhole ? 'Show less' : 'Read more'
    toggle.ariaExpanded = String(isWhole)
  }
  const toggle = button('', () => {
    const isWhole = toggle.ariaExpanded !== 'true'
    content.replaceChildren(...linkedNodes(text, isWhole ? text.length : cut))
    label(isWhole)
  }, 'plain')
  label(false)
  return element('div.long', content, toggle)
}

/**
 * The text up to the index `cut`. Links are found in the whole text, so the cut never changes where one leads.
 * @param {string} text
 * @param {number} cut
 * @returns {(Node | string)[]}
 */
function linkedNodes(text, cut) {
  const nodes = []
  let done = 0
  let end = cut
  for (const { 0: word, index, groups } of text.matchAll(LINK_CANDIDATE)) {
    if (index >= end) break
    const target = groups?.mention ?? urlAtStartOf(word, text.slice(Math.max(0, index - EMPHASIS_CHARS_MAX), index))
    if (!target) continue
    const shown = target.slice(0, end - index)
    if (!groups?.mention && shown !== target && !/\/\/.+[/?#]/.test(shown)) {
      // A part of the host would mislead, so the text ends before the link, unless that leaves nothing.
      end = index || end
      break
    }
    nodes.push(text.slice(done, index), groups?.mention ? mention(target) : link(shown, target))
    done = index + target.length
  }
  const rest = text.slice(done, end)
  return [...nodes, end < text.length ? `${rest.trimEnd()}…` : rest]
}

/**
 * @param {string} word
 * @param {string} before The text that precedes the word.
 * @returns {string | undefined} Nothing if it is unclear where the URL ends.
 */
function urlAtStartOf(word, before) {
  let start = word.split(DECORATION, 1)[0].split(CLOSING_MARKUP, 1)[0]
  // A URL may end with one of these marks, unless that closes an emphasis.
  for (const [, mark] of before.slice(before.lastIndexOf('\n') + 1).matchAll(OPEN_EMPHASIS)) {
    const end = start.lastIndexOf(mark)
    if (end > 0 && AFTER_LINK.test(start.slice(end))) start = start.slice(0, start[end - 1] === mark ? end - 1 : end)
  }
  const url = linkFinder.matchAtStart(start)?.raw
  if (!url || RUN_ON_TEXT.test(url) || MIXED_LAST_LABEL.test(url)) return undefined
  return AFTER_LINK.test(word.slice(url.length).replace(DECORATION, '')) && parseUrl(url) ? url : undefined
}

/**
 * @param {string} shown
 * @param {string} url
 * @returns {HTMLElement}
 */
function link(shown, url) {
  // The tooltip has the host in ASCII, which reveals letters that only look familiar.
  const title = new URL(url).href
  return Object.assign(element('a', shown), { href: url, title, target: '_blank', rel: 'noreferrer nofollow', dir: 'ltr' })
}
