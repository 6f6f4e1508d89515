// Administration (NIP-86). The relay keeps no session: the signer signs each request, and may ask each
// time. So a view requests only what it shows.

const ROWS_AT_ONCE = 50
const REPORTS_READ_MAX = 500

/** Each function returns the elements of its view. A login opens the first. */
const VIEWS = {
  ...($('invitation-form') && { Invitations: invitationsView, Members: membersView }),
  Reports: reportsView, Usage: usageView, Upstreams: upstreamsView, Members: membersView, Lists: listsView, Names: namesView,
}

/** The methods of each list, and what its entries are. */
const LISTS = {
  'Banned authors': { list: 'listbannedpubkeys', add: 'banpubkey', remove: ['Unban', 'unbanpubkey'], entry: 'Public key' },
  'Allowed authors': { list: 'listallowedpubkeys', add: 'allowpubkey', remove: ['Remove', 'unallowpubkey'], entry: 'Public key' },
  'Banned events': { list: 'listbannedevents', add: 'banevent', remove: ['Unban', 'unbanevent'], entry: 'Event id' },
  'Blocked addresses': { list: 'listblockedips', add: 'blockip', remove: ['Unblock', 'unblockip'], entry: 'Address or range' },
  'Allowed kinds': { list: 'listallowedkinds', add: 'allowkind', remove: ['Disallow', 'disallowkind'], entry: 'Kind' },
  'Disallowed kinds': { list: 'listdisallowedkinds', add: 'disallowkind', remove: ['Allow', 'allowkind'], entry: 'Kind' },
}

const UPSTREAM_STATES = ['complete', 'live', 'behind', 'refused', 'dead']

/** The methods that need a confirmation. */
const WARNINGS = {
  banpubkey: ['Ban this author?', 'All events of this author are deleted. Lifting the ban does not bring them back.'],
  banevent: ['Ban this event?', 'The event is deleted. Lifting the ban does not bring it back.'],
  blockip: ['Block this address?', 'Its connections are closed, and new ones are rejected.'],
}

const REMOVAL_WARNING = ['Remove this member?', 'Their events stay. They can join again with an open invitation; a ban prevents that.']

/** Labels, and the parameter SINCE of deleteeventsfrom. */
const DELETION_SPANS = [['day', ''], ['6 hours', '6h'], ['hour', '1h'], ['10 minutes', '10min']]

const SIGNER_KIND = 24133
const SIGNER_WARNING = ['Disallow the messages of signer apps?', 'If your signer app talks through this relay, you will no longer be able to sign here, not even to undo this.']

/** `self` in NIP-11. A relay has no key before it needs one. @type {string | undefined} */
let relayKey
let openList = Object.keys(LISTS)[0]
let viewCount = 0

/** Runs a task, and shows its error or the text that it returns. */
async function attempt(task) {
  const line = $('admin-status')
  showStatus(line, 'Waiting for your signer and the relay…')
  try {
    showStatus(line, (await task()) ?? '')
  } catch (error) {
    // Extensions also throw texts.
    showStatus(line, new Error(error?.message ?? error))
    line.scrollIntoView({ block: 'nearest' })
  }
}

async function showView(name) {
  const number = ++viewCount
  const content = await VIEWS[name]()
  // Another view was chosen meanwhile.
  if (number !== viewCount) return
  const hadFocus = $('view').contains(document.activeElement)
  for (const tab of $('views').children) tab.setAttribute('aria-pressed', tab.textContent === name)
  $('view').replaceChildren(...content.flat())
  if (hadFocus) ($('view').querySelector('select') ?? $('view')).focus({ preventScroll: true })
}

/** Resolves to the reason that was entered, or to null if the dialog was cancelled. */
function askConfirmation([title, text], target, takesReason = false) {
  const dialog = $('confirm')
  $('confirm-title').textContent = title
  $('confirm-text').textContent = text
  $('confirm-target').replaceChildren(target)
  $('confirm-reason').parentElement.hidden = !takesReason
  $('confirm-reason').value = dialog.returnValue = ''
  dialog.showModal()
  return new Promise(resolve => {
    dialog.onclose = () => resolve(dialog.returnValue === 'yes' ? $('confirm-reason').value : null)
  })
}

/**
 * Why the page does not ban or remove this key. The relay would refuse too, but only after a signature.
 * @param {string} pubkey
 * @returns {string | undefined}
 */
function protectionOf(pubkey) {
  if (pubkey === relayKey) return 'This is the key of the relay, which signs the lists of members and roles. It cannot be banned.'
  if (pubkey === administratorKey) return 'This is your own key. A ban would delete your events, and you would still be an administrator.'
  return undefined
}

/**
 * @param {string} text
 * @returns {string}
 */
const asSentence = text => `${text[0].toUpperCase()}${text.slice(1)}.`

/** Calls a method that changes a list. Returns what the relay says of it, or undefined if the administrator cancelled. */
async function decide(method, target, warning = WARNINGS[method]) {
  const key = warning && method.endsWith('pubkey') && (fromBech32(target) ?? target)
  if (key && protectionOf(key)) throw new Error(protectionOf(key))
  if (method === 'disallowkind' && target === SIGNER_KIND) warning = SIGNER_WARNING
  const reason = warning ? await askConfirmation(warning, isHex32(key) ? person(key) : element('code', String(target)), method in WARNINGS) : ''
  if (reason === null) return undefined
  return asSentence((await sendAdminRequest(method, [target, reason])).message ?? 'done')
}

/** Shows what deleteeventsfrom would remove, and calls it once the administrator confirms. */
async function deleteEventsFrom(ip, since) {
  const { events, author_count, kinds, spared } = (await sendAdminRequest('dryrun', ['deleteeventsfrom', ip, since])).result
  const byKind = kinds.map(({ kind, events }) => `${KIND_NAMES[kind] ?? `Kind ${kind}`}: ${events}.`)
  const kept = spared.map(({ reason, events }) => `Spared: ${events} (${reason}).`)
  const text = [`This deletes ${plural(events, 'event')} by ${plural(author_count, 'author')}.`, ...byKind, ...kept, 'Many people can share one address.']
  if ((await askConfirmation(['Delete the recent events from this address?', text.join(' ')], element('code', ip))) === null) return undefined
  return asSentence((await sendAdminRequest('deleteeventsfrom', [ip, since])).message ?? 'done')
}

// Parts of views

/** A button in a row of a list. After the decision, a note takes the place of the row's content. */
function decisionButton(text, method, target, warning) {
  const onclick = () => attempt(async () => {
    const message = await decide(method, target, warning)
    if (!message) return undefined
    const note = Object.assign(element('p.muted', `${text}: done.`), { tabIndex: -1 })
    node.closest('li').replaceChildren(note)
    note.focus()
    return message
  })
  const node = button(text, onclick, WARNINGS[method] && 'danger')
  return node
}

/**
 * @param {string | undefined} pubkey
 * @returns {HTMLElement | undefined}
 */
const banAuthorButton = pubkey => (pubkey && !protectionOf(pubkey) ? decisionButton('Ban author', 'banpubkey', pubkey) : undefined)

const banButtons = ({ id, pubkey }) => (pubkey && pubkey === relayKey ? [] : [decisionButton('Ban event', 'banevent', id), banAuthorButton(pubkey)])

function authorButtons(pubkey) {
  const showEvents = () => {
    runFilter(`{"authors": ["${toBech32('npub', pubkey)}"], "limit": 20}`)
    $('filter').focus()
  }
  return [button('Show events', showEvents), banAuthorButton(pubkey)]
}

/** Enough to tell the codes of invitations apart, and too little for an onlooker to use one. */
const shortCode = code => element('code', shorten(code, 6))

const entryRow = (subject, detail, buttons) => element('li.entry', element('div', subject, element('div', element('small', detail))), buttons)

/** A list that shows more of its entries on request. `row` builds the element for one. */
function rows(entries, emptyText, row) {
  if (!entries.length) return element('ul.list', element('li.muted', emptyText))
  const list = element('ul.list')
  const showMore = () => {
    list.append(...entries.slice(list.children.length, list.children.length + ROWS_AT_ONCE).map(row))
    more.hidden = list.children.length === entries.length
  }
  const more = element('div.row', button('Show more', showMore))
  showMore()
  return element('div', list, more)
}

/** A form with one field. `submit` gets its value. */
function fieldForm(label, action, submit, input = element('input')) {
  const form = element('form.row', element('label.field', label, input), element('button', action))
  form.onsubmit = event => {
    event.preventDefault()
    attempt(() => {
      refuseSecret(input.value)
      return submit(input.value.trim())
    })
  }
  return form
}

function formatBytes(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(bytes || 1) / 3))
  return `${Number((bytes / 1000 ** power).toPrecision(3))} ${['B', 'kB', 'MB', 'GB', 'TB'][power]}`
}

// Views

async function readWithLogin(filter) {
  try {
    return await storedEvents(filter)
  } catch (error) {
    if (!error.message.startsWith('auth-required:')) throw error
    await authenticate()
    return storedEvents(filter)
  }
}

/** NIP-56. A report names an event, or only an author. */
async function reportsView() {
  const undecided = await manage('listeventsneedingmoderation')
  const shown = undecided.slice(0, REPORTS_READ_MAX)
  const events = shown.length ? await readWithLogin({ ids: shown.map(({ id }) => id) }) : []
  const reports = await readWithLogin({ kinds: [1984], limit: REPORTS_READ_MAX })
  const eventRow = ({ id, reason }) => {
    const event = events.find(event => event.id === id)
    const own = reports.filter(report => findTag(report, 'e')?.[1] === id)
    return element('li',
      element('p.report', 'Reported: ', element('bdi', reason || 'no reason given')),
      event ? eventArticle(event) : element('p', 'You may not read this event: ', element('code', id)),
      own.length && folded(plural(own.length, 'report'), () => rows(own, '', report => element('li', eventArticle(report)))),
      element('div.row', decisionButton('Keep event', 'allowevent', id), banButtons(event ?? { id })),
    )
  }
  const accused = report => findTag(report, 'p')?.[1]
  const aboutAuthors = reports.filter(report => !findTag(report, 'e') && isHex32(accused(report)))
  const banned = new Set(aboutAuthors.length ? (await manage('listbannedpubkeys')).map(({ pubkey }) => pubkey) : [])
  const authorRow = report => {
    const reason = [findTag(report, 'p')[2], report.content].filter(Boolean).join(': ')
    const detail = ['Reported by ', person(report.pubkey), element('div', shorten(reason, 200))]
    return entryRow(person(accused(report)), detail, authorButtons(accused(report)))
  }
  return [
    element('h3', `Reported events (${undecided.length})`),
    rows(shown, 'No events are awaiting a decision.', eventRow),
    element('h3', 'Reported authors'),
    rows(aboutAuthors.filter(report => !banned.has(accused(report))), 'No recent reports.', authorRow),
  ]
}

async function usageView() {
  const authors = await manage('listtopauthors')
  const clients = await manage('listtopclients')
  const authorRow = ({ pubkey, events, bytes }) =>
    entryRow(person(pubkey), `${pubkey === relayKey ? 'This relay · ' : ''}${plural(events, 'event')} · ${formatBytes(bytes)}`, authorButtons(pubkey))
  const span = element('select', DELETION_SPANS.map(([label, since]) => new Option(label, since)))
  const clientRow = ({ ip, connections, connects, events, queries, query_ms, bytes }) => {
    const detail = [plural(connections, 'connection'), plural(events, 'event'), plural(queries, 'query', 'queries'), formatBytes(bytes)]
    const effort = element('div', `Connected ${plural(connects, 'time')} · ${query_ms} ms for queries`)
    // The row stays, so that the address can be blocked as well.
    const deleteEvents = button('Delete events', () => attempt(() => deleteEventsFrom(ip, span.value)), 'danger')
    return entryRow(element('code', ip), [detail.join(' · '), effort], [deleteEvents, decisionButton('Block address', 'blockip', ip)])
  }
  return [
    element('h3', 'Authors'),
    element('p.muted', 'Ranked by size, among the most recently received events.'),
    rows(authors, 'No events are stored.', authorRow),
    element('h3', 'Addresses'),
    element('p.muted', 'Ranked by usage over the last 10 to 15 minutes, including closed connections.'),
    element('label.field', 'Deleting events covers the last', span),
    rows(clients, 'Nobody was connected.', clientRow),
  ]
}

/** URLs and reasons come from strangers. They stay text, without controls that would reorder it. */
async function upstreamsView() {
  const upstreams = await manage('listupstreams')
  const quoted = text => element('bdi', text.replace(/[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_C}]/gu, ' '))
  const row = ({ mirror, url, state, reason, people, stored }) => {
    const facts = [mirror, people && plural(people, 'person', 'people'), `${plural(stored, 'event')} stored`]
    const detail = [facts.filter(Boolean).join(' · '), reason && element('div', quoted(reason))]
    return entryRow(element('code', quoted(url)), detail, element('strong', state))
  }
  const option = (value, count) => Object.assign(element('option', `${value || 'all'} (${count.toLocaleString('en')})`), { value })
  const countOf = wanted => upstreams.filter(({ state }) => state === wanted).length
  const select = element('select', option('', upstreams.length), UPSTREAM_STATES.map(state => option(state, countOf(state))))
  const input = Object.assign(element('input'), { spellcheck: false })
  const found = element('div')
  const showMatches = () => {
    const words = input.value.trim().toLowerCase()
    const matches = ({ mirror, url, state, reason }) =>
      (!select.value || state === select.value) && `${mirror} ${url} ${reason ?? ''}`.toLowerCase().includes(words)
    found.replaceChildren(rows(upstreams.filter(matches), upstreams.length ? 'No upstream matches.' : 'This relay has no upstreams.', row))
  }
  select.onchange = input.oninput = showMatches
  showMatches()
  return [element('div.row', element('label.field', 'Outcome', select), element('label.field', 'URL, mirror or reason', input)), found]
}

async function membersView() {
  const withPeople = reason => reason.split(/([0-9a-f]{64})/).map(part => (isHex32(part) ? person(part) : part))
  const row = ({ pubkey, reason, joined_at, claim, invited_by, roles }) => {
    const origin = joined_at
      ? ['Invited by ', invited_by ? person(invited_by) : 'the operator', element('div', `Joined ${shortTime(joined_at)}`, codeOf(claim))]
      : withPeople(reason)
    const [showEvents, ban] = authorButtons(pubkey)
    const remove = (joined_at || reason.startsWith('allowed')) && !protectionOf(pubkey) && decisionButton('Remove', 'unallowpubkey', pubkey, REMOVAL_WARNING)
    return entryRow(person(pubkey), [...origin, roles?.length && element('div', `Roles: ${roles.join(', ')}`)], [showEvents, remove, ban])
  }
  const codeOf = claim => claim && [' with ', shortCode(claim)]
  const found = element('div')
  const lookUp = async key => {
    const members = key ? await manage('listmembers', key) : await manage('listmembers')
    found.replaceChildren(rows(members, key ? 'This key is not a member.' : 'This relay has no members.', row))
  }
  await lookUp()
  return [
    fieldForm('Public key', 'Look up', lookUp),
    element('p.muted', 'Up to 1,000 members are listed. To add one, allow the author under Lists.'),
    namesOffer(),
    found,
  ]
}

/** Where profiles need a login, which is one more signature, the administrator chooses. */
function namesOffer() {
  const probe = { kinds: [0], limit: 0 }
  const offer = element('div.row')
  const showNames = () => attempt(async () => {
    await readWithLogin(probe)
    offer.replaceChildren()
    await loadNames()
  })
  storedEvents(probe).catch(error => error.message.startsWith('auth-required:') && offer.append(button('Show names', showNames)))
  return offer
}

async function listsView() {
  const { list, add, remove, entry } = LISTS[openList]
  const select = element('select', Object.keys(LISTS).map(name => element('option', name)))
  const name = (select.value = openList)
  select.onchange = async () => {
    openList = select.value
    await attempt(() => showView('Lists'))
    // If that failed, the form below still belongs to this list.
    select.value = name
  }
  const addEntry = async text => {
    const target = entry === 'Kind' && /^\d+$/.test(text) ? Number(text) : text
    const message = await decide(add, target)
    if (!message) return undefined
    openList = name
    await showView('Lists')
    return message
  }
  const row = item => {
    const target = item.pubkey ?? item.id ?? item.ip ?? item
    const subject = item.pubkey ? person(target) : element('code', String(target))
    return entryRow(subject, item.reason ?? KIND_NAMES[target], decisionButton(...remove, target))
  }
  return [
    element('label.field', 'List', select),
    fieldForm(entry, 'Add', addEntry, Object.assign(element('input'), { required: true })),
    rows(await manage(list), 'This list is empty. Entries from the configuration file are not shown.', row),
  ]
}

/** @returns {Promise<Record<string, any>>} The information document (NIP-11). */
const readInformation = async () => (await fetch(HTTP_URL, { headers: { Accept: 'application/nostr+json' } })).json()

async function namesView() {
  const information = await readInformation()
  const form = (label, member, tag) => {
    const save = async text => {
      const { message } = await sendAdminRequest(`changerelay${member}`, [text])
      return `Saved. ${asSentence(message)} Reload the page to see it.`
    }
    return fieldForm(label, 'Save', save, Object.assign(element(tag), { value: information[member] ?? '' }))
  }
  return [form('Name', 'name', 'input'), form('Description', 'description', 'textarea'), form('URL of the icon', 'icon', 'input')]
}

/** The request of the first view also shows whether the key is an administrator's. */
async function logIn() {
  $('views').replaceChildren(...Object.keys(VIEWS).map(name => button(name, () => attempt(() => showView(name)))))
  try {
    // If the relay cannot be reached, the view says so.
    relayKey = (await readInformation().catch(() => undefined))?.self
    await showView(Object.keys(VIEWS)[0])
  } finally {
    if (administratorKey) showLogin()
  }
}

function showLogin() {
  $('views').hidden = false
  $('admin-shortcut').remove()
  $('admin').scrollIntoView()
  $('login').textContent = 'Log out'
  $('login').onclick = logOut
  $('login-remote')?.remove()
  resultButtons = banButtons
  if (stopQuery) runQuery()
}

if ($('login')) {
  $('login').onclick = () => attempt(logIn)
  $('admin-shortcut').onclick = () => {
    $('session').after($('administration'))
    attempt(logIn)
  }
  $('login-remote').onclick = () => attempt(() => currentRemoteSigner('admin').then(logIn))
}
