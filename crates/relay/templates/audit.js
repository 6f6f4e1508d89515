// The admin UI's view of the audit log.

/// <reference path="./page.d.ts" />
/* global attempt, element, entryList, entryRow, fieldForm, isHex32, person, plural, quoted, refuseSecret, shortTime, showView */

/**
 * @typedef {object} AuditEntry
 * @property {number} at_ms
 * @property {string} by A key, or 'operator'.
 * @property {string} method
 * @property {string} target
 * @property {string} [reason]
 * @property {number} [events]
 * @property {number} [batch]
 * @property {string} [node]
 */

const AUDIT_TARGET_CHARS_MAX = 300

/** Other methods appear under their own names. @type {Record<string, string>} */
const AUDIT_ACTIONS = {
  banpubkey: 'Banned author', unbanpubkey: 'Unbanned author', allowpubkey: 'Allowed author', unallowpubkey: 'Removed member',
  banevent: 'Banned event', unbanevent: 'Unbanned event', allowevent: 'Approved event', dismissreports: 'Dismissed reports about',
  blockip: 'Blocked address', unblockip: 'Unblocked address', allowkind: 'Allowed kind', disallowkind: 'Disallowed kind',
  createclaim: 'Made invitation', deleteclaim: 'Deleted invitation', revokeclaim: 'Revoked invitation',
  delete: 'Deleted', deleteeventsfrom: 'Deleted events from', edit: 'Edited',
}

/**
 * @param {AuditEntry} entry
 * @returns {HTMLElement}
 */
function auditRow({ at_ms, by, method, target, reason, events, batch, node }) {
  const isPerson = /pubkey$|^dismissreports$/.test(method) && isHex32(target)
  const subject = isPerson ? person(target) : element('code', quoted(target, AUDIT_TARGET_CHARS_MAX))
  const facts = [
    shortTime(at_ms / 1000),
    events !== undefined && `${plural(events, 'event')} removed`,
    batch && `one of a list of ${batch.toLocaleString('en')}`,
    node && `on ${node}`,
  ]
  return entryRow(element('div', element('strong', AUDIT_ACTIONS[method] ?? method), ' ', subject), [
    reason && element('div', 'Reason: ', quoted(reason)),
    element('div', 'By ', isHex32(by) ? person(by) : 'the operator'),
    facts.filter(Boolean).join(' · '),
  ], [])
}

/**
 * @param {string} [typed] Lists only the entries that mention this.
 * @returns {import('./actions.js').View}
 */
export function auditView(typed = '') {
  const entries = entryList(auditRow)
  const note = element('p.muted')
  /** @param {string} text */
  const search = text => attempt(async () => {
    refuseSecret(text)
    await showView('Audit log', auditView(text))
  })
  return {
    lists: [{ method: 'listauditlog', params: [typed] }],
    content: [fieldForm('Key, event, address or text', 'Search', search, Object.assign(element('input'), { value: typed })), note, entries.node],
    draw({ result, message }) {
      note.textContent = message ? `Only the newest ${plural(result.length, 'entry', 'entries')} are listed. Search to find older ones.` : ''
      entries.show(result, typed ? 'No entry matches.' : 'Nothing has been recorded yet.')
    },
  }
}
