// What every visitor can use: the address, the live figures and the console.

const REFRESH_MS = 2000
const RESULTS_MAX = 200
/** Events are drawn together, so that a busy relay does not block the browser. */
const DRAW_MS = 250
/** Proxies commonly refuse a request whose first line has more than 8 kB. */
const URL_CHARS_MAX = 8000

document.querySelectorAll('[data-needs-script]').forEach(node => (node.hidden = false))

// The address

if ('guessed' in $('url').dataset) $('url').textContent = RELAY_URL

$('copy').onclick = async () => {
  try {
    await navigator.clipboard.writeText($('url').textContent)
    showStatus($('copied'), 'Copied. Paste it into the relays in your Nostr app.')
  } catch {
    // Without HTTPS there is no clipboard.
    getSelection().selectAllChildren($('url'))
    showStatus($('copied'), document.execCommand('copy') ? 'Copied.' : 'The address is selected for you to copy.')
  }
}

// A relay without invitations has no page for their links.

function explainInvitationLink() {
  const text = 'You have opened an invitation, but this relay is not accepting invitations at the moment. Tell the person who invited you.'
  $('no-invitations').textContent = location.hash.startsWith('#invite=') || new URLSearchParams(location.search).has('c') ? text : ''
}

if ($('no-invitations')) {
  addEventListener('hashchange', explainInvitationLink)
  explainInvitationLink()
}

// The live figures. The relay formats them, as it does for browsers without JavaScript.

const figureTemplate = document.querySelector('figure')

function showActivity({ uptime, stored, figures, mirrors }) {
  $('uptime').textContent = uptime
  $('stored').textContent = stored
  // Elements are changed in place, so that a screen reader keeps its position.
  const update = (parent, items, create, fill) => {
    while (parent.children.length > items.length) parent.lastElementChild.remove()
    items.forEach((item, at) => fill(parent.children[at] ?? parent.appendChild(create()), item))
  }
  update(document.querySelector('.figures'), figures, () => figureTemplate.cloneNode(true), (node, figure) => {
    node.querySelector('figcaption').textContent = figure.title
    node.querySelector('strong').textContent = figure.value
    node.querySelector('small').textContent = figure.peak
    node.querySelector('path').setAttribute('d', figure.plot)
  })
  update($('mirrors'), mirrors, () => element('li'), (node, mirror) => {
    node.textContent = mirror.text
    node.dataset.state = mirror.state
  })
}

async function refreshActivity() {
  if ($('refresh').checked && !document.hidden) {
    try {
      const response = await fetch(`${HTTP_URL}?activity`, { signal: AbortSignal.timeout(5 * REFRESH_MS) })
      showActivity(await response.json())
      $('offline').textContent = ''
    } catch {
      $('offline').textContent ||= 'The relay is not responding. These figures are out of date.'
    }
  }
  setTimeout(refreshActivity, REFRESH_MS)
}

if (figureTemplate) setTimeout(refreshActivity, REFRESH_MS)

// The console

/** Ends the subscription of the last query; undefined before the first. */
let stopQuery
/** The buttons below a result. admin.js adds some after a login. */
let resultButtons = () => []

/** Lets the relay read keys, ids and dates as people write them. Where it cannot be asked, npub and note work. */
async function readFilter(typed) {
  const json = JSON.stringify(typed)
  const url = `${HTTP_URL}?filter=${encodeURIComponent(json)}`
  const answer = url.length <= URL_CHARS_MAX && (await fetch(url).then(response => response.json()).catch(() => false))
  if (!answer) return JSON.parse(json, (_, value) => (typeof value === 'string' && fromBech32(value)) || value)
  if (answer.error) throw new Error(answer.error)
  return answer.filter
}

/** Reads one filter or a list. */
function parseFilters(json) {
  refuseSecret(json)
  return Promise.all([JSON.parse(json)].flat().map(async typed => {
    if (typed?.constructor !== Object) throw new Error('expected an object, such as {"kinds": [1]}')
    const filter = await readFilter(typed)
    return filter.limit === undefined || filter.limit > RESULTS_MAX ? { ...filter, limit: RESULTS_MAX } : filter
  }))
}

function prependResults(events) {
  const item = event => element('li', eventArticle(event), element('div.row', resultButtons(event)))
  $('results').prepend(...events.map(item))
  while ($('results').children.length > RESULTS_MAX) $('results').lastChild.remove()
}

async function runQuery() {
  const status = (...message) => showStatus($('query-status'), ...message)
  stopQuery?.()
  $('results').replaceChildren()
  status('Asking the relay…')
  let isStopped = false
  stopQuery = () => (isStopped = true)
  let filters
  try {
    filters = await parseFilters($('filter').value)
  } catch (error) {
    if (!isStopped) status(new Error(`This is not a filter: ${error.message}`))
    return
  }
  if (isStopped) return
  // Not drawn yet, newest first.
  const waiting = []
  const draw = () => prependResults(waiting.splice(0))
  let liveTimer
  const close = subscribe(filters, {
    EVENT(event) {
      if (liveTimer) waiting.unshift(event)
      else waiting.push(event)
      waiting.splice(RESULTS_MAX)
    },
    EOSE() {
      const found = waiting.length < RESULTS_MAX ? plural(waiting.length, 'event') : `The first ${RESULTS_MAX} events`
      status($('follow').checked ? `${found}. New ones appear at the top.` : `${found}.`)
      draw()
      if ($('follow').checked) liveTimer = setInterval(draw, DRAW_MS)
      else close()
    },
    CLOSED(reason) {
      clearInterval(liveTimer)
      draw()
      const login = button('Log in to read', () => authenticate().then(runQuery, error => status(error, login)))
      status(new Error(reason), reason.startsWith('auth-required:') ? login : '')
    },
  })
  stopQuery = () => {
    close()
    clearInterval(liveTimer)
  }
}

function runFilter(json) {
  $('filter').value = json
  runQuery()
}

$('query').onsubmit = event => {
  event.preventDefault()
  runQuery()
}

$('search')?.addEventListener('submit', event => {
  event.preventDefault()
  runFilter(`{"kinds": ${event.submitter.dataset.kinds}, "search": ${JSON.stringify($('words').value)}, "limit": 20}`)
})

$('follow').onchange = () => {
  if ($('follow').checked) return runQuery()
  stopQuery?.()
  showStatus($('query-status'), 'Stopped following.')
}

document.querySelectorAll('[data-filter]').forEach(preset => (preset.onclick = () => runFilter(preset.dataset.filter)))
