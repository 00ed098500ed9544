/**
 * Ends a connection whose client still sends. To close it at once would reset it, and
 * the client would lose what it has not read of the answer (RFC 9112, section 9.6).
 */
import type { IncomingMessage } from 'node:http'

/** How long what comes is read and dropped, in milliseconds. */
const lingerMsMax = 5_000

export function lingeringClose(body: IncomingMessage): void {
  const { socket } = body
  const timer = setTimeout(() => socket.destroy(), lingerMsMax).unref()
  socket.once('close', () => clearTimeout(timer)).end()
  body.removeAllListeners('readable').resume()
}
