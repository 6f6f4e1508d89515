// Serves @nostr-relay/core with its validator and its SQLite store: serve-core.mjs PORT [HOSTNAME]
// A host name turns logins on, and keeps direct messages from strangers.

import { NostrRelay } from '@nostr-relay/core'
import { EventRepositorySqlite } from '@nostr-relay/event-repository-sqlite'
import { Validator } from '@nostr-relay/validator'
import { WebSocketServer } from 'ws'

const [port, hostname] = process.argv.slice(2)
const store = new EventRepositorySqlite('events.sqlite3')
await store.init()
const relay = new NostrRelay(store, { hostname })
const validator = new Validator()

new WebSocketServer({ host: '127.0.0.1', port: Number(port) }).on('connection', socket => {
  relay.handleConnection(socket)
  socket.on('message', async data => {
    try {
      await relay.handleMessage(socket, await validator.validateIncomingMessage(data))
    } catch (error) {
      socket.send(JSON.stringify(['NOTICE', error instanceof Error ? error.message : String(error)]))
    }
  })
  socket.on('close', () => relay.handleDisconnect(socket))
  socket.on('error', console.error)
})
