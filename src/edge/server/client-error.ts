/**
 * Responds to errors that occur before a complete request exists: data that is not HTTP, oversized headers, and clients
 * that are too slow. Earlier complete requests on the same connection receive their responses first.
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

/** Node stores the response that it is sending in a private field of the socket. */
function currentResponseOf(socket: Socket): ServerResponse | null {
  return (socket as { _httpMessage?: ServerResponse | null })._httpMessage ?? null
}

export function clientErrorHandler(bulkSockets: WeakSet<Socket>): (error: Error & { code?: string }, socket: Socket) => void {
  /**
   * Connections that will be closed after their pending responses are sent. Node emits another 'clientError' for every
   * further chunk on such a connection.
   */
  const ending = new WeakSet<Socket>()
  const refuse = (error: Error & { code?: string }, socket: Socket): void => {
    const response = currentResponseOf(socket)
    if (socket.writable && response?.req.complete === true) {
      ending.add(socket)
      response.once('finish', () => refuse(error, socket))
      return
    }
    // Don't send an error response in the middle of another response. The client would read it as part of that response's body.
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
    // The request timeout does not apply to bulk requests, which are limited by `bulkIdleMs` and `bulkMsMax` instead.
    if (ending.has(socket) || (error.code === 'ERR_HTTP_REQUEST_TIMEOUT' && bulkSockets.has(socket))) return
    if (error.code === 'ECONNRESET') socket.destroy(error)
    else refuse(error, socket)
  }
}
