// What every visitor can use: the address, the live figures and the console.

const REFRESH_MS = 2000
const RESULTS_MAX = 200
/** Events are drawn together, so that a busy relay does not block the browser. */
const DRAW_MS = 250
/** The pause before "Follow live" tries again after an outage. */
const FOLLOW_RETRY_MS = 3000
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
  const mirrorsBefore = $('mirrors').textContent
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
  if ($('mirrors').textContent !== mirrorsBefore) onMirrorChange()
}

if (figureTemplate) {
  const failure = 'The relay is not responding. These figures are out of date.'
  keepCurrent({ place: $('activity-stamp'), periodMs: REFRESH_MS, read: () => askRelay('?activity'), show: showActivity, failure })
}

// The console

/** The text of the filter whose results are shown; undefined before the first query. */
let shownFilter
/** Newest first. */
let results = []
/** Ends the subscription of the last query. */
let stopQuery = () => {}
const resultsStamp = new ReadStamp($('results-stamp'), refreshResults)
/** The buttons below a result. admin.js adds some after a login. */
let resultButtons = () => []

/** Lets the relay read keys, ids and dates as people write them. Where it cannot be asked, npub and note work. */
async function readFilter(typed) {
  const json = JSON.stringify(typed)
  const query = `?filter=${encodeURIComponent(json)}`
  // The socket would only wait as long again.
  const unlessFrozen = error => (error.message === NOT_RESPONDING ? Promise.reject(error) : false)
  const answer = (HTTP_URL + query).length <= URL_CHARS_MAX && (await askRelay(query).catch(unlessFrozen))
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

function drawResults() {
  results = results.filter(event => !isJustBanned(event)).slice(0, RESULTS_MAX)
  drawList($('results'), results, event => event.id, event => element('li', eventArticle(event), element('div.row', resultButtons(event))))
}

function clearResults() {
  results = []
  drawResults()
  resultsStamp.clear()
}

function runQuery() {
  shownFilter = $('filter').value
  clearResults()
  showStatus($('query-status'), 'Asking the relay…')
  refreshResults()
}

function showQueryError(error) {
  const status = (...message) => showStatus($('query-status'), ...message)
  const login = button('Log in to read', () => authenticate().then(refreshResults, failure => status(failure, login)))
  status(error, error.prefix === 'auth-required' ? login : '')
  if (deniesAccess(error)) clearResults()
  else if (results.length) resultsStamp.markOld('These results may be out of date.')
  if ($('follow').checked && (error.isUnanswered || ['error', 'rate-limited'].includes(error.prefix))) {
    const timer = setTimeout(refreshResults, FOLLOW_RETRY_MS)
    stopQuery = () => clearTimeout(timer)
  }
}

/**
 * Ends the last query, if there is one, and shows why.
 * @param {RelayError} error
 */
function abortQuery(error) {
  if (shownFilter === undefined) return
  stopQuery()
  showQueryError(error)
}

/** Runs the last query. Its old results stay until the new ones are complete. */
async function refreshResults() {
  if (shownFilter === undefined) return
  stopQuery()
  let isStopped = false
  stopQuery = () => (isStopped = true)
  let filters
  try {
    filters = await parseFilters(shownFilter)
  } catch (error) {
    if (!isStopped) showQueryError(error.isUnanswered ? error : new Error(`This is not a filter: ${error.message}`))
    return
  }
  if (isStopped) return
  // Not drawn yet, newest first.
  const waiting = []
  let liveTimer
  const drawNew = () => {
    if (!waiting.length) return
    results.unshift(...waiting.splice(0))
    drawResults()
  }
  const close = subscribe(filters, {
    EVENT(event) {
      if (liveTimer) waiting.unshift(event)
      else waiting.push(event)
      waiting.splice(RESULTS_MAX)
    },
    EOSE() {
      results = waiting.splice(0)
      drawResults()
      refreshNames($('results'))
      resultsStamp.markRead()
      const found = results.length < RESULTS_MAX ? plural(results.length, 'event') : `the first ${RESULTS_MAX} events`
      showStatus($('query-status'), `Found ${found}.${$('follow').checked ? ' New ones appear at the top.' : ''}`)
      if ($('follow').checked) liveTimer = setInterval(drawNew, DRAW_MS)
      else close()
    },
    CLOSED(error) {
      clearInterval(liveTimer)
      if (liveTimer || !results.length) drawNew()
      showQueryError(error)
    },
  })
  stopQuery = () => {
    close()
    clearInterval(liveTimer)
  }
}

onChange(refreshResults)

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
  // The relay ignores a search without words, and would return the newest events.
  if (!/[^\s"\p{Default_Ignorable_Code_Point}]/u.test($('words').value)) {
    stopQuery()
    shownFilter = undefined
    clearResults()
    return showStatus($('query-status'), 'Enter a word, a name or an npub to search for.')
  }
  runFilter(`{"kinds": ${event.submitter.dataset.kinds}, "search": ${JSON.stringify($('words').value)}, "limit": 20}`)
})

$('follow').onchange = () => {
  if ($('follow').checked) return runQuery()
  stopQuery()
  showStatus($('query-status'), 'Stopped following.')
}

document.querySelectorAll('[data-filter]').forEach(preset => (preset.onclick = () => runFilter(preset.dataset.filter)))
