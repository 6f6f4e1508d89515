// The page shows what is true now, or says when it was read. Start it with run.sh.

import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { PNG } from 'pngjs'
import { browser, checkScreens, extensionOf, newUser, pressWithKeyboard, privateRelay, startRelay, visit } from './support.mjs'

const [admin, alice, spammer] = [newUser(), newUser(), newUser()]
const ADMIN = `admin.pubkeys = ["${admin.npub}"]\n`
const now = () => Math.floor(Date.now() / 1000)
const profileOf = (user, name, age) => user.sign({ kind: 0, content: JSON.stringify({ name }), tags: [], created_at: now() - age })

after(() => browser.close())

async function search({ page, click }, words, button = 'Find text') {
  await page.getByRole('searchbox').fill(words)
  await click(button)
}

async function assertInView(page, selector) {
  const { y, height } = await page.locator(selector).boundingBox()
  assert.ok(y >= 0 && y + height <= page.viewportSize().height, `${selector} is out of view`)
}

test('a ban takes the author off the console, the reports and the notes, with one signature', async t => {
  const relay = await startRelay(t, ADMIN)
  const spam = [1, 2, 3, 4].map(number => spammer.event(1, `Free coins, offer ${number}`))
  const reports = spam.map(({ id, pubkey }) => alice.event(1984, '', ['e', id, 'spam'], ['p', pubkey, 'spam']))
  await relay.publish(profileOf(alice, 'Alice', 0), alice.event(1, 'I collect old coins.'), ...spam, ...reports)
  const signer = extensionOf(admin)
  await visit(relay, { signer }, async tab => {
    const { page, click, see, gone } = tab
    await click('Log in')
    await see('Reported events (4)')
    await see('Free coins', '#notes')
    // The notes must follow an action even while they are not kept current.
    await page.getByLabel('Keep updating').uncheck()
    await search(tab, 'coins')
    await see('Found 5 events.')
    await click('Ban event', '#results li:has-text("offer 1")')
    for (const text of [spammer.npub.slice(0, 12), 'offer 1']) await see(text, '#confirm')
    await checkScreens(page, 'ban-event', '#console')
    await click('Confirm')
    await see('Reported events (3)')
    await gone('offer 1')

    const signatures = signer.drafts.length
    await click('Ban author', '#results li:has-text("offer 2")')
    await click('Confirm')
    await see('The key is banned', '#admin-status')
    await assertInView(page, '#admin-status')
    await gone('Free coins')
    for (const text of ['Found 1 event.', 'Reported events (0)', 'Reported people (0)']) await see(text)
    await see('old coins', '#results')
    assert.equal(signer.drafts.length, signatures + 1)
    await checkScreens(page, 'banned', '#console')
  })
})

test('deleting the events from an address updates the usage and the console', async t => {
  const relay = await startRelay(t, ADMIN)
  await relay.publish(spammer.event(1, 'Free coins'))
  await visit(relay, { signer: admin }, async ({ page, click, see, gone }) => {
    await click('Log in')
    await click('Usage')
    await click('Show events')
    await see('Free coins', '#results')
    await page.getByLabel('Deleting events covers').selectOption('hour')
    await click('Delete events')
    await click('Confirm')
    await see(/^1 event removed/, '#admin-status')
    for (const text of ['No events are stored.', 'Found 0 events.']) await see(text)
    await gone('Free coins')
    assert.equal(await page.getByLabel('Deleting events covers').inputValue(), '1h')
    await checkScreens(page, 'usage', '#admin')
  })
})

test('upstreams say when they were read, are marked as old, and follow on Refresh without polling the signer', async t => {
  const upstream = await startRelay(t)
  const relay = await startRelay(t, `${ADMIN}[[mirror]]\nname = "origin"\nurl = "${upstream.url}"`)
  const signer = extensionOf(admin)
  await visit(relay, { signer, prepare: page => page.clock.install() }, async ({ page, click, see }) => {
    const shownState = () => page.locator('#view li > strong').textContent()
    const refresh = async () => {
      await click('Refresh', '#administration')
      await page.locator('#admin-status:empty').waitFor({ state: 'attached' })
    }
    await see('origin: live', '#mirrors')
    await click('Log in')
    await click('Upstreams')
    await page.getByLabel('URL, mirror or reason').fill('origin')
    await see(/Read at \d/, '#view-stamp')
    assert.equal(await shownState(), 'live')

    const signatures = signer.drafts.length
    await upstream.stop()
    await see('The state of a mirror has changed.', '#view-stamp')
    await page.clock.setSystemTime(Date.now() + 180_000)
    await page.clock.fastForward(10_000)
    await see(/\d minutes ago/, '#view-stamp')
    assert.equal(signer.drafts.length, signatures)
    await checkScreens(page, 'upstreams-old', '#admin')
    await refresh()
    assert.notEqual(await shownState(), 'live')

    await startRelay(t, '', upstream.port)
    await page.locator('#mirrors').getByText('origin: live').waitFor({ timeout: 120_000 })
    await see('The state of a mirror has changed.', '#view-stamp')
    await refresh()
    assert.equal(await shownState(), 'live')
    assert.doesNotMatch(await page.locator('#administration').innerText(), /down for|has changed|minutes ago/)
    assert.equal(await page.getByLabel('URL, mirror or reason').inputValue(), 'origin')
  })
})

test('a revoked invitation shows the uses that it had by then', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  await visit(relay, { signer: admin }, async ({ page, click, see }) => {
    await click('Log in')
    await page.getByLabel('Lets in').selectOption('5 people')
    await click('Make an invitation')
    await see('0 of 5 used')
    const { link } = JSON.parse(await relay.admin('listinvitations'))
    await visit(relay, { url: link, signer: alice }, guest => guest.click('Join').then(() => guest.see('Welcome!')))
    await click('Revoke')
    await click('Confirm')
    await see('Removed 1 member and 1 invitation.')
    await see('1 of 5 used', '#view li:has-text("Revoked")')
    assert.equal(await page.locator('.invitation').count(), 0)
    await checkScreens(page, 'revoked', '#admin')
  })
})

test('a new name replaces the old one in results, mentions and notes', async t => {
  const relay = await startRelay(t)
  await relay.publish(profileOf(alice, 'Alice', 9), alice.event(1, `I am nostr:${alice.npub}`))
  await visit(relay, {}, async tab => {
    await tab.see('@Alice', '#notes')
    await relay.publish(profileOf(alice, 'Beatrice', 6))
    await search(tab, 'beatrice', 'Find people')
    await tab.see('Beatrice', '#results')
    await tab.gone('Alice')

    await tab.click('Notes')
    await tab.see('@Beatrice', '#results')
    await relay.publish(profileOf(alice, '', 3))
    await tab.click('Refresh', '#results-stamp')
    await tab.gone('Beatrice')
    await tab.see(`@${alice.npub.slice(0, 12)}`, '#results')
  })
})

test('a new name, description, icon and rule appear at once', async t => {
  const relay = await startRelay(t, ADMIN)
  const picture = new PNG({ width: 3, height: 3 })
  picture.data.fill(180)
  const icon = `data:image/png;base64,${PNG.sync.write(picture).toString('base64')}`
  await visit(relay, { signer: admin }, async ({ page, click, see, gone }) => {
    const save = async (label, text) => {
      await page.getByLabel(label, { exact: true }).fill(text)
      await click('Save', `form:has(label:text("${label}"))`)
    }
    const iconAppears = () => page.locator('header img').evaluate(async image => {
      while (image.naturalWidth !== 3) await new Promise(resolve => image.addEventListener('load', resolve))
    })
    await click('Log in')
    await click('Names')
    await page.getByLabel('Description').fill('Not saved yet')
    await save('Name', 'The Orchard')
    await see('The Orchard', 'h1')
    assert.equal(await page.title(), 'The Orchard')
    await click('Save', 'form:has(textarea)')
    await see('Not saved yet', 'header')
    await save('URL of the icon', 'data:image/png;base64,AAAA')
    await see('this browser cannot load it')
    await save('URL of the icon', `${relay.http}/icon.png`)
    await see('only after a reload')
    await checkScreens(page, 'names', '#admin')
    await save('URL of the icon', icon)
    await iconAppears()

    await click('Lists')
    await page.getByRole('combobox').selectOption('Disallowed kinds')
    await page.getByLabel('Kind', { exact: true }).fill('7')
    await click('Add')
    await click('Confirm')
    await see('Refused: kind 7.', '.about')
    await click('Remove')
    await gone('Refused: kind 7.')
    await page.reload()
    await iconAppears()
  })
})

test('while the relay is frozen, each part says so, and recovers afterwards', async t => {
  const relay = await startRelay(t, ADMIN)
  await relay.publish(alice.event(1, 'Before the frost'))
  await visit(relay, { signer: admin }, async moderator => {
    await moderator.click('Log in')
    await moderator.click('Lists')
    await moderator.click('Notes')
    await moderator.click('Ban event', '#results')
    await visit(relay, {}, async follower => {
      await follower.page.getByLabel('Follow live').check()
      await follower.see('New ones appear')
      relay.freeze()
      await moderator.click('Confirm')
      await moderator.click('Run')
      await moderator.see('The relay is not responding', '#query-status')
      await moderator.see('may or may not have made the change', '#admin-status')
      await moderator.see('may be out of date', '#view-stamp')
      await follower.see('The relay is not responding', '#query-status')
      await follower.see('These figures are out of date', '#activity-stamp')
      await follower.see(/cannot be loaded at the moment. Read at \d/, '#notes-stamp')
      await checkScreens(follower.page, 'frozen', '#activity')
      relay.thaw()
      await relay.publish(alice.event(1, 'After the thaw'))
      await follower.click('Refresh', '#results-stamp')
      for (const part of ['#results', '#notes']) await follower.see('After the thaw', part)
      await follower.gone('out of date')
    })
  })
})

test('paused figures and notes say when they were read, and can be refreshed with the keyboard', async t => {
  const relay = await startRelay(t)
  await visit(relay, {}, async ({ page, see }) => {
    await see('No notes yet')
    await page.getByLabel('Keep updating').press('Space')
    for (const stamp of ['#activity-stamp', '#notes-stamp']) await see(/Read at \d/, stamp)
    await checkScreens(page, 'paused', '#activity')
    await relay.publish(alice.event(1, 'Written meanwhile'))
    await pressWithKeyboard(page, 'Refresh')
    await page.keyboard.press('Tab')
    await pressWithKeyboard(page, 'Refresh')
    await see('Written meanwhile', '#notes')
    await page.getByLabel('Keep updating').press('Space')
    await page.locator('.stamp:visible').first().waitFor({ state: 'hidden' })
  })
})

test("with a visitor's clock that is slow or fast, new notes appear and signatures are accepted", async t => {
  for (const minutes of [-5, 180]) {
    const relay = await startRelay(t, ADMIN)
    const prepare = page => page.clock.install({ time: Date.now() + minutes * 60_000 })
    await relay.publish(alice.sign({ kind: 1, content: 'From the future', tags: [], created_at: now() + 600 }))
    await visit(relay, { signer: admin, prepare }, async ({ page, click, see }) => {
      await relay.publish(alice.event(1, 'Just written'))
      await see('Just written', '#notes')
      assert.equal(await page.getByText('From the future').count(), 0)
      await click('Log in')
      await see('No events are awaiting')
    })
  }
})
