// For `node --import`: keeps the HTTP servers of a program on loopback. nostream has no setting for that.

import http from 'node:http'
import net from 'node:net'

/**
 * @this {http.Server}
 * @param {number} port
 */
function listen(port) {
  return net.Server.prototype.listen.call(this, { port, host: '127.0.0.1' })
}

Object.assign(http.Server.prototype, { listen })
