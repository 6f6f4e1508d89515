// Reports, confirmations, messages and logging out in the admin UI. Start it with run.sh.

import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { after, test } from 'node:test'
import { nprofileEncode } from 'nostr-tools/nip19'
import { browser, checkScreens, extensionOf, newUser, pressWithKeyboard, privateRelay, startRelay, visit } from './support.mjs'

const [admin, alice, bob, carol] = [newUser(), newUser(), newUser(), newUser()]
const ADMIN = `admin.pubkeys = ["${admin.npub}"]\n`
const rowOf = user => `#view li:has(> div > [title="${user.npub}"])`
const idle = page => page.locator('#admin-status:empty').waitFor({ state: 'attached' })

after(() => browser.close())

async function addEntry({ page, click }, list, label, entry) {
  await page.getByRole('combobox').selectOption(list)
  await idle(page)
  await page.getByLabel(label, { exact: true }).fill(entry)
  await click('Add')
}

test('reports list the people whom the relay lists, and one can be dismissed with the keyboard', async t => {
  const relay = await startRelay(t, ADMIN)
  const older = (...tags) => alice.sign({ kind: 1984, content: 'Sells fake seeds', tags, created_at: Math.floor(Date.now() / 1000) - 60 })
  const missing = createHash('sha256').update('not stored').digest('hex')
  const newer = Array.from({ length: 600 }, (_, at) => alice.event(1984, String(at), ['e', missing, 'spam']))
  await relay.import([older(['e', missing], ['p', bob.pubkey, 'spam']), older(['p', carol.pubkey, 'impersonation\u202e']), ...newer])
  await visit(relay, { signer: admin }, async ({ page, click, see }) => {
    await click('Log in')
    await see('Reported people (2)')
    await see('Reported by 1 person: spam', rowOf(bob))
    await page.locator(rowOf(carol)).getByText('Read the reports').click()
    await see('Sells fake seeds', rowOf(carol))
    assert.doesNotMatch(await page.locator('#view').innerText(), /cut short|\u202e/)
    await checkScreens(page, 'reports', '#admin')

    await page.locator(rowOf(bob)).getByText('Show events').focus()
    await pressWithKeyboard(page, 'Dismiss', 'Shift+Tab')
    await see('Reported people (1)')
    await see('The report is dismissed', '#admin-status')
    assert.equal(await page.locator(`${rowOf(carol)}:focus details[open]`).count(), 1, 'the other row is untouched, and has the focus')
    assert.equal(JSON.parse(await relay.admin('listreportedpubkeys')).pubkey, carol.pubkey)
    await relay.publish(carol.event(1984, '', ['p', bob.pubkey, 'spam']))
    await click('Refresh', '#administration')
    await see('Reported people (2)')
  })
})

test('reports say that they are cut short', async t => {
  const relay = await startRelay(t, ADMIN)
  // Signing the 5,001 reports that make the relay say so would take too long.
  const prepare = page => page.route(`${relay.http}/`, async route => {
    if (route.request().method() !== 'POST') return route.fallback()
    const json = await (await route.fetch()).json()
    json.lists[1].message = 'the list is cut short'
    await route.fulfill({ json })
  })
  await visit(relay, { signer: admin, prepare }, async ({ click, see }) => {
    await click('Log in')
    await see('The list is cut short.', '#view')
  })
})

test("a slow signer's answer does not change an open confirmation", async t => {
  const relay = await startRelay(t, privateRelay(admin))
  for (const code of ['AAAAAAAAAAAA', 'BBBBBBBBBBBB']) await relay.admin('createclaim', code)
  const signer = extensionOf(admin)
  await visit(relay, { signer }, async ({ page, click, see }) => {
    await click('Log in')
    await see('AAAAAA')
    const approve = signer.hold()
    await click('Revoke', '#view li:has-text("AAAAAA")')
    await click('Delete', '#view li:has-text("BBBBBB")')
    await see('Delete this invitation?')
    approve()
    await page.locator('#admin-status:has-text("was cancelled")').waitFor({ state: 'attached' })
    assert.match(await page.locator('dialog[open]').innerText(), /^Delete this invitation\?\s+BBBBBB/)
    await click('Confirm')
    await see('Deleted', '#view li:has-text("BBBBBB")')
    await see('Open', '#view li:has-text("AAAAAA")')
  })
})

test('disallowing a kind and removing an allowed author or kind ask first, and kinds can leave both lists', async t => {
  const relay = await startRelay(t, `${ADMIN}policy.kinds = [1]`)
  await relay.admin('allowpubkey', alice.pubkey)
  await relay.admin('allowkind', '7')
  await visit(relay, { signer: admin }, async tab => {
    const { page, click, see } = tab
    await click('Log in')
    await click('Lists')
    for (const [list, method, question] of [
      ['Allowed authors', 'listallowedpubkeys', 'Remove this member?'],
      ['Allowed kinds', 'listallowedkinds', 'Remove this allowed kind?'],
    ]) {
      await page.getByRole('combobox').selectOption(list)
      await click('Remove')
      await see(question)
      await click('Cancel')
      await idle(page)
      assert.notEqual(await relay.admin(method), '')
      await click('Remove')
      await click('Confirm')
      await see('This list is empty')
      await click('Close')
    }
    assert.equal(await relay.admin('listdisallowedkinds'), '')

    await addEntry(tab, 'Disallowed kinds', 'Kind', '7')
    await see('Disallow this kind?')
    await checkScreens(page, 'disallow', '#admin')
    await click('Confirm')
    await click('Remove')
    await see('Kind 7 is off the list of disallowed kinds; policy.kinds does not include it', '#admin-status')
    assert.deepEqual([await relay.admin('listallowedkinds'), await relay.admin('listdisallowedkinds')], ['', ''])
  })
})

test('an invalid entry is rejected before a confirmation or signature, and messages name no methods', async t => {
  const relay = await startRelay(t, ADMIN)
  const note = alice.event(1, 'Look at my beans')
  await relay.publish(note)
  const signer = extensionOf(admin)
  await visit(relay, { signer }, async tab => {
    const { page, click, see } = tab
    const dismiss = async expected => {
      await see(expected, '#admin-status')
      assert.doesNotMatch(await page.locator('#admin-status').innerText(), /(ban|allow|block)(pubkey|event|kind|ip)|\blist[a-z]{5}|parameter|`/)
      await click('Close')
    }
    await click('Log in')
    await click('Lists')
    for (const [list, label, entry, expected] of [
      ['Banned authors', 'Public key', `${alice.npub.slice(0, -1)}b`, 'Enter a public key'],
      ['Banned authors', 'Public key', `nsec1${'q'.repeat(58)}`, 'That is a secret key'],
      ['Banned events', 'Event id or naddr', alice.npub, 'Enter an event id'],
      ['Blocked addresses', 'Address or range', 'everyone', 'Enter an IP address'],
      ['Disallowed kinds', 'Kind', '70000', 'Enter a kind'],
    ]) {
      await page.getByRole('combobox').selectOption(list)
      await idle(page)
      const signatures = signer.drafts.length
      await page.getByLabel(label, { exact: true }).fill(entry)
      await click('Add')
      await dismiss(expected)
      assert.equal(signer.drafts.length, signatures)
    }
    await addEntry(tab, 'Banned authors', 'Public key', nprofileEncode({ pubkey: admin.pubkey }))
    await dismiss('This is your own key')
    await addEntry(tab, 'Blocked addresses', 'Address or range', '127.0.0.1')
    await click('Confirm')
    await dismiss('it would block you')
    await addEntry(tab, 'Banned events', 'Event id or naddr', note.id)
    for (const text of ['Look at my beans', alice.npub.slice(0, 12)]) await see(text, '#confirm')
  })
})

test('a member, a reader and an administrator can each log out, which clears the screen even if the relay is down', async t => {
  for (const [signer, logIn, secret] of [
    [alice, ['Log in as a member'], 'The beans are up'],
    [alice, ['Notes', 'Log in to read'], 'The beans are up'],
    [admin, ['Log in', 'Members'], alice.npub.slice(0, 12)],
  ]) {
    const relay = await startRelay(t)
    await relay.publish(admin.event(1, 'The beans are up.'))
    await relay.reload(privateRelay(admin))
    await relay.admin('allowpubkey', alice.pubkey)
    await visit(relay, { signer }, async ({ page, click, see }) => {
      assert.equal(await page.getByRole('button', { name: 'Log out' }).count(), 0)
      for (const name of logIn) await click(name)
      await see(secret)
      assert.doesNotMatch(await page.locator('body').innerText(), /auth-required/)
      // This response makes the browser keep the old document, as it does while it waits for the relay.
      await page.route(`${relay.http}/`, route => route.fulfill({ status: 204 }), { times: 1 })
      await Promise.all([page.waitForRequest(`${relay.http}/`), pressWithKeyboard(page, 'Log out', 'Shift+Tab')])
      await see('You have logged out.')
      assert.equal(await page.getByText(secret).count(), 0)
      await page.reload()
      await click('Notes')
      await see('You must log in to read these events.')
    })
  }
})

test('invitations, members, lists and names work with the keyboard alone', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  await relay.admin('allowpubkey', alice.pubkey)
  await visit(relay, { signer: admin }, async ({ page, see, gone }) => {
    const press = (text, key) => pressWithKeyboard(page, text, key)
    const open = async (view, key) => {
      await press(view, key)
      await see(view, '#views [aria-pressed="true"]')
    }
    /** Types into the first control after the stamp's Refresh button. */
    const type = async text => {
      while (!(await page.locator('#view :focus').count())) await page.keyboard.press('Tab')
      await page.keyboard.type(text)
    }
    await press('Administrators: invite somebody')
    await press('Make an invitation')
    await page.locator('.invitation:focus').waitFor()
    await press('Revoke')
    await press('Confirm', 'Shift+Tab')
    await see('Revoked', '#view li:focus')

    await open('Members', 'Shift+Tab')
    await press('Remove')
    await checkScreens(page, 'remove-member', '#admin')
    await press('Confirm', 'Shift+Tab')
    await gone(alice.npub.slice(0, 12), '#view')

    await open('Lists', 'Shift+Tab')
    await type('D')
    await see('Kind', '#view form')
    await page.keyboard.press('Tab')
    await page.keyboard.type('7\n')
    await press('Confirm', 'Shift+Tab')
    await see('Reaction', '#view li')
    await checkScreens(page, 'lists', '#admin')
    await press('Remove')
    await see('This list is empty')

    await open('Names', 'Shift+Tab')
    await type('The Orchard\n')
    await see('The Orchard', 'h1')
    await press('Close')
    await idle(page)
  })
})
