// Takes the README's picture of the page, docs/page.png: `scripts/page/run.sh screenshot.mjs`.
//
// It starts the relay on an empty store, and publishes corpus/sample.ndjson over two minutes, so that the
// plots are full. It needs pngquant, and the font Inter for the intended look: apt install pngquant fonts-inter.

import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import process from 'node:process'
import { createInterface } from 'node:readline'
import { chromium } from 'playwright-core'

const SAMPLE = join(import.meta.dirname, '../../corpus/sample.ndjson')
const PICTURE = join(import.meta.dirname, '../../docs/page.png')
const PICTURE_BYTES_MAX = 150_000
const WIDTH = 1040
/** The time that the plots show. */
const REPLAY_MS = 120_000
const CONFIG = `
[relay]
name = "Sample relay"
description = "A first look at zeolite, with generated events."
urls = ["wss://relay.example"]
`

/**
 * @param {import('node:stream').Readable} log The relay's standard error.
 * @returns {Promise<string>}
 */
async function listeningUrl(log) {
  const lines = []
  for await (const line of createInterface({ input: log })) {
    const url = line.match(/listening on (ws:\S+)/)?.[1]
    if (url) return url
    lines.push(line)
  }
  throw new Error(`the relay ended before it listened:\n${lines.join('\n')}`)
}

/**
 * Publishes events at the pace of their dates, sped up. It runs in the browser, which has a WebSocket client.
 * @param {{ url: string, events: { created_at: number }[], durationMs: number }} replay
 */
async function publish({ url, events, durationMs }) {
  const socket = new WebSocket(url)
  await new Promise(resolve => (socket.onopen = resolve))
  const first = events[0].created_at
  const msPerSecond = durationMs / (events[events.length - 1].created_at - first)
  const start = Date.now()
  for (const event of events) {
    const due = start + (event.created_at - first) * msPerSecond
    await new Promise(resolve => setTimeout(resolve, due - Date.now()))
    socket.send(JSON.stringify(['EVENT', event]))
  }
}

/**
 * @param {import('playwright-core').Browser} browser
 * @param {string} url
 * @returns {Promise<Uint8Array>} The page down to the end of the notes.
 */
async function takePicture(browser, url) {
  const events = readFileSync(SAMPLE, 'utf8').trim().split('\n').map(line => JSON.parse(line))
  const viewport = { width: WIDTH, height: 1200 }
  const page = await browser.newPage({ viewport, deviceScaleFactor: 2, colorScheme: 'light', locale: 'en-GB', timezoneId: 'UTC' })
  const pageUrl = url.replace('ws', 'http')
  // Any document of the relay may open a socket to it, and this one needs no drawing meanwhile.
  await page.goto(`${pageUrl}/health`)
  await page.evaluate(publish, { url, events, durationMs: REPLAY_MS })
  await page.goto(pageUrl)
  await page.locator('#stored').getByText(String(events.length), { exact: true }).waitFor()
  await page.locator('#notes li:last-child bdi:not(:empty)').waitFor()
  const notes = await page.getByRole('region', { name: 'Newest notes' }).boundingBox()
  if (!notes) throw new Error('the page shows no notes')
  return page.screenshot({ clip: { x: 0, y: 0, width: WIDTH, height: Math.floor(notes.y + notes.height) } })
}

const { RELAY: program, CHROMIUM: executablePath } = process.env
if (!program || !executablePath) throw new Error('RELAY and CHROMIUM are not set: run `scripts/page/run.sh screenshot.mjs`')
// A missing program shows before the two minutes.
execFileSync('pngquant', ['--version'])
const browser = await chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-lcd-text'] })
const dir = mkdtempSync(join(tmpdir(), 'zeolite-picture-'))
const config = join(dir, 'relay.toml')
writeFileSync(config, CONFIG)
const relay = spawn(program, ['--listen', '127.0.0.1:0', '--db', join(dir, 'db'), '--config', config])
const ended = once(relay, 'close')
try {
  const url = await listeningUrl(relay.stderr)
  relay.stderr.resume()
  // Without a palette the file is too large.
  const picture = execFileSync('pngquant', ['--nofs', '--strip', '64', '-'], { input: await takePicture(browser, url) })
  if (picture.length > PICTURE_BYTES_MAX) throw new Error(`the picture has ${picture.length} bytes, more than ${PICTURE_BYTES_MAX}`)
  writeFileSync(PICTURE, picture)
} finally {
  relay.kill()
  await Promise.allSettled([ended, browser.close()])
  rmSync(dir, { recursive: true })
}
