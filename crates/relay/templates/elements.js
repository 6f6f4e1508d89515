// Builds the elements for people and events.
//
// Events come from strangers. Their text only becomes text nodes, links lead only to http and https
// and show their target, and no picture is loaded.

const CONTENT_CHARS_MAX = 800
const CONTENT_LINES_MAX = 12
const NAME_CHARS_MAX = 40
const NAMES_KEPT_MAX = 5000

const KIND_NAMES = {
  0: 'Profile', 1: 'Note', 3: 'Follow list', 4: 'Private message', 5: 'Deletion', 6: 'Repost', 7: 'Reaction',
  1059: 'Gift wrap', 1111: 'Comment', 1984: 'Report', 9735: 'Zap', 10002: 'Relay list', 30023: 'Article',
}

const $ = id => document.getElementById(id)

/** `name` may have a class, as in 'p.muted'. Children are elements or texts; empty ones are left out. */
function element(name, ...children) {
  const [tag, className] = name.split('.')
  const node = document.createElement(tag)
  if (className) node.className = className
  node.append(...children.flat().filter(Boolean))
  return node
}

const button = (text, onclick, className = '') => Object.assign(element('button', text), { type: 'button', onclick, className })
const shorten = (text, max) => (text.length > max ? `${text.slice(0, max)}…` : text)
const shortTime = seconds => new Date(seconds * 1000).toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' })
const plural = (count, one, many = `${one}s`) => `${count.toLocaleString('en')} ${count === 1 ? one : many}`

/** The relay attaches its current problems to each answer that it gives an administrator. */
function showProblems(problems) {
  // A cause may quote another server. It stays text, without controls that would reorder it.
  const row = ({ severity, cause, remedy }) => element('li',
    element(severity === 'error' ? 'strong.error' : 'strong', severity === 'error' ? 'Problem: ' : 'Warning: '),
    element('bdi', cause.replace(/[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_C}]/gu, ' ')),
    element('p.muted', remedy.split('`').map((part, at) => (at % 2 ? element('code', part) : part))),
  )
  $('problems').replaceChildren(...problems.map(row))
  $('problems').hidden = !problems.length
}

/** Writes a status line. `message` is a text or an Error. */
function showStatus(line, message, ...controls) {
  line.classList.toggle('error', message instanceof Error)
  line.replaceChildren(message?.message ?? message, ...controls)
}

// People

/** By key; empty if the relay has no profile. */
const names = new Map()
let namesTimer

/** Anybody can choose any name, so the key is always shown too. */
function person(pubkey) {
  const npub = toBech32('npub', pubkey)
  const node = element('span.person', element('bdi', names.get(pubkey)), element('code', `${npub.slice(0, 12)}…${npub.slice(-6)}`))
  node.title = npub
  node.style.setProperty('--hue', parseInt(pubkey.slice(-4), 16) % 360)
  return withName(node, pubkey)
}

/** Fills the `bdi` in this element with the name of a key, once that is known. */
function withName(node, pubkey) {
  node.querySelector('bdi').dataset.pubkey = pubkey
  if (!names.has(pubkey)) namesTimer ??= setTimeout(loadNames, 200)
  return node
}

async function loadNames() {
  namesTimer = undefined
  if (names.size > NAMES_KEPT_MAX) names.clear()
  const places = () => [...document.querySelectorAll('bdi[data-pubkey]')]
  const authors = [...new Set(places().map(place => place.dataset.pubkey))].filter(key => !names.has(key))
  if (!authors.length) return
  authors.forEach(key => names.set(key, ''))
  try {
    for (const event of await storedEvents({ kinds: [0], authors })) {
      const { display_name, name } = profileTexts(event)
      names.set(event.pubkey, shorten(display_name || name || '', NAME_CHARS_MAX).replace(/[\p{Cc}\p{Zp}\p{Bidi_C}]/gu, ''))
    }
  } catch {
    authors.forEach(key => names.delete(key))
  }
  for (const place of places()) place.textContent = names.get(place.dataset.pubkey) || place.textContent
}

/** The members of a profile that are texts. */
function profileTexts(event) {
  try {
    return Object.fromEntries(Object.entries(JSON.parse(event.content)).filter(([, value]) => typeof value === 'string'))
  } catch {
    return {}
  }
}

// Events

/** The text that a person wants to read of an event. */
function readableText(event) {
  const countTags = name => event.tags.filter(tag => tag[0] === name).length
  const tagValue = name => findTag(event, name)?.[1]
  const lines = (...texts) => texts.filter(Boolean).join('\n')
  switch (event.kind) {
    case 0: {
      const { about, website } = profileTexts(event)
      return lines(about, website)
    }
    case 3: return `Follows ${plural(countTags('p'), 'key')}.`
    case 4: case 1059: return 'Encrypted.'
    case 6: return 'Reposted a note.'
    case 7: return ['', '+'].includes(event.content) ? 'Liked an event.' : event.content
    case 10002: return `Uses ${plural(countTags('r'), 'relay')}.`
    case 30023: return lines(tagValue('title'), tagValue('summary') || event.content)
    default: return event.content || tagValue('alt') || ''
  }
}

/** The beginning of a text, with links and mentions (NIP-27). */
function richText(text) {
  const start = text.slice(0, CONTENT_CHARS_MAX).split('\n', CONTENT_LINES_MAX).join('\n')
  const parts = shorten(text, start.length).split(/(https?:\/\/[\w\-.~:/?#@!$&*+,;=%]*[\w/=]|nostr:n[a-z0-9]+)/)
  const nodes = parts.map((part, at) => {
    if (at % 2 === 0) return part
    if (part.startsWith('http')) return Object.assign(element('a', part), { href: part, target: '_blank', rel: 'noreferrer nofollow', dir: 'ltr' })
    const code = part.slice('nostr:'.length)
    const pubkey = code.startsWith('npub') && fromBech32(code)
    if (!pubkey) return element('code', shorten(code, 16))
    return withName(element('strong', '@', element('bdi', names.get(pubkey) || shorten(code, 12))), pubkey)
  })
  return Object.assign(element('p.content', nodes), { dir: 'auto' })
}

/** `details` whose content is built when it is first opened. */
function folded(title, content) {
  const details = element('details', element('summary', title))
  details.addEventListener('toggle', () => details.append(content()), { once: true })
  return details
}

function eventArticle(event) {
  const kind = KIND_NAMES[event.kind] ?? `Kind ${event.kind}`
  const time = shortTime(event.created_at)
  const content = () => richText(readableText(event))
  return element('article',
    element('div.entry', person(event.pubkey), element('small', `${kind} · ${time}`)),
    findTag(event, 'content-warning') ? folded('Content warning', content) : content(),
    folded('JSON', () => element('pre', JSON.stringify(event, null, 2))),
  )
}
