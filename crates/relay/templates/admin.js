// The views of the admin UI (NIP-86), and the actions that they offer. actions.js runs both.

/** Each function returns a View. A login opens the first. */
const VIEWS = {
  ...($('invitation-form') && { Invitations: invitationsView, Members: membersView }),
  Reports: reportsView, Usage: usageView, Upstreams: upstreamsView, Members: membersView, Lists: listsView, Names: namesView,
  'Audit log': auditView,
}

/** The methods of each list, and what its entries are. */
const LISTS = {
  'Banned authors': { list: 'listbannedpubkeys', add: 'banpubkey', remove: ['Unban', 'unbanpubkey'], entry: 'Public key' },
  'Allowed authors': { list: 'listallowedpubkeys', add: 'allowpubkey', remove: ['Remove', 'unallowpubkey'], entry: 'Public key' },
  'Banned events': { list: 'listbannedevents', add: 'banevent', remove: ['Unban', 'unbanevent'], entry: 'Event id or naddr' },
  'Blocked addresses': { list: 'listblockedips', add: 'blockip', remove: ['Unblock', 'unblockip'], entry: 'Address or range' },
  'Allowed kinds': { list: 'listallowedkinds', add: 'allowkind', remove: ['Remove', 'unallowkind'], entry: 'Kind' },
  'Disallowed kinds': { list: 'listdisallowedkinds', add: 'disallowkind', remove: ['Remove', 'undisallowkind'], entry: 'Kind' },
}

const UPSTREAM_STATES = ['complete', 'live', 'behind', 'refused', 'dead']

const CLOSES_INVITATION = 'If they joined with an invitation, its link stops working for everyone.'

/** The methods that need a confirmation. */
const QUESTIONS = {
  banpubkey: {
    title: 'Ban this author?',
    text: `All events of this author are deleted. Lifting the ban does not bring them back. ${$('invitation-form') ? CLOSES_INVITATION : ''}`,
    takesReason: true,
  },
  banevent: { title: 'Ban this event?', text: 'The event is deleted. Lifting the ban does not bring it back.', takesReason: true },
  blockip: { title: 'Block this address?', text: 'Its connections are closed, and new ones are rejected.', takesReason: true },
  unallowpubkey: { title: 'Remove this member?', text: `Their events stay. ${$('invitation-form') ? CLOSES_INVITATION : ''}` },
  disallowkind: { title: 'Disallow this kind?', text: 'New events of this kind are rejected. Stored ones stay.' },
  unallowkind: { title: 'Remove this allowed kind?', text: 'If the configuration accepts only other kinds, new events of this kind are rejected.' },
}

/** Labels, and the parameter SINCE of deleteeventsfrom. */
const DELETION_SPANS = [['day', ''], ['6 hours', '6h'], ['hour', '1h'], ['10 minutes', '10min']]

const SIGNER_KIND = 24133
const SIGNER_WARNING = 'If your signer app talks through this relay, you will no longer be able to sign here, not even to undo this.'

/** `self` in NIP-11. A relay has no key before it needs one. @type {string | undefined} */
let relayKey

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

/** What a confirmation shows of the entry that `method` is about to change. */
async function subjectOf(method, target) {
  if (method.endsWith('pubkey')) return person(target)
  if (method.endsWith('kind')) return element('p', `Kind ${target}`, KIND_NAMES[target] && ` (${KIND_NAMES[target]})`)
  if (method !== 'banevent') return element('code', target)
  const filter = isHex32(target) ? { ids: [target] } : (await askRelay(`?${new URLSearchParams({ filter: target })}`)).filter
  const [event] = await storedEvents(filter).catch(error => (deniesAccess(error) ? [] : Promise.reject(error)))
  return event ? eventArticle(event) : element('p', 'This event is not stored, or you may not read it: ', element('code', target))
}

/** The Action that adds an entry to a list, or takes it off. `subject` spares the page a query. */
async function decision(method, target, subject) {
  if (method === 'banpubkey' && protectionOf(target)) throw new Error(protectionOf(target))
  const question = QUESTIONS[method] && { ...QUESTIONS[method], subject: subject ?? (await subjectOf(method, target)) }
  if (method === 'banevent' && !isHex32(target)) question.text += ' Its later versions are rejected too.'
  if (question && target === SIGNER_KIND) question.text += ` ${SIGNER_WARNING}`
  return { method, params: [target], question }
}

/** The Action of deleteeventsfrom, whose question says what it would remove. */
async function deletionFrom(ip, since) {
  const { events, author_count, kinds, spared } = await dryRun('deleteeventsfrom', ip, since)
  const byKind = kinds.map(({ kind, events }) => `${KIND_NAMES[kind] ?? `Kind ${kind}`}: ${events}.`)
  const kept = spared.map(({ reason, events }) => `Spared: ${events} (${reason}).`)
  const text = [`This deletes ${plural(events, 'event')} by ${plural(author_count, 'author')}.`, ...byKind, ...kept, 'Many people can share one address.']
  const question = { title: 'Delete the recent events from this address?', text: text.join(' '), subject: element('code', ip) }
  return { method: 'deleteeventsfrom', params: [ip, since], question }
}

// Parts of views

const decisionButton = (text, method, target) => actionButton(text, () => decision(method, target), QUESTIONS[method]?.takesReason && 'danger')

/**
 * @param {string | undefined} pubkey
 * @returns {HTMLElement | undefined}
 */
const banAuthorButton = pubkey => (pubkey && !protectionOf(pubkey) ? decisionButton('Ban author', 'banpubkey', pubkey) : undefined)

/** `event` has only its id if the administrator may not read it. */
function banButtons(event) {
  if (event.pubkey && event.pubkey === relayKey) return []
  const banEvent = () => decision('banevent', event.id, event.pubkey && eventArticle(event))
  return [actionButton('Ban event', banEvent, 'danger'), banAuthorButton(event.pubkey)]
}

function authorButtons(pubkey) {
  const showEvents = () => attempt(async () => {
    // An admin request does not log the socket in. The console explains any other refusal.
    await readWithLogin({ authors: [pubkey], limit: 0 }).catch(error => error.prefix || Promise.reject(error))
    runFilter(`{"authors": ["${toBech32('npub', pubkey)}"], "limit": 20}`)
    $('filter').focus()
  })
  return [button('Show events', showEvents), banAuthorButton(pubkey)]
}

/** Enough to tell the codes of invitations apart, and too little for an onlooker to use one. */
const shortCode = code => element('code', shorten(code, 6))

const entryRow = (subject, detail, buttons) => element('li.entry', element('div', subject, element('div', element('small', detail))), buttons)

/** A form with one field. `submit` gets its value and the form. */
function fieldForm(label, action, submit, input = element('input')) {
  const form = element('form.row', element('label.field', label, input), element('button', action))
  form.onsubmit = event => {
    event.preventDefault()
    submit(input.value.trim(), form)
  }
  return form
}

/** Has the relay read a typed key, id, kind or address, which needs no signature. */
async function readEntry(method, text) {
  refuseSecret(text)
  const { entry, error } = await askRelay(`?${new URLSearchParams({ method, entry: text })}`)
  if (error) throw new Error(reworded(error))
  return entry
}

function formatBytes(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(bytes || 1) / 3))
  return `${Number((bytes / 1000 ** power).toPrecision(3))} ${['B', 'kB', 'MB', 'GB', 'TB'][power]}`
}

// Views

function usageView() {
  const authors = entryList(({ pubkey, events, bytes }) =>
    entryRow(person(pubkey), `${pubkey === relayKey ? 'This relay · ' : ''}${plural(events, 'event')} · ${formatBytes(bytes)}`, authorButtons(pubkey)))
  const span = element('select', DELETION_SPANS.map(([label, since]) => new Option(label, since)))
  const clients = entryList(({ ip, connections, connects, events, queries, query_ms, bytes, isBlocked }) => {
    const detail = [plural(connections, 'connection'), `${plural(events, 'event')} sent`, plural(queries, 'query', 'queries'), formatBytes(bytes)]
    const effort = element('div', `Connected ${plural(connects, 'time')} · ${query_ms} ms for queries`)
    const deleteEvents = actionButton('Delete events', () => deletionFrom(ip, span.value), 'danger')
    const block = isBlocked ? element('span.badge', 'Blocked') : decisionButton('Block address', 'blockip', ip)
    return entryRow(element('code', ip), [detail.join(' · '), effort], [deleteEvents, block])
  })
  return {
    lists: [{ method: 'listtopauthors' }, { method: 'listtopclients' }, { method: 'listblockedips' }],
    content: [
      element('h3', 'Authors'),
      element('p.muted', 'Ranked by size, among the most recently received events.'),
      authors.node,
      element('h3', 'Addresses'),
      element('p.muted', 'Ranked by usage over the last 10 to 15 minutes, including closed connections.'),
      element('label.field', 'Deleting events covers the last', span),
      clients.node,
    ],
    draw(topAuthors, topClients, blocked) {
      authors.show(topAuthors.result, 'No events are stored.')
      const blockedIps = new Set(blocked.result.map(({ ip }) => ip))
      clients.show(topClients.result.map(client => ({ ...client, isBlocked: blockedIps.has(client.ip) })), 'Nobody was connected.')
    },
  }
}

/** URLs and reasons come from strangers. */
function upstreamsView() {
  let upstreams = []
  const found = entryList(({ mirror, url, state, reason, people, stored }) => {
    const facts = [mirror, people && plural(people, 'person', 'people'), `${plural(stored, 'event')} stored`]
    const detail = [facts.filter(Boolean).join(' · '), reason && element('div', quoted(reason))]
    return entryRow(element('code', quoted(url)), detail, element('strong', state))
  })
  const select = element('select', ['', ...UPSTREAM_STATES].map(state => new Option(state, state)))
  const input = Object.assign(element('input'), { spellcheck: false })
  const inState = wanted => upstreams.filter(({ state }) => !wanted || state === wanted)
  const showMatches = () => {
    const words = input.value.trim().toLowerCase()
    const matches = ({ mirror, url, reason }) => `${mirror} ${url} ${reason ?? ''}`.toLowerCase().includes(words)
    found.show(inState(select.value).filter(matches), upstreams.length ? 'No upstream matches.' : 'This relay has no upstreams.')
  }
  select.onchange = input.oninput = showMatches
  return {
    lists: [{ method: 'listupstreams' }],
    content: [element('div.row', element('label.field', 'Outcome', select), element('label.field', 'URL, mirror or reason', input)), found.node],
    draw({ result }) {
      upstreams = result
      for (const option of select.options) option.text = `${option.value || 'all'} (${inState(option.value).length.toLocaleString('en')})`
      showMatches()
    },
  }
}

/** Lists all members, or only the one whose key was `typed`. */
function membersView(key, typed = '') {
  const withPeople = reason => plainText(reason).split(/([0-9a-f]{64})/).map(part => (isHex32(part) ? person(part) : part))
  const codeOf = claim => claim && [' with ', shortCode(claim)]
  const found = entryList(({ pubkey, reason, joined_at, claim, invited_by, roles }) => {
    const origin = joined_at
      ? ['Invited by ', invited_by ? person(invited_by) : 'the operator', element('div', `Joined ${shortTime(joined_at)}`, codeOf(claim))]
      : withPeople(reason)
    const [showEvents, ban] = authorButtons(pubkey)
    const remove = (joined_at || reason.startsWith('allowed')) && !protectionOf(pubkey) && decisionButton('Remove', 'unallowpubkey', pubkey)
    return entryRow(person(pubkey), [...origin, roles?.length && element('div', `Roles: ${roles.join(', ')}`)], [showEvents, remove, ban])
  })
  const lookUp = text => attempt(async () => showView('Members', membersView(text && (await readEntry('listmembers', text)), text)))
  return {
    lists: [{ method: 'listmembers', params: key ? [key] : [] }],
    content: [
      fieldForm('Public key', 'Look up', lookUp, Object.assign(element('input'), { value: typed })),
      element('p.muted', 'Up to 1,000 members are listed. To add one, allow the author under Lists.'),
      namesOffer(),
      found.node,
    ],
    draw: ({ result }) => found.show(result, key ? 'This key is not a member.' : 'This relay has no members.'),
  }
}

/** Where profiles need a login, which is one more signature, the administrator chooses. */
function namesOffer() {
  const probe = { kinds: [0], limit: 0 }
  const offer = element('div.row')
  const showNames = () => attempt(async () => {
    await readWithLogin(probe)
    offer.replaceChildren()
    refreshNames($('view'))
  })
  storedEvents(probe).catch(error => error.prefix === 'auth-required' && offer.append(button('Show names', showNames)))
  return offer
}

function listsView(name = Object.keys(LISTS)[0]) {
  const { list, add, remove, entry } = LISTS[name]
  const select = element('select', Object.keys(LISTS).map(name => element('option', name)))
  select.value = name
  select.onchange = async () => {
    await attempt(() => showView('Lists', listsView(select.value)))
    // If that failed, the form below still belongs to this list.
    select.value = name
  }
  const addEntry = (text, form) => perform(async () => ({
    ...(await decision(add, await readEntry(add, text))),
    report({ message }) {
      form.reset()
      return reworded(message)
    },
  }))
  const entries = entryList(item => {
    const target = item.pubkey ?? item.id ?? item.ip ?? item
    const subject = item.pubkey ? person(target) : element('code', quoted(String(target)))
    return entryRow(subject, item.reason ? quoted(item.reason) : KIND_NAMES[target], decisionButton(...remove, target))
  })
  return {
    lists: [{ method: list }],
    content: [
      element('label.field', 'List', select),
      fieldForm(entry, 'Add', addEntry, Object.assign(element('input'), { required: true })),
      entries.node,
    ],
    draw: ({ result }) => entries.show(result, 'This list is empty. Entries from the configuration file are not shown.'),
  }
}

/** @returns {Promise<Record<string, any>>} The information document (NIP-11). */
const readInformation = () => askRelay('', { headers: { Accept: 'application/nostr+json' } })

function namesView() {
  const inputs = { name: element('input'), description: element('textarea'), icon: element('input') }
  const form = (label, field) => {
    const save = (text, form) => perform(() => {
      refuseSecret(text)
      const report = async ({ message }) => {
        form.reset()
        return element('span', `Saved. ${reworded(message)} `, field === 'icon' && (await iconAdvice()))
      }
      return { method: `changerelay${field}`, params: [text], report }
    })
    return fieldForm(label, 'Save', save, inputs[field])
  }
  return {
    lists: [],
    content: [form('Name', 'name'), form('Description', 'description'), form('URL of the icon', 'icon')],
    async draw() {
      const information = await readInformation()
      // A field that has been edited keeps its text.
      for (const [field, input] of Object.entries(inputs)) input.defaultValue = information[field] ?? ''
    },
  }
}

/** Says why the icon that was just saved does not appear, if it does not. */
async function iconAdvice() {
  const about = await readAbout().catch(() => undefined)
  if (!about) return undefined
  if (!mayLoadIcon(about)) return ['This page can load it only after a reload.', button('Reload', () => location.reload())]
  const picture = Object.assign(new Image(), { src: about.icon })
  return picture.decode().catch(() => 'But this browser cannot load it: check the URL.')
}

/** The request of the first view also shows whether the key is an administrator's. */
async function logIn() {
  const open = name => showView(name, VIEWS[name]())
  $('views').replaceChildren(...Object.keys(VIEWS).map(name => button(name, () => attempt(() => open(name)))))
  try {
    relayKey = (await readInformation()).self
    await open(Object.keys(VIEWS)[0])
  } finally {
    if (administratorKey) showLogin()
  }
}

function showLogin() {
  showLoginOf(administratorKey)
  $('views').hidden = false
  $('admin-shortcut')?.remove()
  $('login').textContent = 'Log out'
  $('login').onclick = logOut
  $('login-remote')?.remove()
  $('admin').scrollIntoView()
  $('views').firstChild.focus({ preventScroll: true })
  resultButtons = banButtons
  $('results').replaceChildren()
  refreshResults()
}

if ($('login')) {
  $('login').onclick = () => attempt(logIn)
  $('admin-shortcut').onclick = () => {
    $('session').after($('administration'))
    attempt(logIn)
  }
  $('login-remote').onclick = () => attempt(() => currentRemoteSigner('admin').then(logIn))
}
