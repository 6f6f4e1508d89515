// Builds the elements for people and events.
//
// Events come from strangers. Their text only becomes text nodes, links lead only to http and https
// and show their target, and no picture is loaded.

const CONTENT_LIMITS = { charsMax: 800, linesMax: 12 }
const TITLE_CHARS_MAX = 200
const WARNING_CHARS_MAX = 60
const NAME_CHARS_MAX = 40
const NAMES_KEPT_MAX = 5000
const NAMES_PER_QUERY = 200

const KIND_NAMES = {
  0: 'Profile', 1: 'Note', 3: 'Follow list', 4: 'Private message', 5: 'Deletion', 6: 'Repost', 7: 'Reaction',
  9: 'Chat message', 11: 'Thread', 1059: 'Gift wrap', 1111: 'Comment', 1984: 'Report', 9735: 'Zap', 10002: 'Relay list', 30023: 'Article',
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
const shortTime = seconds => new Date(seconds * 1000).toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' })
const plural = (count, one, many = `${one}s`) => `${count.toLocaleString('en')} ${count === 1 ? one : many}`

/** The relay attaches its current problems to each answer that it gives an administrator. */
function showProblems(problems) {
  // A cause may quote another server.
  const row = ({ severity, cause, remedy }) => element('li',
    element(severity === 'error' ? 'strong.error' : 'strong', severity === 'error' ? 'Problem: ' : 'Warning: '),
    quoted(cause),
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
/** The keys whose names are to be read. */
const wantedNames = new Set()
let namesTimer

/** Anybody can choose any name, so the key is always shown too. */
function person(pubkey) {
  const npub = toBech32('npub', pubkey)
  const node = element('span.person', element('bdi', names.get(pubkey)), element('code', `${npub.slice(0, 12)}…${npub.slice(-6)}`))
  node.title = npub
  node.style.setProperty('--hue', parseInt(pubkey.slice(-4), 16) % 360)
  return withName(node, pubkey)
}

/** A reference in a text, such as nostr:npub1… (NIP-27). */
function mention(uri) {
  const code = uri.slice('nostr:'.length)
  const pubkey = code.startsWith('npub') && fromBech32(code)
  if (!pubkey) return element('code', shorten(code, 16))
  const place = element('bdi', names.get(pubkey) || shorten(code, 12))
  place.dataset.unnamed = shorten(code, 12)
  return withName(element('strong', '@', place), pubkey)
}

/** Fills the `bdi` in this element with the name of a key. A name from the cache is checked too. */
function withName(node, pubkey) {
  node.querySelector('bdi').dataset.pubkey = pubkey
  wantName(pubkey)
  return node
}

function wantName(pubkey) {
  wantedNames.add(pubkey)
  namesTimer ??= setTimeout(loadNames, 200)
}

/** Reads the names in this element again. */
function refreshNames(container) {
  for (const place of container.querySelectorAll('bdi[data-pubkey]')) wantName(place.dataset.pubkey)
}

function learnName(profile) {
  const { display_name, name } = profileTexts(profile)
  names.set(profile.pubkey, quoted(display_name || name || '', NAME_CHARS_MAX).textContent)
}

async function loadNames() {
  if (names.size > NAMES_KEPT_MAX) names.clear()
  const authors = [...wantedNames].slice(0, NAMES_PER_QUERY)
  authors.forEach(key => wantedNames.delete(key))
  try {
    const profiles = await storedEvents({ kinds: [0], authors })
    authors.forEach(key => names.set(key, ''))
    profiles.forEach(learnName)
  } catch {
    // The names stay as they were.
  }
  for (const place of document.querySelectorAll('bdi[data-pubkey]')) {
    if (!names.has(place.dataset.pubkey)) continue
    const text = names.get(place.dataset.pubkey) || (place.dataset.unnamed ?? '')
    if (place.textContent !== text) place.textContent = text
  }
  namesTimer = wantedNames.size ? setTimeout(loadNames, 200) : undefined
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
    case 30023: return lines(tagValue('summary'), event.content)
    default: return event.content || tagValue('alt') || ''
  }
}

/** `details` whose content is built when it is first opened. */
function folded(title, content) {
  const details = element('details', element('summary', title))
  details.addEventListener('toggle', () => details.append(content()), { once: true })
  return details
}

/** The title and text of an event. With a content warning (NIP-36), neither is in the page until it is opened. */
function eventContent(event, limits) {
  const title = (findTag(event, 'title') ?? findTag(event, 'subject'))?.[1]
  const content = () => element('div', title && element('p.title', quoted(title, TITLE_CHARS_MAX)), richText(readableText(event), limits))
  const warning = findTag(event, 'content-warning')
  if (!warning) return content()
  return folded(warning[1] ? element('span', 'Content warning: ', quoted(warning[1], WARNING_CHARS_MAX)) : 'Content warning', content)
}

/** Invisible characters that would reorder the JSON are written as escapes. */
const eventJson = event =>
  JSON.stringify(event, null, 2).replace(/\p{Bidi_C}/gu, mark => `\\u${mark.charCodeAt(0).toString(16).padStart(4, '0')}`)

function eventArticle(event) {
  if (event.kind === 0) learnName(event)
  const kind = KIND_NAMES[event.kind] ?? `Kind ${event.kind}`
  const time = shortTime(event.created_at)
  return element('article',
    element('div.entry', person(event.pubkey), element('small', `${kind} · ${time}`)),
    eventContent(event, CONTENT_LIMITS),
    folded('JSON', () => element('pre', eventJson(event))),
  )
}
