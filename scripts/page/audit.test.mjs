// The audit log in the admin UI, and bans by naddr. Start it with run.sh.

import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { naddrEncode } from 'nostr-tools/nip19'
import { browser, checkScreens, newUser, startRelay, visit } from './support.mjs'

const [admin, author, spammer] = [newUser(), newUser(), newUser()]

after(() => browser.close())

test('the audit log shows who banned an article and an author, and can be searched', async t => {
  const relay = await startRelay(t, `admin.pubkeys = ["${admin.npub}"]`)
  await relay.publish(author.event(30023, 'A copied chapter', ['d', 'chapter-1']), spammer.event(1, 'Buy'), spammer.event(1, 'Sell'))
  await relay.admin('banpubkey', spammer.npub, '<img src=x> spam\u202e')
  await relay.admin('blockip', '203.0.113.7', '203.0.113.8', 'flood')
  const naddr = naddrEncode({ kind: 30023, pubkey: author.pubkey, identifier: 'chapter-1' })
  await visit(relay, { signer: admin }, async ({ page, click, see, gone }) => {
    await click('Log in')
    await click('Lists')
    await page.getByRole('combobox').selectOption('Banned events')
    await page.getByLabel('Event id or naddr').fill(naddr)
    await click('Add')
    await see('A copied chapter', '#confirm')
    await page.getByLabel('Reason').fill('notice 17')
    await click('Confirm')
    await see(':chapter-1', '#view')

    await click('Audit log')
    await see('Banned event', '#view li')
    const rows = await page.locator('#view li').allTextContents()
    assert.equal(rows.length, 4)
    assert.match(rows[0], new RegExp(`:chapter-1Reason: notice 17By ${admin.npub.slice(0, 12)}.*1 event removed`))
    assert.match(rows[3], /^Banned author .*Reason: <img src=x> spamBy the operator.*2 events removed/)
    await checkScreens(page, 'audit', '#admin')
    await page.getByLabel('Key, event, address or text').fill(spammer.npub)
    await click('Search')
    await gone('notice 17', '#view')
    await see('Banned author', '#view')
  })
})
