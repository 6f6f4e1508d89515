// The relay's page in headless Chromium. Start it with run.sh.

import assert from 'node:assert/strict'
import { once } from 'node:events'
import { after, test } from 'node:test'
import { WebSocketServer } from 'ws'
import { browser, checkAccessible, newUser, pressWithKeyboard, startRelay, visit } from './support.mjs'

const [admin, alice, spammer] = [newUser(), newUser(), newUser()]
const ADMIN = `admin.pubkeys = ["${admin.npub}"]\n`
const profile = alice.event(0, JSON.stringify({ name: 'Alice', about: 'Grows tomatoes.' }))
const note = alice.event(1, 'The seeds have arrived: https://seeds.example/list.')
const spam = spammer.event(1, `Free coins for nostr:${alice.npub}`)
const reportOf = (event, reason = 'spam') => alice.event(1984, reason, ['e', event.id, reason], ['p', event.pubkey])

after(() => browser.close())

async function query(page, filter) {
  await page.getByLabel('Filter').fill(filter)
  await page.keyboard.press('Enter')
}

test('without JavaScript, address, rules and figures are shown, and no control', async t => {
  const relay = await startRelay(t, `${ADMIN}relay.contact = "mailto:ops@relay.example"`)
  await visit(relay, { javaScriptEnabled: false }, async ({ page, see }) => {
    for (const text of [relay.url, 'Who may write', 'No time limit.', 'Connections', 'running for']) await see(text)
    assert.equal(await page.getByRole('link', { name: 'ops@' }).getAttribute('href'), 'mailto:ops@relay.example')
    assert.equal(await page.locator('button:visible, input:visible').count(), 0)
  })
})

test('console shows profiles, notes and errors; results and figures follow live, also through a reload', async t => {
  const relay = await startRelay(t)
  await relay.publish(profile, note, spam)
  await visit(relay, {}, async ({ page, click, see }) => {
    await page.getByRole('searchbox').fill('ali')
    await click('Find people')
    await see('Grows tomatoes.')
    await page.getByRole('searchbox').fill('"SEEDS have"')
    await page.keyboard.press('Enter')
    await see('The seeds have arrived', '#results')
    await see('1 event.')
    await click('Profiles')
    await see('Grows tomatoes.')
    await click('Notes')
    await see('Free coins for @Alice', '#results')
    await query(page, '{"kinds":')
    await see('This is not a filter')
    await query(page, '{"kinds": "one"}')
    await see('a kind is a number')
    await query(page, '{"until": 1600000000000}')
    await see('these are milliseconds')
    await query(page, `{"authors": ["nsec1${'q'.repeat(58)}"]}`)
    await see('That is a secret key, and it was not sent.')
    await query(page, `{"kinds": [1], "authors": ["https://njump.me/${alice.npub}"], "since": "2020-01-01"}`)
    await see('1 event.')
    assert.equal(await page.locator('#results a').getAttribute('href'), 'https://seeds.example/list')
    assert.equal(await page.locator('#results .person').getAttribute('title'), alice.npub)
    await page.getByLabel('Follow live').check()
    await see('New ones appear')
    await relay.reload('[[mirror]]\nurl = "ws://127.0.0.1:1"')
    await relay.publish(alice.event(1, 'A live note'))
    await see('A live note', '#results > :first-child')
    await see('peak 2', 'figure:has-text("Connections")')
    await see(/\d ms/, 'figure:has-text("delivery")')
    await see('Mirror from 127.0.0.1:1: connecting')
    await relay.stop()
    await see('The connection to the relay was lost')
    await see('These figures are out of date')
  })
})

test('a recipient logs in to read a private event, and is no administrator', async t => {
  const relay = await startRelay(t, ADMIN)
  await relay.publish(spammer.event(1059, 'secret', ['p', alice.pubkey]))
  await visit(relay, { signer: alice }, async ({ page, click, see }) => {
    await query(page, '{"kinds": [1059]}')
    await click('Log in to read')
    await see('Gift wrap', '#results')
    await click('Log in')
    await see('not an administrator')
    await page.evaluate('delete window.nostr')
    await click('Log in')
    await see('No signing extension')
  })
})

test('with the keyboard alone, the address is copied and a reported author is banned', async t => {
  const relay = await startRelay(t, ADMIN)
  await relay.publish(spam, reportOf(spam))
  await visit(relay, { signer: admin, permissions: ['clipboard-read', 'clipboard-write'] }, async ({ page, see }) => {
    const press = (text, key) => pressWithKeyboard(page, text, key)
    await press('Copy')
    await see('Copied')
    assert.equal(await page.evaluate('navigator.clipboard.readText()'), relay.url)
    await press('Log in')
    await press('Ban author')
    await see(spammer.npub.slice(0, 12), 'dialog')
    await checkAccessible(page)
    await page.keyboard.press('Escape')
    await page.locator('#admin-status:empty').waitFor({ state: 'attached' })
    await relay.publish(spammer.event(1, 'not banned yet'))
    await press('Ban author')
    await press('Confirm', 'Shift+Tab')
    await see('The key is banned', '#admin-status')
    assert.equal(await page.evaluate('document.activeElement.textContent'), 'No events are awaiting a decision.')
    await assert.rejects(relay.publish(spam), /blocked:/)
  })
})

test('only an administrator sees the problems of the relay', async t => {
  const relay = await startRelay(t, `${ADMIN}store.map_bytes = '6 MiB'\nstore.head_bytes_max = '1 MiB'\nstore.events_bytes_max = '5 MiB'`)
  await visit(relay, { signer: admin }, async ({ page, click, see }) => {
    assert.equal(await page.locator('#problems li').count(), 0)
    await click('Log in')
    await see('will reject events before', '#problems li')
    await see('store.map_bytes', '#problems code')
    await checkAccessible(page)
  })
})

test('an administrator deletes the events from an address', async t => {
  const relay = await startRelay(t, ADMIN)
  await relay.publish(note, spam)
  await visit(relay, { signer: admin }, async ({ click, see }) => {
    await click('Log in')
    await click('Usage')
    await click('Delete events')
    await click('Confirm')
    await see('2 events removed')
  })
})

test('an administrator decides on reports, sees usage, and edits lists and names', async t => {
  const relay = await startRelay(t, ADMIN)
  await relay.publish(profile, note, spam, reportOf(note))
  await visit(relay, { signer: admin }, async ({ page, click, see }) => {
    await click('Log in')
    await click('Keep event')
    await see('No events are awaiting')
    await click('Usage')
    await see('3 events', '#view li:has-text("Alice")')
    await see('2 connections · 4 events', '#view li:has-text("127.0.0.1")')
    await click('Lists')
    for (const [list, label, entry, undo, refused] of [
      ['Banned events', 'Event id or naddr', spam.id, 'Unban', spam],
      ['Banned authors', 'Public key', spammer.npub, 'Unban', spammer.event(1, 'more')],
      ['Blocked addresses', 'Address or range', '192.0.2.0/24', 'Unblock'],
      ['Disallowed kinds', 'Kind', '0', 'Remove', profile],
    ]) {
      await page.getByRole('combobox').selectOption(list)
      await page.getByLabel(label, { exact: true }).fill(entry)
      await click('Add')
      await click('Confirm')
      await see(entry.slice(0, 12), '#view li')
      if (refused) await assert.rejects(relay.publish(refused), /blocked:/)
      await click(undo)
      await see('This list is empty')
      if (refused) await relay.publish(refused)
    }
    await checkAccessible(page)
    await click('Names')
    await page.getByLabel('Name', { exact: true }).fill('Gärtner')
    await click('Save')
    await see('Saved.')
    await see('Gärtner', 'h1')
    await checkAccessible(page)
  })
})

test('members are shown with the reason, also if reading needs a login', async t => {
  const relay = await startRelay(t)
  await relay.publish(profile, alice.event(3, '', ['p', admin.pubkey]))
  await relay.reload(`${ADMIN}auth.required = true\npolicy = { authors_only = true, follows_of = ["${alice.npub}"] }`)
  await visit(relay, { signer: admin }, async ({ page, click, see }) => {
    await see('Members, after logging in.')
    await click('Log in')
    await see('No events are awaiting')
    await click('Members')
    await see('followed by Alice')
    await page.getByLabel('Public key').fill(spammer.npub)
    await click('Look up')
    await see('This key is not a member.')
  })
})

test('an administrator sees and filters the outcome of each upstream; a visitor sees only their number', async t => {
  const refusing = new WebSocketServer({ host: '127.0.0.1', port: 0 })
  t.after(() => refusing.close())
  refusing.on('connection', socket => socket.on('error', () => {}).on('message', message => {
    const [type, id] = JSON.parse(message)
    const answer = { REQ: 'CLOSED', 'NEG-OPEN': 'NEG-ERR' }[type]
    if (answer) socket.send(JSON.stringify([answer, id, 'restricted: <img class=evil src=x>']))
  }))
  await once(refusing, 'listening')
  const refusingUrl = `ws://127.0.0.1:${refusing.address().port}`
  const upstream = await startRelay(t)
  await upstream.publish(note)
  // More than one page of the list.
  const paths = Array.from({ length: 60 }, (_, at) => `${upstream.url}/secret${at}`)
  const tables = `[[mirror]]\nname = "plain"\nurl = "${refusingUrl}"\n[[mirror]]\nurls = ${JSON.stringify([upstream.url, ...paths])}`
  const relay = await startRelay(t, ADMIN + tables)
  await visit(relay, { signer: admin, bypassCSP: true }, async ({ page, click, see }) => {
    await see('Mirror from 61 relays: ')
    for (const query of ['', '?activity']) {
      const shown = await (await fetch(`${relay.http}/${query}`)).text()
      for (const url of [upstream.url, refusingUrl]) assert.ok(!shown.includes(url.slice('ws://'.length)), url)
    }
    await click('Log in')
    await see('No events are awaiting')
    const entries = page.locator('#view li.entry')
    // The view shows the outcomes at the time of its request.
    for (let tries = 0; !(await entries.filter({ hasText: '<img class=evil' }).count()); tries++) {
      assert.ok(tries < 200, 'the refusal is not shown')
      await click(tries ? 'Refresh' : 'Upstreams', '#administration')
      await page.locator('#admin-status:empty').waitFor({ state: 'attached' })
      await page.waitForTimeout(100)
    }
    assert.equal(await entries.count(), 50)
    await click('Show more')
    assert.equal(await entries.count(), 62)
    assert.equal(await page.locator('.evil').count(), 0)
    assert.doesNotMatch(await page.locator('#view').textContent(), /secret/)
    await page.getByLabel('URL, mirror or reason').fill('PLAIN')
    assert.equal(await entries.count(), 1)
    await page.getByLabel('Outcome').selectOption('refused')
    await see(refusingUrl, '#view li')
    await page.setViewportSize({ width: 320, height: 800 })
    await checkAccessible(page)
    await page.getByLabel('Outcome').selectOption('live')
    await see('No upstream matches.')
  })
})

test('hostile events and names stay text, also without the security policy', async t => {
  const evil = `"'><img class=evil src=//evil.example></script></title><a class=evil> javascript:alert(1) https://a.example/"onclick="x`
  const relay = await startRelay(t, `${ADMIN}relay.name = '''${evil}'''\nrelay.description = '''${evil}'''`)
  const events = [
    spammer.event(0, JSON.stringify({ name: evil, about: evil, website: 'javascript:alert(1)', picture: 'https://evil.example/' })),
    ...['null', '{', '{"name": {"toString": 1}, "about": [1]}'].map(content => newUser().event(0, content)),
    ...[1, 7, 9999].map(kind => spammer.event(kind, evil, ['alt', evil])),
    spammer.event(1, evil, ['content-warning', evil]),
    spammer.event(1, `nostr:npub1${'b'.repeat(58)} ${'W'.repeat(5000)}`),
    spammer.event(30023, evil, ['d', evil], ['title', evil], ['summary']),
    ...[['p', evil], ['p'], ['e', evil], ['p', spammer.pubkey, evil]].map(tag => spammer.event(1984, evil, tag)),
  ]
  await relay.publish(...events, reportOf(events[0], evil))
  await visit(relay, { signer: admin, bypassCSP: true }, async ({ page, click, see }) => {
    await click('Log in')
    await see('<img class=evil', '#view .person')
    await click('All')
    await see(`${events.length + 1} events.`)
    await page.locator('details').evaluateAll(all => all.forEach(details => (details.open = true)))
    await see('<img class=evil', '#view pre')
    assert.equal(await page.title(), evil)
    assert.equal(await page.locator('.evil, main img, [onclick], a:not([href^="https://"])').count(), 0)
  })
  await visit(relay, {}, async ({ page, faults }) => {
    await assert.rejects(page.evaluate('document.body.innerHTML = "<b>"'), /TrustedHTML/)
    // A script that got past the escaping of the relay.
    await page.route(relay.http, async route => {
      const response = await route.fetch()
      await route.fulfill({ response, body: `${await response.text()}<script>document.title = 'ran'</script>` })
    })
    await page.reload()
    assert.equal(await page.title(), evil)
    assert.match(faults.splice(0).join(), /script-src/)
  })
})

test('light and dark, on phone and desktop, pass the accessibility checks', async t => {
  const relay = await startRelay(t, `${ADMIN}[[mirror]]\nurl = "ws://127.0.0.1:1"`)
  await relay.publish(profile, note, spam, reportOf(spam), spammer.event(1, 'W'.repeat(100)))
  await visit(relay, { signer: admin }, async ({ page, click, see }) => {
    await click('Log in')
    await see('Free coins', '#view')
    await click('Notes')
    await see('Alice', '#results')
    for (const [screen, width] of Object.entries({ phone: 320, desktop: 1280 })) {
      for (const colorScheme of ['light', 'dark']) {
        await page.setViewportSize({ width, height: 800 })
        await page.emulateMedia({ colorScheme })
        await checkAccessible(page)
        const path = `${process.env.SCREENSHOTS}/${screen}-${colorScheme}.png`
        if (process.env.SCREENSHOTS) await page.screenshot({ path, fullPage: true, caret: 'initial' })
      }
    }
  })
})
