// The frame of the admin UI: the open view, confirmations, and the one way in which every action runs.
//
// Each request costs a signature. So an action's request also names the lists that the open view shows, and the relay
// returns them as they are afterwards.

/// <reference path="./page.d.ts" />
/* global $, ReadStamp, announceChange, asSentence, drawList, element, button, refreshNames, sendAdminRequest, showStatus */

/** @typedef {{ result: any, message?: string, error?: string }} Reply */

/**
 * @typedef {object} View
 * @property {{ method: string, params?: string[] }[]} lists What it reads.
 * @property {HTMLElement[]} content Built once, so that a redraw keeps what was typed and chosen.
 * @property {(...replies: Reply[]) => unknown} draw Gets a reply for each list.
 */

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {string} text
 * @property {Node} subject
 * @property {boolean} [takesReason] The reason becomes the action's last parameter.
 */

/**
 * @typedef {object} Action
 * @property {string} method
 * @property {(string | number)[]} params
 * @property {Question} [question]
 * @property {(reply: Reply) => Notice | Promise<Notice>} [report] By default, the relay's message is shown.
 */

/** @typedef {string | Node | void} Notice */

const WAITING = 'Waiting for your signer and the relay…'
const ROWS_AT_ONCE = 50
/** The relay may serve a banned event until it has removed it. The page hides it for this long. */
const BAN_HIDDEN_MS = 60_000

/** The relay words its messages for the command line too. @type {[RegExp, string][]} */
const REWORDINGS = [
  [/^\w+: parameter \d must be/, 'enter'],
  [/, as in `[^`]*`|; [^;]*`[^;]*| \(a dry run says why\)/g, ''],
  [/^the authorisation's created_at.*/, 'the signature took more than a minute, so nothing was done. Try again'],
  [/^the authorisation's u tag[^:]*/, "administration works only at one of the relay's own URLs"],
  [/\bbanpubkey\b/g, '“Ban author”'],
  [/\ballowpubkey\b/g, 'an entry in “Allowed authors”'],
  [/\blistblockedips\b/g, '“Blocked addresses”'],
  [/\blistinvitations\b/g, '“Invitations”'],
  [/\blisttopclients\b/g, '“Usage”'],
]

/** @type {View | undefined} */
let openView
let viewCount = 0
let actionCount = 0
let runningTasks = 0
/** By key or event id, when this page banned it. @type {Map<string | number, number>} */
const recentBans = new Map()

const viewStamp = new ReadStamp($('view-stamp') ?? element('div'), () => attempt(refreshView))

/**
 * @param {string} message From the relay's admin API.
 * @returns {string}
 */
export const reworded = message => asSentence(REWORDINGS.reduce((text, [pattern, words]) => text.replace(pattern, words), message))

/** @param {NostrEvent} event */
export const isJustBanned = ({ id, pubkey }) => [id, pubkey].some(name => Date.now() - (recentBans.get(name) ?? 0) < BAN_HIDDEN_MS)

/** The public figures are live, and must not contradict the upstreams or problems that an administrator sees. */
export function onMirrorChange() {
  if (!openView) return
  const showsMirrors = openView.lists.some(({ method }) => method === 'listupstreams') || !$('problems').hidden
  if (showsMirrors) viewStamp.markOld('The state of a mirror has changed.')
}

/**
 * Runs a task, and shows its error or the notice that it returns.
 * @param {() => Promise<Notice>} task
 */
export async function attempt(task) {
  const line = $('admin-status')
  showStatus(line, WAITING)
  runningTasks += 1
  const outcome = await task().catch(error => error)
  runningTasks -= 1
  if (outcome) showStatus(line, outcome)
  else if (runningTasks === 0 && line.textContent === WAITING) showStatus(line, '')
}

// Views

/**
 * @param {View} view
 * @param {Reply[] | undefined} replies
 */
async function drawView(view, replies) {
  if (!replies) throw new Error('The relay has been replaced by another version. Reload the page.')
  const error = replies.find(reply => reply.error)?.error
  if (error) throw new Error(reworded(error))
  await view.draw(...replies)
  view.content.forEach(refreshNames)
}

/**
 * Reads a view, and then shows it under the tab `name`.
 * @param {string} name
 * @param {View} view
 */
export async function showView(name, view) {
  const number = ++viewCount
  await drawView(view, (await sendAdminRequest({ method: 'supportedmethods', lists: view.lists })).lists)
  // Another view was chosen meanwhile.
  if (number !== viewCount) return
  openView = view
  const hadFocus = $('view').contains(document.activeElement)
  for (const tab of $('views').children) tab.ariaPressed = String(tab.textContent === name)
  $('view').replaceChildren(...view.content)
  viewStamp.markRead()
  if (hadFocus) /** @type {HTMLElement} */ ($('view').querySelector('select, input') ?? $('view')).focus({ preventScroll: true })
}

/**
 * Sends a request, and redraws the open view from the response.
 * @param {{ method: string, params?: Action['params'] }} request
 * @param {(reply: Reply) => void} [onReply] Runs before the redraw, which may take a while.
 * @returns {Promise<Reply>}
 */
async function sendAndRedraw(request, onReply) {
  const view = openView
  const reply = await sendAdminRequest({ ...request, lists: view?.lists })
  onReply?.(reply)
  try {
    if (view !== openView) await refreshView()
    else if (view) await drawView(view, reply.lists).then(() => viewStamp.markRead())
  } catch (error) {
    viewStamp.markOld(`This view is out of date. ${/** @type {Error} */ (error).message}`)
  }
  return reply
}

async function refreshView() {
  await sendAndRedraw({ method: 'supportedmethods' })
}

// Actions

/**
 * Asks the action's question, sends it, brings the whole page up to date, and reports the outcome.
 * @param {() => Action | Promise<Action>} prepare May ask the relay what the question should say.
 * @returns {Promise<void>}
 */
export function perform(prepare) {
  const number = ++actionCount
  return attempt(async () => {
    const { method, params, question, report } = await prepare()
    if (question) {
      // A late question could get the answer that was meant for a newer one.
      if (number !== actionCount) throw new Error(`“${question.title}” was cancelled, because you chose another action.`)
      const reason = await askConfirmation(question)
      if (reason === undefined) return
      if (question.takesReason) params.push(reason)
    }
    const reply = await sendAndRedraw({ method, params }, ({ error }) => {
      recentBans.delete(params[0])
      if (!error && ['banpubkey', 'banevent'].includes(method)) recentBans.set(params[0], Date.now())
      announceChange()
    }).catch(error => {
      if (!error.isUnanswered) throw error
      viewStamp.markOld('This view may be out of date.')
      throw new Error('The relay did not answer, and may or may not have made the change. Check your connection, and press Refresh.')
    })
    if (reply.error) throw new Error(reworded(reply.error))
    return report ? report(reply) : reworded(reply.message ?? 'done')
  })
}

/**
 * @param {string} text
 * @param {() => Action | Promise<Action>} prepare
 * @param {string} [className]
 * @returns {HTMLButtonElement}
 */
export function actionButton(text, prepare, className) {
  // After the first click of a double click, another row's button may be under the pointer.
  return button(text, event => event.detail > 1 || perform(prepare), className)
}

/**
 * Each question gets a dialog of its own, so that none can change its meaning.
 * @param {Question} question
 * @returns {Promise<string | undefined>} The reason that was entered, or nothing if the user cancelled.
 */
function askConfirmation({ title, text, subject, takesReason }) {
  const reason = Object.assign(element('input'), { autocomplete: 'off', value: '' })
  const form = element('form',
    Object.assign(element('h3', title), { id: 'confirm-title' }),
    Object.assign(element('div', subject), { id: 'confirm-target' }),
    Object.assign(element('p', text), { id: 'confirm-text' }),
    takesReason && element('label.field', 'Reason (optional)', reason),
    element('div.row',
      Object.assign(element('button.danger', 'Confirm'), { value: 'yes' }),
      Object.assign(element('button', 'Cancel'), { autofocus: true }),
    ),
  )
  form.setAttribute('method', 'dialog')
  const dialog = Object.assign(document.createElement('dialog'), { id: 'confirm' })
  dialog.setAttribute('aria-labelledby', 'confirm-title')
  dialog.setAttribute('aria-describedby', 'confirm-target confirm-text')
  dialog.append(form)
  $('main').append(dialog)
  dialog.showModal()
  return new Promise(resolve => {
    dialog.onclose = () => {
      dialog.remove()
      resolve(dialog.returnValue === 'yes' ? reason.value : undefined)
    }
  })
}

/**
 * A list that shows more of its entries on request, and keeps showing as many when it is redrawn.
 * @template Entry
 * @param {(entry: Entry) => HTMLElement} buildRow
 * @returns {{ node: HTMLElement, show: (entries: Entry[], emptyText: string) => void }}
 */
export function entryList(buildRow) {
  const list = element('ul.list')
  const more = element('div.row')
  let shownMax = ROWS_AT_ONCE
  /** @type {(entries: Entry[], emptyText: string) => void} */
  const show = (entries, emptyText) => {
    if (entries.length) drawList(list, entries.slice(0, shownMax), JSON.stringify, buildRow)
    else drawList(list, [emptyText], String, text => element('li.muted', text))
    more.hidden = entries.length <= shownMax
    showMore.onclick = () => {
      shownMax += ROWS_AT_ONCE
      show(entries, emptyText)
    }
  }
  const showMore = more.appendChild(button('Show more', () => {}))
  return { node: element('div', list, more), show }
}

$('notice-close').onclick = () => showStatus($('admin-status'), '')
