// Turns a stranger's text into nodes. A link leads to the URL that was written, or stays text.

/// <reference path="./page.d.ts" />
/* global button, element, linkLibrary, mention, parseUrl */

/** @typedef {{ charsMax: number, linesMax: number }} TextLimits */

/** A word that begins like a link or a mention (NIP-27). Chinese and Japanese put no space after a sentence. */
const LINK_CANDIDATE = /https?:\/\/\S+?(?=\s|$|(?<=[!-~])[，。、！？；：」』])|(?<mention>nostr:n[a-z0-9]+)/giu
/** What may follow a link in the same word. Anything else may be a part of the URL that was not recognised. */
const AFTER_LINK = /^[.,;:!?…'">\p{Pe}\p{Pf}]*$/u

const linkFinder = new linkLibrary.LinkifyIt()

/**
 * Removes control characters, and the characters that override the direction of text.
 * @param {string} text
 * @returns {string}
 */
export function plainText(text) {
  return text
    .replace(/\r\n?|[\u2028\u2029]/g, '\n')
    .replace(/(?![\n\t])[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, '')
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
  const text = plainText(raw)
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
    const target = groups?.mention ?? urlAtStartOf(word)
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
 * @returns {string | undefined}
 */
function urlAtStartOf(word) {
  const url = linkFinder.matchAtStart(word)?.raw
  return url && AFTER_LINK.test(word.slice(url.length)) && parseUrl(url) ? url : undefined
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
