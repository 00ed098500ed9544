/**
 * Closes a connection gracefully while the client is still sending. Closing immediately would reset the connection, and
 * the client would lose the unread part of the response (RFC 9112, section 9.6).
 */
import type { IncomingMessage } from 'node:http'

/** How long incoming data is read and discarded before the socket is destroyed. */
const lingerMsMax = 5_000

export function lingeringClose(body: IncomingMessage): void {
  const { socket } = body
  const timer = setTimeout(() => socket.destroy(), lingerMsMax).unref()
  socket.once('close', () => clearTimeout(timer)).end()
  body.removeAllListeners('readable').resume()
}
