// The administrators' view of reports (NIP-56). The relay decides what is listed; the page adds the events' text.

/// <reference path="./page.d.ts" />
/* global actionButton, authorButtons, banButtons, element, entryList, entryRow, eventArticle, isJustBanned, person */
/* global plural, quoted, readWithLogin, reworded */

/** @import { View } from './actions.js' */

/** @typedef {{ id: string, reason: string, event?: NostrEvent }} ReportedEvent */
/** @typedef {{ pubkey: string, reason: string, reporters: number }} ReportedPerson */

const REPORTED_EVENTS_SHOWN_MAX = 500
/** Relays limit the number of values in a filter, and of results. */
const IDS_PER_QUERY = 100
const REPORTS_SHOWN_MAX = 50

/** @returns {View} */
export function reportsView() {
  const cutShort = element('p.report')
  const eventsTitle = element('h3')
  const peopleTitle = element('h3')
  const events = entryList(reportedEventRow)
  const people = entryList(reportedPersonRow)
  return {
    lists: [{ method: 'listeventsneedingmoderation' }, { method: 'listreportedpubkeys' }],
    content: [cutShort, eventsTitle, events.node, peopleTitle, people.node],
    async draw(aboutEvents, aboutPeople) {
      const shown = await withEvents(aboutEvents.result.slice(0, REPORTED_EVENTS_SHOWN_MAX))
      const hidden = aboutEvents.result.length - shown.length
      cutShort.textContent = [
        aboutPeople.message && reworded(aboutPeople.message),
        hidden > 0 && `Only ${shown.length} reported events are shown. The others follow as you decide on these.`,
      ].filter(Boolean).join(' ')
      eventsTitle.textContent = `Reported events (${aboutEvents.result.length.toLocaleString('en')})`
      peopleTitle.textContent = `Reported people (${aboutPeople.result.length.toLocaleString('en')})`
      events.show(shown, 'No events are awaiting a decision.')
      people.show(aboutPeople.result, 'No people are awaiting a decision.')
      for (const { node } of [events, people]) {
        node.querySelectorAll('details.reports[open]').forEach(details => details.dispatchEvent(new Event('toggle')))
      }
    },
  }
}

/**
 * Adds the events that the administrator may read. A refusal leaves the decisions possible.
 * @param {ReportedEvent[]} reported
 * @returns {Promise<ReportedEvent[]>}
 */
async function withEvents(reported) {
  /** @type {Map<string, NostrEvent>} */
  const events = new Map()
  try {
    // The names of the people need the login too.
    await readWithLogin({ kinds: [0], limit: 0 })
    for (let at = 0; at < reported.length; at += IDS_PER_QUERY) {
      const ids = reported.slice(at, at + IDS_PER_QUERY).map(({ id }) => id)
      for (const event of await readWithLogin({ ids })) events.set(event.id, event)
    }
  } catch (error) {
    if (/** @type {RelayError} */ (error).isUnanswered) throw error
  }
  return reported.map(entry => ({ ...entry, event: events.get(entry.id) }))
}

/**
 * @param {ReportedEvent} entry
 * @returns {HTMLElement}
 */
function reportedEventRow({ id, reason, event }) {
  return element('li',
    element('p.report', 'Reported: ', quoted(reason || 'no reason given')),
    event ? eventArticle(event) : element('p', 'You may not read this event: ', element('code', id)),
    foldedReports({ '#e': [id] }),
    element('div.row', actionButton('Keep event', () => ({ method: 'allowevent', params: [id] })), banButtons(event ?? { id })),
  )
}

/**
 * @param {ReportedPerson} entry
 * @returns {HTMLElement}
 */
function reportedPersonRow({ pubkey, reason, reporters }) {
  const detail = [`Reported by ${plural(reporters, 'person', 'people')}: `, quoted(reason || 'no reason given')]
  const dismiss = actionButton('Dismiss', () => ({ method: 'dismissreports', params: [pubkey] }))
  const row = entryRow(person(pubkey), detail, [dismiss, ...authorButtons(pubkey)])
  row.append(foldedReports({ '#p': [pubkey] }))
  return row
}

/**
 * The reports that match, read each time that they are opened.
 * @param {object} filter
 * @returns {HTMLElement}
 */
function foldedReports(filter) {
  const list = entryList((/** @type {NostrEvent} */ report) => element('li', eventArticle(report)))
  const note = element('p.muted')
  const details = /** @type {HTMLDetailsElement} */ (element('details.reports', element('summary', 'Read the reports')))
  details.ontoggle = async () => {
    if (!details.open) return
    try {
      const reports = await readWithLogin({ kinds: [1984], ...filter, limit: REPORTS_SHOWN_MAX })
      list.show(reports.filter(report => !isJustBanned(report)), 'There are no reports that you may read.')
      note.textContent = reports.length < REPORTS_SHOWN_MAX ? '' : `These are the newest ${REPORTS_SHOWN_MAX}.`
    } catch (error) {
      list.show([], /** @type {Error} */ (error).message)
    }
    if (!note.isConnected) details.append(list.node, note)
  }
  return details
}
