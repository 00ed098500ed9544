/**
 * Answers what never became a request: bytes that are not HTTP, headers that
 * are too large, and clients that are too slow. Requests that came whole before
 * it on the same connection get their own answers first.
 */
import { STATUS_CODES, type ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { problemMediaType, problemOf } from '../routes/problem-document.ts'

const codes: Readonly<Record<string, ErrorCode>> = {
  HPE_HEADER_OVERFLOW: 'headers-too-large',
  ERR_HTTP_REQUEST_TIMEOUT: 'request-timeout',
}

/** Node's own mark on a socket: the answer whose turn it is. */
function currentResponseOf(socket: Socket): ServerResponse | null {
  return (socket as { _httpMessage?: ServerResponse | null })._httpMessage ?? null
}

/** The handler for 'clientError' of an HTTP server. */
export function clientErrorHandler(bulkSockets: WeakSet<Socket>): (error: Error & { code?: string }, socket: Socket) => void {
  /** Connections whose last answers are awaited: Node goes on to complain of each piece that arrives. */
  const ending = new WeakSet<Socket>()
  const refuse = (error: Error & { code?: string }, socket: Socket): void => {
    const response = currentResponseOf(socket)
    if (socket.writable && response?.req.complete === true) {
      ending.add(socket)
      response.once('finish', () => refuse(error, socket))
      return
    }
    // Another head in the middle of an answer would be read as its body.
    if (!socket.writable || response?.headersSent === true) {
      socket.destroy(error)
      return
    }
    const problem = problemOf(new HeadraceError(codes[error.code ?? ''] ?? 'request-malformed'))
    const body = JSON.stringify(problem)
    socket.write(
      `HTTP/1.1 ${problem.status} ${STATUS_CODES[problem.status]}\r\ncontent-type: ${problemMediaType}\r\ncontent-length: ${Buffer.byteLength(body)}\r\nconnection: close\r\n\r\n${body}`,
    )
    socket.destroySoon()
  }
  return (error, socket) => {
    // A bulk request has limits of its own: bulkIdleMs and bulkMsMax.
    if (ending.has(socket) || (error.code === 'ERR_HTTP_REQUEST_TIMEOUT' && bulkSockets.has(socket))) return
    if (error.code === 'ECONNRESET') socket.destroy(error)
    else refuse(error, socket)
  }
}
