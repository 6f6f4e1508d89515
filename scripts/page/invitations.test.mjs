// Invitations (NIP-43) on the relay's page, in headless Chromium at a phone's width. Start it with run.sh.

import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import jsQR from 'jsqr'
import { PHONE, browser, checkPhone, extensionOf, newUser, privateRelay, scan, startRelay, visit } from './support.mjs'

const admin = newUser()
const CLIPBOARD = { permissions: ['clipboard-read', 'clipboard-write'] }

after(() => browser.close())

const linkOf = (relay, code) => `${relay.http}/?r=${encodeURIComponent(relay.url)}&c=${encodeURIComponent(code)}`
const isMember = async (relay, user) => (await relay.admin('listmembers', user.pubkey)).includes(user.pubkey)
const rowOf = user => `#view li:has(> div > [title="${user.npub}"])`

/** Opens a link, chooses Join, and waits for this result. */
function join(relay, url, signer, result) {
  return visit(relay, { ...PHONE, url, signer }, async ({ click, see }) => {
    await click('Join')
    await see(result, '#join')
  })
}

async function copied({ page, click }, name) {
  await page.evaluate('navigator.clipboard.writeText("")')
  await click(name)
  for (let tries = 0; tries < 1000; tries++) {
    const text = await page.evaluate('navigator.clipboard.readText()')
    if (text) return text
  }
  assert.fail('nothing was copied')
}

test('an administrator invites, the guest scans and joins with one signature, and the members show who invited', async t => {
  const relay = await startRelay(t)
  const guest = newUser()
  await relay.publish(admin.event(0, '{"name": "Ada"}'), guest.event(0, '{"name": "Grace"}'))
  await relay.reload(privateRelay(admin))
  const adminExtension = extensionOf(admin)
  const guestExtension = extensionOf(guest)
  const prepare = page => page.addInitScript('navigator.share = async data => (window.shared = data)')
  await visit(relay, { ...PHONE, ...CLIPBOARD, signer: adminExtension, prepare }, async tab => {
    const { page, click, see } = tab
    await click('Log in')
    await click('Make an invitation')
    const url = await scan(page.getByRole('img', { name: 'QR code of the invitation' }))
    assert.equal(adminExtension.drafts.length, 2)
    await checkPhone(page, 'invitation')
    const made = JSON.parse(await relay.admin('listinvitations'))
    assert.deepEqual([url, made.uses_max, made.expires_at - made.created_at], [linkOf(relay, made.claim), 1, 7 * 86_400])
    assert.equal(await copied(tab, 'Copy the link'), url)
    await click('Share the link')
    assert.equal(await page.evaluate('shared.url'), url)

    const requests = []
    const watch = page => page.on('request', request => request.isNavigationRequest() || requests.push(request.url(), request.headers().referer))
    await visit(relay, { ...PHONE, ...CLIPBOARD, url, signer: guestExtension, prepare: watch }, async guestTab => {
      await guestTab.see('Ada invites you to The Allotment')
      assert.doesNotMatch(await guestTab.page.locator('header').innerText(), /running/)
      await guestTab.see('What is not private', '#join-offer')
      await checkPhone(guestTab.page, 'join')
      await guestTab.page.getByText('I have no signer, or').click()
      for (const name of ['Nostash', 'Amber', 'nos2x']) await guestTab.page.getByRole('link', { name, exact: true }).waitFor()
      await checkPhone(guestTab.page, 'join-newcomer')
      await guestTab.page.getByText('Join in a Nostr app').click()
      const forApps = new URL(await copied(guestTab, 'Copy the invitation for apps'))
      assert.deepEqual([...forApps.searchParams], [['r', relay.url], ['c', made.claim]])
      await checkPhone(guestTab.page, 'join-help')
      await guestTab.click('Join')
      await guestTab.see('Welcome!')
      await checkPhone(guestTab.page, 'welcome')
      assert.equal(await copied(guestTab, "Copy the relay's address"), relay.url)
      assert.equal(guestTab.page.url(), `${relay.http}/`)
    })
    assert.deepEqual(guestExtension.drafts.map(({ kind, tags }) => [kind, tags]), [[28934, [['claim', made.claim]]]])
    assert.ok(!`${requests}${relay.log()}`.includes(made.claim), 'the code is in a further URL or in the log')

    await click('Invitations')
    await see('1 of 1 used', '#view li:has-text("Used up")')
    await click('Members')
    await see(admin.npub.slice(0, 12), `${rowOf(guest)} small`)
    assert.equal(adminExtension.drafts.length, 4)
    await click('Show names')
    await see('Invited by Ada', `${rowOf(guest)}:has-text("Grace")`)
    await checkPhone(page, 'members')
  })
})

test('a deleted invitation keeps its members, and a revoked one takes them along after a confirmation', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const guests = [newUser(), newUser()]
  await visit(relay, { ...PHONE, signer: admin }, async ({ page, click, see }) => {
    await click('Log in')
    await page.getByLabel('Valid for').selectOption('Any time')
    await page.getByLabel('Lets in').selectOption('Any number')
    await click('Make an invitation')
    await see('Any number of people can join with it at any time.')
    const made = JSON.parse(await relay.admin('listinvitations'))
    assert.deepEqual([made.uses_max, made.expires_at], [undefined, undefined])
    for (const guest of guests) await join(relay, made.link, guest, 'Welcome!')
    await click('Invitations')
    await see('2 uses, no limit · never ends')
    await click('Show link')
    assert.equal(await scan(page.getByRole('img', { name: 'QR code' })), made.link)

    await click('Delete')
    await click('Confirm')
    await see('The link no longer works.', '#admin-status')
    await see('Deleted', '#view li')
    assert.equal(await page.getByRole('img', { name: 'QR code' }).count(), 0)
    await checkPhone(page, 'invitations')
    await visit(relay, { url: made.link }, tab => tab.see('This invitation is not valid'))
    await click('Revoke')
    await see('removes 2 members', '#confirm')
    await checkPhone(page, 'revoke')
    await click('Cancel')
    await page.locator('#admin-status:empty').waitFor({ state: 'attached' })
    assert.ok(await isMember(relay, guests[0]))
    await click('Revoke')
    await click('Confirm')
    await see('Removed 2 members', '#admin-status')
    await see('Revoked', '#view li')
    for (const guest of guests) assert.ok(!(await isMember(relay, guest)))
  })
})

test('a removed member can join again with a new link, and a banned one cannot', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const newLink = async () => linkOf(relay, await relay.admin('createclaim'))
  const link = await newLink()
  const guest = newUser()
  await join(relay, link, guest, 'Welcome!')
  await join(relay, link, guest, 'You are already a member')
  await visit(relay, { ...PHONE, signer: admin }, async ({ page, click, see }) => {
    await click('Log in')
    for (const [action, result] of [['Remove', 'Welcome!'], ['Ban author', 'this key is banned']]) {
      await click('Members')
      await see('Invited by the operator', rowOf(guest))
      assert.equal(await page.locator(rowOf(admin)).getByText('Remove').count(), 0, 'the configuration lists this key')
      await click(action, rowOf(guest))
      await see('its link stops working', '#confirm')
      await click('Confirm')
      await see('no longer a member', '#admin-status')
      assert.equal(await page.locator(rowOf(guest)).count(), 0)
      assert.ok(!(await isMember(relay, guest)))
      await join(relay, await newLink(), guest, result)
    }
  })
})

test('an expired link, a used one and a wrong one say so before anybody signs', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const expired = await relay.admin('createclaim', '', '1')
  const used = await relay.admin('createclaim', '1d', '1')
  await join(relay, linkOf(relay, used), newUser(), 'Welcome!')
  while ((await relay.admin('listclaims')).includes(expired));
  await visit(relay, PHONE, async ({ page, click, see }) => {
    for (const [code, end] of [[used, 'is used up'], ['a-code-that-nobody-made', 'is not valid'], [expired, 'has expired']]) {
      await page.goto(linkOf(relay, code))
      await see(`This invitation ${end}`)
      assert.equal(await page.getByRole('button', { name: 'Join', exact: true }).count(), 0)
    }
    await checkPhone(page, 'join-expired')
    await click('I am a member already')
    await see('Log in as a member')
  })
})

test('a link that ends while it is open, and too many attempts, are each explained', async t => {
  const relay = await startRelay(t, `${privateRelay(admin)}invites.wrong_codes_per_min = 2`)
  const code = await relay.admin('createclaim')
  await visit(relay, { ...PHONE, url: linkOf(relay, code), signer: newUser() }, async ({ page, click, see }) => {
    const attempt = async () => {
      await click('Join')
      return page.locator('#join-status.error').textContent()
    }
    await see('Invited by')
    await relay.admin('deleteclaim', code)
    assert.match(await attempt(), /invalid invite code\. Ask the person who invited you/)
    await checkPhone(page, 'join-refused')
    for (let attempts = 0; /did not let you in/.test(await attempt()); attempts++) assert.ok(attempts < 20)
    await see('too many attempts')
  })
})

test('a member logs in, has the newest notes on the first screen, and leaves', async t => {
  const relay = await startRelay(t)
  const guest = newUser()
  await relay.publish(admin.event(0, '{"name": "Ada"}'), admin.event(1, 'The beans are up.'), admin.event(9, 'Who has the key to the shed?'))
  await relay.reload(privateRelay(admin))
  await visit(relay, { ...PHONE, signer: guest }, async ({ page, click, see }) => {
    await see('What is not private', 'section:has(#newest)')
    await checkPhone(page, 'private')
    await click('Log in as a member')
    await see('This key is not a member')
    await relay.admin('allowpubkey', guest.pubkey)
    await click('Log in as a member')
    for (const text of ['The beans are up.', 'the shed', 'Ada']) await see(text, '#notes')
    const top = await page.evaluate('scrollY + document.querySelector("#notes li").getBoundingClientRect().top')
    assert.ok(top < PHONE.viewport.height - 150, `the first note is ${top} px down`)
    await checkPhone(page, 'member')

    await page.getByText('Leave this relay').click()
    await click('End my membership')
    await see('You have left this relay.')
    await see('Log in as a member')
    assert.equal(await page.locator('#notes li').count(), 0)
    await checkPhone(page, 'left')
  })
  assert.ok(!(await isMember(relay, guest)))
})

test('a member can leave a relay that everybody may read, and a listed key is told why it cannot', async t => {
  const relay = await startRelay(t, privateRelay(admin).replace('auth.members_only = true', ''))
  const guest = newUser()
  await relay.admin('allowpubkey', guest.pubkey)
  for (const [signer, result] of [[guest, 'You have left'], [admin, 'You are still a member: only the operator']]) {
    await visit(relay, { signer }, async ({ page, click, see }) => {
      await page.getByText('Leave this relay').click()
      await click('End my membership')
      await see(result)
    })
  }
})

test("the header's button puts the administrators' part first", async t => {
  const relay = await startRelay(t, privateRelay(admin))
  await visit(relay, { ...PHONE, signer: admin }, async ({ page, click, see }) => {
    await click('Administrators: invite somebody')
    await see('Make an invitation')
    assert.equal(await page.locator('main > section:visible h2').first().textContent(), 'Administration')
    await checkPhone(page, 'administrator')
  })
})

test('the QR code that `invite` prints can be scanned', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const { stdout, stderr } = await relay.run('invite')
  const lines = stderr.split('\n').filter(line => line.includes('█'))
  // Each character is two modules, one above the other, and each module gets four by four pixels.
  const [width, height] = [4 * lines[0].length, 8 * lines.length]
  const pixels = new Uint8ClampedArray(4 * width * height).map((_, at) => {
    const [x, y] = [Math.floor(at / 4) % width, Math.floor(at / 4 / width)]
    const isLight = (y % 8 < 4 ? '█▀' : '█▄').includes(lines[Math.floor(y / 8)][Math.floor(x / 4)])
    return isLight || at % 4 === 3 ? 255 : 0
  })
  assert.equal(jsQR(pixels, width, height, { inversionAttempts: 'dontInvert' })?.data, stdout.trim())
})

test('a refusing or wrong extension is explained, and an unreachable relay is tried again without a new signature', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const extension = extensionOf(newUser())
  let network = 'down'
  let onIgnored
  const ignored = new Promise(resolve => (onIgnored = resolve))
  const prepare = async page => {
    await page.clock.install()
    await page.routeWebSocket(/./, socket => {
      if (network === 'down') socket.close()
      if (network === 'silent') socket.onMessage(onIgnored)
      if (network === 'up') socket.connectToServer()
    })
  }
  const url = linkOf(relay, await relay.admin('createclaim'))
  await visit(relay, { ...PHONE, url, signer: extension, prepare }, async ({ page, click, see }) => {
    for (const [signEvent, problem] of [
      ['() => Promise.reject("denied")', 'Your signer refused: denied'],
      ['draft => Object.assign(draft, { kind: 1 })', 'a different event'],
      ['signEvent', 'The relay cannot be reached'],
    ]) {
      await page.evaluate(`void (nostr.signEvent = ${signEvent})`)
      await click('Join')
      await see(problem)
    }
    network = 'silent'
    await click('Join')
    await ignored
    await page.clock.fastForward(9000)
    await see('The relay is not responding', '#join')
    network = 'up'
    await click('Join')
    await see('Welcome!')
    assert.equal(extension.drafts.length, 1)
  })
})

test("a new link is the relay's first URL, with the configured lifetime, also on a page at a path", async t => {
  const relay = await startRelay(t)
  await relay.reload(`${privateRelay(admin)}invites.age_s_max = "3d"\nrelay.urls = ["wss://relay.example/club", "${relay.url}/club"]`)
  await visit(relay, { ...PHONE, url: `${relay.http}/club`, signer: admin }, async ({ page, click }) => {
    await click('Log in')
    await click('Make an invitation')
    const link = await scan(page.getByRole('img', { name: 'QR code' }))
    const made = JSON.parse(await relay.admin('listinvitations'))
    assert.deepEqual([link, made.expires_at - made.created_at], [made.link, 3 * 86_400])
    await join(relay, link.replace('https://relay.example', relay.http), newUser(), 'Welcome!')
  })
})

test('the page follows its fragment, and a bogus one stays text', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const odd = `"'><img/class=evil>&c=%41+#ü`
  await relay.admin('createclaim', odd)
  await visit(relay, { ...PHONE, signer: newUser(), bypassCSP: true }, async ({ page, click, see }) => {
    for (const bogus of ['', '%', '%E0%A4', 'a%0Ab', 'W'.repeat(129)]) {
      await page.goto(`${relay.http}/#elsewhere`)
      await see('Console')
      await page.goto(`${relay.http}/#invite=${bogus}`)
      await see('This invitation is damaged')
    }
    await page.goto(linkOf(relay, odd))
    await page.getByText('Join in a Nostr app').click()
    await see(odd)
    assert.equal(await page.locator('.evil').count(), 0)
    await click('Join')
    await see('Welcome!')
  })
})

test('a relay without invitations has no view for them, and says so at a link', async t => {
  const relay = await startRelay(t, `admin.pubkeys = ["${admin.npub}"]`)
  await visit(relay, { ...PHONE, url: linkOf(relay, 'an-old-invitation'), signer: admin }, async ({ page, click, see }) => {
    await see('is not accepting invitations')
    await click('Log in')
    await see('Members', '#views')
    assert.equal(await page.getByRole('button', { name: /Invitations|Join/ }).count(), 0)
  })
})

test('the page bans neither the relay nor its user, and shows why a member stays', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const listed = newUser()
  await relay.reload(privateRelay(admin).replace('authors = [', `authors = ["${listed.npub}", `))
  await relay.admin('createrole', 'cook')
  await relay.admin('allowpubkey', listed.pubkey)
  const { self } = await (await fetch(relay.http, { headers: { Accept: 'application/nostr+json' } })).json()
  await visit(relay, { signer: admin }, async ({ page, click, see }) => {
    const banButtons = row => page.locator(row).getByText('Ban author').count()
    await click('Log in')
    await click('Usage')
    await see('Show events', '#view')
    assert.equal(await banButtons('#view'), 0, 'only the relay has stored events')
    await see('This relay', '#view li')
    await click('Members')
    await see('listed in policy.authors', rowOf(admin))
    assert.deepEqual([await banButtons(rowOf(admin)), await banButtons(rowOf(listed))], [0, 1])

    await click('Lists')
    await see('This list is empty')
    for (const [key, refusal] of [[admin.npub, 'This is your own key'], [self, 'This is the key of the relay']]) {
      await page.getByLabel('Public key').fill(key)
      await click('Add')
      await see(refusal, '#admin-status')
    }
    await page.getByRole('combobox').selectOption('Allowed authors')
    await click('Remove')
    await click('Confirm')
    await see('stays a member, since it is listed in policy.authors; remove it there and reload, or use “Ban author”', '#admin-status')
    await see('This list is empty')
    await page.getByRole('combobox').selectOption('Disallowed kinds')
    await page.getByLabel('Kind', { exact: true }).fill('24133')
    await click('Add')
    await see('no longer be able to sign here', 'dialog')
    await click('Confirm')
    await see('New events of kind 24133 are rejected', '#admin-status')
  })
  assert.equal(await relay.admin('listbannedpubkeys'), '')
})
