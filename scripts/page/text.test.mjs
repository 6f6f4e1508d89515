// Links, long texts and titles in notes and in the console. Start it with run.sh.

import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { browser, checkScreens, newUser, pressWithKeyboard, privateRelay, startRelay, visit } from './support.mjs'

const author = newUser()
const now = Math.floor(Date.now() / 1000)
/** Notes that a query returns in this order. */
const notesOf = texts => texts.map((content, at) => author.sign({ kind: 1, content, tags: [], created_at: now - at }))
const linksByRow = (page, list) =>
  page.locator(`${list} > li`).evaluateAll(rows => rows.map(row => [...row.querySelectorAll('a')].map(link => link.getAttribute('href'))))

after(() => browser.close())

async function showAll({ page, click, see }, count) {
  await page.getByLabel('Filter').fill('{"kinds": [1]}')
  await click('Run')
  await see(`${count} event`, '#query-status')
}

test('a link leads to the URL that was written, or stays text', async t => {
  const whole = [
    'https://en.wikipedia.org/wiki/Rust_(programming_language)',
    'https://bücher.example/x',
    'https://例え.jp/パス',
    'https://video.example/abc_',
    'https://video.example/abc-',
    "https://a.example/it's",
    'https://a.example/?a[1]=2&b=c+d#e',
    'http://[::1]:7447/x',
    'HTTPS://A.EXAMPLE/X',
  ]
  const cases = [
    ...whole.map(url => [`See ${url}, or (${url}).`, [url, url]]),
    ['"https://a.example/x"! <https://b.example>', ['https://a.example/x', 'https://b.example']],
    ['见https://a.example/x，然后https://b.example。（https://c.example/y）', ['https://a.example/x', 'https://b.example', 'https://c.example/y']],
    ['https://good.example@evil.example/', []],
    ['https://good.example\\@evil.example/', []],
    ['https://a.example/a(b https://a.example:99999/ https:// ftp://a.example a@b.example', []],
  ]
  const relay = await startRelay(t)
  await relay.publish(...notesOf(cases.map(([text]) => text)))
  await visit(relay, {}, async tab => {
    await showAll(tab, cases.length)
    assert.deepEqual(await linksByRow(tab.page, '#results'), cases.map(([, links]) => links))
    assert.deepEqual(await tab.page.locator('#results .content').allTextContents(), cases.map(([text]) => text))
  })
})

test('emoji, markup, direction marks and text without spaces never become part of a link', async t => {
  const [host, url] = ['https://example.com', 'https://example.com/a']
  const cases = [
    ...['🙂', '.🙂', '❤️!', '👨‍👩‍👧', '™', '\u200e', '\u200f.', '\u061c', '\u202c', '\u2069'].map(end => [`${host}${end} ${url}${end}`, [host, url]]),
    ...['**', '*', '***', '_', '__', '~~', '||', '`'].map(mark => [`${mark}${url}${mark}, ${mark}see ${host}${mark}`, [url, host]]),
    ...['です', '.です', '입니다', '上的', '🙂x', '\u2069x', '\u200e.evil.example', '**x'].map(end => [`${host}${end} ${url}${end}`, []]),
    [`${host}это ${host}é/a`, []],
    ...['https://пример.рф/путь', 'https://a.example/café', 'https://a.example/?q=a*', 'https://a.example/web/*/x'].map(whole => [`*2* * 3 ${whole}`, [whole]]),
  ]
  const relay = await startRelay(t)
  await relay.import(notesOf(cases.map(([text]) => text)))
  await visit(relay, {}, async tab => {
    await showAll(tab, cases.length)
    const links = await linksByRow(tab.page, '#results')
    assert.deepEqual(cases.map(([text], at) => [text, links[at]]), cases)
  })
})

test('wherever the cut falls in a link, the link is whole or absent, and shows its whole host', async t => {
  const url = 'https://bank.example.evil.example/a_(b)'
  const texts = Array.from({ length: url.length + 3 }, (_, inside) => `${'w'.repeat(800 - inside)} ${url} and more`)
  const relay = await startRelay(t)
  await relay.import(notesOf(texts))
  await visit(relay, {}, async tab => {
    await showAll(tab, texts.length)
    assert.deepEqual([...new Set((await linksByRow(tab.page, '#results')).flat())], [url])
    for (const text of await tab.page.locator('#results .content').allTextContents()) {
      assert.match(text, /^w+( https:\/\/bank\.example\.evil\.example\/\S*)?…$/)
    }
  })
})

test('a note that is one long link shows its beginning, and leads to all of it', async t => {
  const url = `https://a.example/${'long/'.repeat(200)}`
  const relay = await startRelay(t)
  await relay.publish(...notesOf([url]))
  await visit(relay, {}, async tab => {
    await showAll(tab, 1)
    for (const list of ['#notes', '#results']) {
      await tab.see(/^https:\/\/a\.example\/long\/.*…$/, list)
      assert.deepEqual(await linksByRow(tab.page, list), [[url]])
    }
  })
})

test('the console shows no direction override, in text, title, name or JSON', async t => {
  const evil = 'safe\u202egpj.exe\u2067'
  const relay = await startRelay(t)
  await relay.publish(author.event(0, JSON.stringify({ name: evil, about: evil })), author.event(30023, evil, ['d', ''], ['title', evil]))
  await visit(relay, {}, async ({ page, click, see }) => {
    await click('All')
    await see('safegpj.exe', '#results .title')
    await page.locator('#results details').evaluateAll(all => all.forEach(details => (details.open = true)))
    await see('safe\\u202egpj.exe', '#results pre')
    assert.doesNotMatch(await page.locator('#results').textContent(), /\p{Bidi_C}/u)
  })
})

test("a member sees a thread's title, and reads a long note to its end with the keyboard", async t => {
  const relay = await startRelay(t)
  const long = `${'The beans need water every second evening. '.repeat(25)}That is all.`
  await relay.publish(
    author.event(0, '{"name": "Ada"}'),
    author.event(11, long, ['title', 'Watering rota']),
    author.event(11, 'The gardener did it.', ['title', 'The ending'], ['content-warning', 'spoiler']),
    author.event(9, `https://photos.example/${'album/'.repeat(60)}`),
  )
  await relay.reload(privateRelay(author))
  await visit(relay, { signer: author }, async ({ page, see, gone }) => {
    await pressWithKeyboard(page, 'Log in as a member')
    await see('Watering rota', '#notes')
    assert.equal(await page.getByText(/That is all|The ending/).count(), 0)
    await checkScreens(page, 'thread', 'header')
    await page.locator('#notes li:has-text("Watering rota") button').press('Enter')
    await see(long, '#notes')
    await page.keyboard.press('Enter')
    await gone('That is all')
  })
})
