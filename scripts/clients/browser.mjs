// nostr-tools through the WebSocket of a real browser: a page forwards all messages in both directions.

import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { WebSocketServer } from 'ws'
import * as nostrTools from './nostr-tools.mjs'

const page = url => `<!doctype html><script>
  const relay = new WebSocket('${url}')
  relay.onopen = () => {
    const node = new WebSocket('ws://' + location.host + '/?' + relay.extensions)
    node.onmessage = ({ data }) => relay.send(data)
    relay.onmessage = ({ data }) => node.send(data)
  }
</script>`

function flags(program, profile) {
  if (program.includes('firefox')) return ['--no-remote', '--profile', profile]
  const asRoot = process.getuid?.() === 0 ? ['--no-sandbox'] : []
  return [`--user-data-dir=${profile}`, '--disable-gpu', '--disable-background-networking', '--disable-component-update', ...asRoot]
}

export async function open(url, me, program) {
  const server = createServer((_, answer) => answer.setHeader('content-type', 'text/html').end(page(url)))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const address = `127.0.0.1:${server.address().port}`
  const sockets = new WebSocketServer({ server })
  const profile = mkdtempSync(join(tmpdir(), 'zeolite-browser-'))
  const browser = spawn(program, ['--headless', ...flags(program, profile), `http://${address}`], { stdio: 'ignore', detached: true })
  process.on('exit', () => {
    if (browser.pid && browser.exitCode === null) process.kill(-browser.pid, 'SIGKILL')
    rmSync(profile, { recursive: true, force: true, maxRetries: 5 })
  })
  await once(browser, 'spawn')
  const [toPage, request] = await once(sockets, 'connection')
  sockets.once('connection', toClient => {
    toClient.on('message', text => toPage.send(`${text}`))
    toPage.on('message', text => toClient.send(`${text}`))
  })
  const client = await nostrTools.open(`ws://${address}`, me)
  const more = { ...client.more, 'uses compression': () => assert.match(request.url, /permessage-deflate/) }
  // A login would name the address of the forwarder.
  return { ...client, more, canLogIn: false }
}
