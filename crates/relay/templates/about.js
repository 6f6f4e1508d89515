// Keeps the relay's name, description, icon and rules current.

/// <reference path="./page.d.ts" />
/* global $, askRelay, element, keepCurrent */

const ABOUT_REFRESH_MS = 60_000

/**
 * As `src/http/page/about.rs` serialises it.
 * @typedef {object} About
 * @property {string} name
 * @property {string} description
 * @property {string} icon
 * @property {string} icon_source
 * @property {string} uptime
 * @property {{ title: string, lines: string[] }[]} terms
 */

/** @returns {Promise<About>} */
export const readAbout = () => askRelay('?about')

/**
 * The security policy is fixed when the page loads, and allows only the host of the icon at that time.
 * @param {About} about
 * @returns {boolean}
 */
export const mayLoadIcon = about => ($('icon').dataset.sources ?? '').split(' ').includes(about.icon_source)

/** @param {About} about */
function showAbout(about) {
  document.title = about.name
  const places = { name: document.getElementsByTagName('h1')[0], description: $('description'), uptime: $('uptime') }
  for (const field of /** @type {const} */ (['name', 'description', 'uptime'])) {
    if (places[field].textContent !== about[field]) places[field].textContent = about[field]
  }
  if (mayLoadIcon(about) && $('icon').getAttribute('src') !== about.icon) {
    $('icon').setAttribute('src', about.icon)
    $('favicon').setAttribute('href', about.icon)
  }
  const shown = [...$('terms').querySelectorAll('.rule')]
  const rules = about.terms.map(({ title, lines }) => element('div.rule', element('dt', title), lines.map(line => element('dd', line))))
  /** @param {Element[]} nodes */
  const words = nodes => nodes.flatMap(node => [...node.children].map(child => child.textContent)).join('\n')
  // Replacing them would cost a screen reader its position.
  if (words(rules) === words(shown)) return
  shown.forEach(node => node.remove())
  $('terms').prepend(...rules)
}

keepCurrent({
  place: $('about-stamp'),
  periodMs: ABOUT_REFRESH_MS,
  read: readAbout,
  show: showAbout,
  failure: 'The relay is not responding.',
})
