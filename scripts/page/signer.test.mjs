// Remote signers (NIP-46) on the relay's page, in headless Chromium at a phone's width. Start it with run.sh.

import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { MockSigner } from './mock-signer.mjs'
import { PHONE, browser, checkPhone, newUser, privateRelay, scan, startRelay, visit } from './support.mjs'

const admin = newUser()
const guest = newUser()
const ADMIN = `admin.pubkeys = ["${admin.npub}"]\n`

after(() => browser.close())

async function paste({ page, click }, address) {
  await page.getByPlaceholder('bunker://').fill(address)
  await click('Connect')
}

const offeredLink = page => page.getByRole('link', { name: 'Open signer app' }).getAttribute('href')

/** Stands between the tab and the relay, as a phone does that cuts the sockets of a tab in the background. */
function unsteadyNetwork() {
  const sockets = []
  let isAway = false
  let frozen = []
  let onSubscribed = () => {}
  const network = {
    prepare: page => page.routeWebSocket(/./, socket => {
      if (isAway) return socket.close()
      sockets.push(socket)
      socket.connectToServer().onMessage(message => {
        if (frozen.includes(socket)) return
        socket.send(message)
        if (message.startsWith('["EOSE","signer"')) onSubscribed()
      })
    }),
    /** Resolves when the page next listens for its signer. */
    subscription: () => new Promise(resolve => (onSubscribed = resolve)),
    async leave() {
      isAway = true
      await Promise.all(sockets.splice(0).map(socket => socket.close()))
    },
    /** The open sockets stay open, and deliver nothing. New ones work. */
    freeze: () => (frozen = [...sockets]),
    async comeBack(page) {
      const subscribed = network.subscription()
      isAway = false
      await page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')))
      await subscribed
    },
  }
  return network
}

/** Opens the dialog by this button, and returns its link once the page listens for an answer. */
async function askForLink({ page, click }, network, button) {
  const subscribed = network.subscription()
  await click(button)
  await subscribed
  return offeredLink(page)
}

test('through a private relay, an administrator invites by bunker:// and a guest joins by nostrconnect://', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const adminSigner = await MockSigner.start(t, admin, relay.url)
  const guestSigner = await MockSigner.start(t, guest, relay.url)
  await visit(relay, PHONE, async tab => {
    await tab.click('Log in')
    await paste(tab, adminSigner.address)
    await tab.click('Make an invitation')
    const url = await scan(tab.page.getByRole('img', { name: 'QR code of the invitation' }))
    const network = unsteadyNetwork()
    await visit(relay, { ...PHONE, url, prepare: network.prepare }, async guestTab => {
      const link = await askForLink(guestTab, network, 'Join')
      await checkPhone(guestTab.page, 'signer')
      await guestTab.page.getByText('Scan or copy').click()
      assert.equal(await scan(guestTab.page.getByRole('img', { name: 'QR code for your signer' })), link)
      const { searchParams } = new URL(link)
      assert.deepEqual(searchParams.getAll('relay'), [relay.url])
      assert.equal(searchParams.get('perms'), 'sign_event:22242,sign_event:28934')
      assert.ok(!link.includes(url.split('=')[1]), 'the link holds the code')
      await checkPhone(guestTab.page, 'signer-code')
      await guestSigner.accept(link)
      await guestTab.see('Welcome!')
      await checkPhone(guestTab.page, 'signer-welcome')
    })
    assert.deepEqual(guestSigner.askedKinds, [28934])
    await tab.click('Members')
    await tab.see(admin.npub.slice(0, 12), `#view li:has([title="${guest.npub}"]) small`)
    assert.deepEqual(adminSigner.askedKinds, [27235, 27235, 27235])
  })
})

test('through a private relay, a guest joins by bunker:// and then logs in to read', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const signer = await MockSigner.start(t, guest, relay.url)
  const url = `${relay.http}/#invite=${await relay.admin('createclaim')}`
  await visit(relay, { ...PHONE, url }, async tab => {
    await tab.click('Join')
    await paste(tab, signer.address)
    await tab.click("Show the relay's page")
    await tab.click('Notes')
    await tab.click('Log in to read')
    await tab.see('0 events.')
    assert.deepEqual(signer.askedKinds, [28934, 22242])
  })
})

test('a signer on another relay is used instead of the extension, survives a reload, and is told of the logout', async t => {
  const relay = await startRelay(t, `${ADMIN}policy = { authors_only = true, authors = ["${admin.npub}"] }`)
  const elsewhere = await startRelay(t)
  const signer = await MockSigner.start(t, admin, elsewhere.url)
  await visit(relay, { ...PHONE, signer: guest }, async tab => {
    await tab.click('Use a signer app instead of the extension')
    await tab.see('Paste its address')
    assert.equal(await tab.page.getByRole('link', { name: 'Open signer app' }).count(), 0, 'this relay refuses signers')
    // One relay that works is enough.
    await paste(tab, `${signer.address}&relay=${relay.url}`)
    await tab.see('No events are awaiting')
    await tab.page.reload()
    await tab.see(admin.npub.slice(0, 12), '#session')
    await tab.click('Log in')
    await tab.click('Log out')
    await tab.page.getByRole('button', { name: 'Log in', exact: true }).waitFor()
    assert.deepEqual(signer.requests.map(({ method }) => method), ['connect', 'get_public_key', 'sign_event', 'sign_event', 'logout'])
    assert.equal(await tab.page.evaluate('sessionStorage.length + localStorage.length'), 0)
  })
})

test("the page logs in with its own key where the signer's relay demands a login", async t => {
  const relay = await startRelay(t, ADMIN)
  const elsewhere = await startRelay(t)
  const signer = await MockSigner.start(t, admin, elsewhere.url)
  const logins = []
  const prepare = page => page.routeWebSocket(`${elsewhere.url}/`, socket => {
    const server = socket.connectToServer()
    server.onMessage(message => message.startsWith('["AUTH"') || socket.send(message))
    const send = (...message) => socket.send(JSON.stringify(message))
    send('AUTH', 'a challenge')
    socket.onMessage(message => {
      const [verb, subject] = JSON.parse(message)
      if (verb === 'AUTH') {
        logins.push(subject)
        send('OK', subject.id, true, '')
      } else if (logins.length) {
        server.send(message)
      } else {
        send('CLOSED', subject, 'auth-required: log in')
      }
    })
  })
  await visit(relay, { ...PHONE, prepare }, async tab => {
    await tab.click('Log in')
    await paste(tab, signer.address)
    await tab.see('No events are awaiting')
    assert.deepEqual(logins.map(({ pubkey, tags }) => [pubkey, tags[1][1]]), [[signer.requests[0].client, 'a challenge']])
  })
})

test('a wrong address, a wrong secret and a relay that is down or refuses are each explained', async t => {
  const relay = await startRelay(t, ADMIN)
  const signer = await MockSigner.start(t, admin, relay.url)
  const refusing = await startRelay(t, `policy = { authors_only = true, authors = ["${admin.npub}"] }`)
  const down = await startRelay(t)
  await down.stop()
  const at = url => `bunker://${signer.pubkey}?relay=${url}`
  await visit(relay, PHONE, async tab => {
    await tab.click('Log in')
    for (const [address, problem] of [
      [`nsec1${'q'.repeat(58)}`, 'That is a secret key'],
      [admin.npub, 'not the address of a signer'],
      [at(relay.http), 'names no relay'],
    ]) {
      await paste(tab, address)
      await tab.see(problem, '#signer')
    }
    await tab.click('Cancel')
    await tab.see('No signer was connected.')
    for (const [address, problem] of [
      [signer.address.replace('secret=', 'secret=wrong'), 'Your signer refused: unknown client'],
      [signer.address.replace(signer.pubkey, 'f'.repeat(64)), 'no valid key'],
      [at(refusing.url), "does not carry your signer's messages"],
      // The security policy lets the page try this.
      [at(down.url.replace('ws:', 'wss:')), 'cannot be reached'],
    ]) {
      await tab.click('Log in')
      await paste(tab, address)
      await tab.see(problem, '#admin-status')
    }
  })
})

test("only the signer that knows the link's secret is connected, and only its answers count", async t => {
  const relay = await startRelay(t, ADMIN)
  const signer = await MockSigner.start(t, admin, relay.url)
  const other = await MockSigner.start(t, guest, relay.url)
  const network = unsteadyNetwork()
  signer.holds = 'sign_event'
  await visit(relay, { ...PHONE, prepare: network.prepare }, async tab => {
    const link = await askForLink(tab, network, 'Log in')
    await other.accept(link, 'ack')
    await tab.see("without the link's secret")
    await signer.accept(link)
    const request = await signer.nextHeld()
    await other.reply(request, { error: 'not from the signer' })
    await signer.approve(request)
    await tab.see('No events are awaiting')
    assert.deepEqual(other.requests, [])
  })
})

test('what a signer returns is sent only if it is the event that was asked for', async t => {
  const relay = await startRelay(t, ADMIN)
  const signer = await MockSigner.start(t, admin, relay.url)
  const signed = event => ({ result: JSON.stringify(event) })
  signer.holds = 'sign_event'
  await visit(relay, PHONE, async tab => {
    tab.page.on('request', request => request.method() === 'POST' && tab.faults.push('a request was sent'))
    await tab.click('Log in')
    await paste(tab, signer.address)
    for (const [answer, problem] of [
      [() => ({ error: '<b>no</b>' }), 'Your signer refused: <b>no</b>'],
      [draft => signed(admin.sign({ ...draft, kind: 1 })), 'a different event'],
      [draft => signed(guest.sign(draft)), 'not return a valid signature'],
      [draft => signed(admin.sign({ ...draft, tags: [...draft.tags, ['method', 'GET']] })), 'a different event'],
      [draft => signed({ ...admin.sign(draft), sig: '0'.repeat(128) }), 'not return a valid signature'],
      [() => ({}), 'it gave no reason'],
      [() => ({ result: 'null' }), 'not return a valid signature'],
      [() => ({ result: 'auth_url', error: 'javascript:alert(1)' }), 'does not begin with https://'],
      [() => ({ result: 'auth_url', error: relay.http }), 'does not begin with https://'],
    ]) {
      const request = await signer.nextHeld()
      await signer.reply(request, answer(JSON.parse(request.params[0])))
      await tab.see(problem, '#admin-status')
      await tab.click('Log in')
    }
  })
})

test("a signer's website is offered as a link, and the page waits for the answer after it", async t => {
  const relay = await startRelay(t, ADMIN)
  const signer = await MockSigner.start(t, admin, relay.url)
  signer.holds = 'connect'
  await visit(relay, PHONE, async tab => {
    tab.page.on('popup', () => tab.faults.push('a window was opened'))
    await tab.click('Log in')
    await paste(tab, signer.address)
    const request = await signer.nextHeld()
    await signer.reply(request, { result: 'auth_url', error: 'https://signer.example/approve?id=1' })
    const link = tab.page.getByRole('link', { name: 'Open signer.example' })
    assert.equal(await link.getAttribute('href'), 'https://signer.example/approve?id=1')
    assert.equal(await link.getAttribute('rel'), 'noreferrer')
    await checkPhone(tab.page, 'signer-website')
    await signer.approve(request)
    await tab.see('No events are awaiting')
    assert.equal(await link.count(), 0)
  })
})

test('a silent signer times out, can be cancelled, and can be logged out', async t => {
  const relay = await startRelay(t, ADMIN)
  const signer = await MockSigner.start(t, admin, relay.url)
  signer.holds = 'sign_event'
  await visit(relay, { ...PHONE, prepare: page => page.clock.install() }, async tab => {
    await tab.click('Log in')
    await paste(tab, signer.address)
    await signer.nextHeld()
    await tab.page.clock.fastForward('02:01')
    await tab.see('did not answer in time')
    await tab.click('Log in')
    await tab.click('Cancel')
    await tab.see('You cancelled')
    signer.holds = 'logout'
    await Promise.all([tab.page.waitForEvent('load'), tab.click('Log out')])
    assert.equal(await tab.page.evaluate('sessionStorage.length'), 0)
  })
})

test('after the socket is cut in the background, the page listens again and offers to repeat what was lost', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const signer = await MockSigner.start(t, admin, relay.url)
  const network = unsteadyNetwork()
  signer.holds = 'sign_event'
  await visit(relay, { ...PHONE, prepare: network.prepare }, async tab => {
    const first = await askForLink(tab, network, 'Log in')
    await network.leave()
    await tab.see(/was interrupted|cannot be reached/, '#signer')
    await network.comeBack(tab.page)
    const second = await askForLink(tab, network, 'New link')
    assert.notEqual(second, first)
    await network.leave()
    await network.comeBack(tab.page)
    await signer.accept(second)

    const request = await signer.nextHeld()
    network.freeze()
    await signer.approve(request)
    await network.comeBack(tab.page)
    await tab.see('If you have approved already, ask again.')
    await checkPhone(tab.page, 'signer-interrupted')
    signer.holds = ''
    await tab.click('Ask again')
    await tab.see('There are no invitations yet.')
  })
})

test('an answer that was sent while the socket was cut arrives if the relay keeps ephemeral events', async t => {
  const relay = await startRelay(t, `${privateRelay(admin)}live.ephemeral_keep_s = 120`)
  const signer = await MockSigner.start(t, admin, relay.url)
  const network = unsteadyNetwork()
  await visit(relay, { ...PHONE, prepare: network.prepare }, async tab => {
    const link = await askForLink(tab, network, 'Log in')
    await network.leave()
    await signer.accept(link)
    await network.comeBack(tab.page)
    await tab.see('There are no invitations yet.')
  })
})

test('a library that never arrives is given up', async t => {
  const relay = await startRelay(t, privateRelay(admin))
  const url = `${relay.http}/#invite=${await relay.admin('createclaim')}`
  await visit(relay, { ...PHONE, url, prepare: page => page.clock.install() }, async ({ page, click, see }) => {
    await see('Invited by')
    relay.freeze()
    await click('Join')
    await page.clock.fastForward(16_000)
    await see('could not be loaded', '#join')
  })
})

test('the security policy of a relay with TLS allows only encrypted sockets to other hosts', async t => {
  const relay = await startRelay(t, 'relay.urls = ["wss://relay.example"]')
  const policy = (await fetch(relay.http)).headers.get('content-security-policy')
  assert.match(policy, /; connect-src 'self' wss:;/)
  assert.match(policy, /; script-src 'sha256-\S+' 'sha256-\S+';/)
})

test('the library is loaded only when it is needed, may be cached, and runs only if it is unchanged', async t => {
  const relay = await startRelay(t, ADMIN)
  const urls = []
  const prepare = page => page.on('request', request => request.resourceType() === 'script' && urls.push(request.url()))
  await visit(relay, { ...PHONE, signer: admin, prepare }, async ({ page, click, see }) => {
    await click('Log in')
    await see('No events are awaiting')
    assert.deepEqual(urls, [])
    await page.reload()
    await page.route(/library=/, route => route.fulfill({ contentType: 'text/javascript', body: 'document.title = "ran"' }), { times: 1 })
    await click('Use a signer app instead of the extension')
    await see('could not be loaded')
    assert.notEqual(await page.title(), 'ran')
    await click('Use a signer app instead of the extension')
    await see('Connect a signer')
  })
  const library = await fetch(urls[0])
  assert.match(library.headers.get('cache-control'), /immutable/)
  assert.match(await library.text(), /== nostr-tools \d/)
  const outdated = await fetch(`${urls[0]}0`)
  assert.deepEqual([outdated.status, outdated.headers.get('cache-control')], [404, 'no-store'])
})
