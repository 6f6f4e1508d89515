// The number of events and the newest notes on the relay's page, in headless Chromium. Start it with run.sh.

import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { after, test } from 'node:test'
import { browser, checkAccessible, newUser, startRelay, visit } from './support.mjs'

const author = newUser()
const stranger = newUser()
const now = () => Math.floor(Date.now() / 1000)
/** A note that is dated `age` seconds ago. */
const noteAt = (age, content, ...tags) => author.sign({ kind: 1, content, tags, created_at: now() - age })
const shownTexts = page => page.locator('#notes .content').allTextContents()

/** A signing extension that makes the visit fail if the page uses it. */
function unusedSigner(t) {
  const sign = t.mock.fn()
  t.after(() => assert.equal(sign.mock.callCount(), 0, 'the page asked for a signature'))
  return { sign }
}

after(() => browser.close())

test('without a click, the page shows the number of public events and the six newest notes', async t => {
  const relay = await startRelay(t)
  const notes = [8, 7, 6, 5, 4, 3, 2, 1].map(age => noteAt(age, `Note ${age}`))
  await relay.publish(author.event(0, '{"name": "Sample author"}'), ...notes, stranger.event(1059, 'secret', ['p', author.pubkey]))
  await visit(relay, { signer: unusedSigner(t) }, async ({ page, see }) => {
    await see('Sample author', '#notes')
    await see(author.npub.slice(0, 12), '#notes')
    assert.equal(await page.locator('#stored').textContent(), '9')
    assert.deepEqual(await shownTexts(page), ['Note 1', 'Note 2', 'Note 3', 'Note 4', 'Note 5', 'Note 6'])
    assert.ok(await page.locator('#no-notes').isHidden())
  })
})

test('an empty relay says what to do; notes then appear, and deleted ones leave', async t => {
  const relay = await startRelay(t)
  await visit(relay, {}, async ({ page, see }) => {
    await see('No notes yet')
    await see('zeolite-relay import')
    await checkAccessible(page)
    const note = noteAt(0, 'The first note')
    await relay.publish(note)
    await see('The first note', '#notes')
    await see(/^1$/, '.stored')
    assert.ok(await page.locator('#no-notes').isHidden())
    await relay.publish(author.event(5, '', ['e', note.id]))
    await see('No notes yet')
    assert.deepEqual(await shownTexts(page), [])
  })
})

test('where visitors may not read notes, the page says why and asks neither relay nor signer', async t => {
  for (const [config, reason, numbers] of [
    ['auth.required = true', 'You must log in to read this relay', 0],
    ['auth.private_kinds = [1]', 'Notes are private on this relay', 1],
    ['relay.show_notes = false', 'Stored events', 1],
    ['relay.show_activity = false', 'Who may read', 0],
  ]) {
    const relay = await startRelay(t, config)
    await visit(relay, { signer: unusedSigner(t) }, async ({ page, see }) => {
      await page.addInitScript('window.WebSocket = class { constructor() { throw new Error("a socket was opened") } }')
      await page.reload()
      await see(reason)
      assert.equal(await page.locator('#stored').count(), numbers, config)
      assert.equal(await page.locator('#notes, #no-notes, .error:not(:empty)').count(), 0, config)
    })
  }
})

test('an open page drops its notes when the relay begins to require a login', async t => {
  const relay = await startRelay(t)
  await relay.publish(noteAt(0, 'Public for a while'))
  await visit(relay, { signer: unusedSigner(t) }, async ({ page, see }) => {
    await see('Public for a while')
    await relay.reload('auth.required = true')
    await see('must log in', '#notes-status')
    assert.deepEqual(await shownTexts(page), [])
  })
})

test('notes that are dated in the future take no place at the top', async t => {
  const relay = await startRelay(t, 'limits.created_at_future_s_max = "any"')
  const future = [1, 2, 3, 4, 5, 6].map(days => noteAt(-days * 86_400, 'From the future'))
  await relay.publish(...future, noteAt(5, 'From the past'))
  await visit(relay, {}, async ({ page, see }) => {
    await see('From the past')
    await relay.publish(noteAt(-3600, 'From the future'), noteAt(0, 'From the present'))
    await see('From the present')
    assert.deepEqual(await shownTexts(page), ['From the present', 'From the past'])
  })
})

test('a note with a content warning is absent until it is opened, and then stays open', async t => {
  const relay = await startRelay(t)
  await relay.publish(noteAt(9, 'The ending', ['content-warning', 'spoiler']), noteAt(8, 'No reason', ['content-warning']))
  await visit(relay, {}, async ({ page, see }) => {
    await see('Content warning: spoiler')
    assert.deepEqual(await shownTexts(page), [])
    await page.getByText('Content warning: spoiler').click()
    await see('The ending')
    await relay.publish(noteAt(0, 'A later note'))
    await see('A later note')
    assert.deepEqual(await shownTexts(page), ['A later note', 'The ending'])
  })
})

test('long notes are cut between characters and before links, and control characters are dropped', async t => {
  const cases = [
    [`a${'🌱'.repeat(5000)}`, `a${'🌱'.repeat(279)}…`],
    ['line\n'.repeat(100), `${'line\n'.repeat(5)}line…`],
    [`${'W'.repeat(260)} https://a.example.org/path`, `${'W'.repeat(260)}…`],
    ['safe\u202e.exe\u0007\u001b[0m\u2067', 'safe.exe[0m'],
    ['\n\n\none\r\n\n\n\ntwo', 'one\n\ntwo'],
    ['مرحبا بالعالم', 'مرحبا بالعالم'],
  ]
  const relay = await startRelay(t)
  await relay.publish(...cases.map(([content], at) => noteAt(10 * at, content)))
  await visit(relay, { viewport: { width: 320, height: 800 } }, async ({ page, see }) => {
    await see('مرحبا')
    assert.deepEqual(await shownTexts(page), cases.map(([, shown]) => shown))
    assert.equal(await page.locator('#notes .content:dir(rtl)').textContent(), 'مرحبا بالعالم')
    await checkAccessible(page)
  })
})

test('hostile notes, names and warnings stay text and load nothing, also without the security policy', async t => {
  const evil = '<img class=evil src=//evil.example></script> javascript:alert(1) https://evil.example/picture.png'
  const relay = await startRelay(t)
  await relay.publish(
    stranger.event(0, JSON.stringify({ name: evil, picture: 'https://evil.example/' })),
    stranger.event(1, evil, ['imeta', 'url https://evil.example/picture.png'], ['e']),
    stranger.event(1, evil, ['content-warning', evil]),
  )
  await visit(relay, { bypassCSP: true }, async ({ page, see }) => {
    for (const place of ['.person', '.content', 'summary']) await see('<img class=evil', `#notes ${place}`)
    assert.equal(await page.locator('.evil, main img, a:not([href^="https://"])').count(), 0)
  })
})

test('the sample is shown and found, and is accessible in light and dark, on phone and desktop', async t => {
  const lines = readFileSync(`${import.meta.dirname}/../../corpus/sample.ndjson`, 'utf8').trim().split('\n')
  const relay = await startRelay(t)
  await relay.publish(...lines.map(line => JSON.parse(line)))
  await visit(relay, {}, async ({ page, click, see }) => {
    await see('Sample Bakery', '#notes')
    assert.equal(await page.locator('#stored').textContent(), String(lines.length))
    for (const width of [320, 1280]) {
      for (const colorScheme of ['light', 'dark']) {
        await page.setViewportSize({ width, height: 800 })
        await page.emulateMedia({ colorScheme })
        await checkAccessible(page)
      }
    }
    // The newest note suggests these words.
    for (const [word, found] of [['bread', 'breakfast tables'], ['tomato', 'windowsill'], ['Jupiter', 'binoculars']]) {
      await page.getByRole('searchbox').fill(word)
      await click('Find text')
      await see(found, '#results')
    }
  })
})
