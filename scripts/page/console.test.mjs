// The console through removals, outages and empty searches, and the ways that lead to it. Start it with run.sh.

import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { PHONE, browser, newUser, privateRelay, startRelay, visit } from './support.mjs'

const [admin, member] = [newUser(), newUser()]

after(() => browser.close())

async function privateRelayWithNote(t) {
  const relay = await startRelay(t)
  await relay.publish(admin.event(1, 'The shed code is 1234.'))
  await relay.reload(privateRelay(admin))
  return relay
}

test("a removed member's console is cleared and says why, whether or not it follows", async t => {
  const relay = await privateRelayWithNote(t)
  for (const follows of [true, false]) {
    await relay.admin('allowpubkey', member.pubkey)
    await visit(relay, { signer: member }, async ({ page, click, see, gone }) => {
      await click('Log in as a member')
      await see('shed code', '#notes')
      await page.getByLabel('Follow live').setChecked(follows)
      await click('Notes')
      await see('shed code', '#results')
      await relay.admin('unallowpubkey', member.pubkey)
      await see('This key is not a member')
      await gone('shed code')
      assert.match(await page.locator('#query-status').textContent(), /member/)
    })
  }
})

test('after joining on a phone, the page opens at the notes or their login button', async t => {
  const relay = await privateRelayWithNote(t)
  const url = `${relay.http}/#invite=${await relay.admin('createclaim')}`
  await visit(relay, { ...PHONE, url, signer: newUser() }, async ({ page, click }) => {
    await click('Join')
    await page.locator('#join-leave').evaluate(async button => {
      while (!button.checkVisibility()) await new Promise(resolve => setTimeout(resolve, 20))
      button.scrollIntoView({ block: 'center' })
    })
    await click("Show the relay's page")
    const { y, height } = await page.locator('#member-button').boundingBox()
    assert.ok(y >= 0 && y + height <= PHONE.viewport.height, `the button is at ${y}`)
  })
})

test("an owner who is logged in sees a member's events", async t => {
  const relay = await privateRelayWithNote(t)
  await visit(relay, { signer: admin }, async ({ click, see }) => {
    await click('Log in')
    await click('Members')
    await click('Show events')
    await see('shed code', '#results')
  })
})

test('a search without words gets a hint instead of results', async t => {
  const relay = await startRelay(t)
  await relay.publish(member.event(1, 'Unrelated'))
  await visit(relay, {}, async ({ page, click, see }) => {
    for (const words of ['   ', '\u3000', '" "', '\u200b']) {
      await click('Notes')
      await see('Unrelated', '#results')
      await page.getByRole('searchbox').fill(words)
      await click('Find text')
      await see('Enter a word', '#query-status')
      assert.equal(await page.locator('#results li').count(), 0)
    }
  })
})

test('"Follow live" resumes by itself after a freeze and after a restart', async t => {
  const relay = await startRelay(t)
  await visit(relay, {}, async ({ page, see }) => {
    await page.getByLabel('Follow live').check()
    await see('New ones appear')
    relay.freeze()
    await see('The relay is not responding', '#query-status')
    relay.thaw()
    await relay.publish(member.event(1, 'After the thaw'))
    await see('After the thaw', '#results')

    await relay.stop()
    await see('cannot be reached', '#query-status')
    const restarted = await startRelay(t, '', relay.port)
    await see('New ones appear')
    await restarted.publish(member.event(1, 'After the restart'))
    await see('After the restart', '#results')
  })
})
