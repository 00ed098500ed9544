/**
 * Sends a PostgreSQL cancel request, which stops a running statement, on a separate connection. See
 * https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-CANCELING-REQUESTS
 *
 * Anyone who intercepts the request can cancel every statement of the session. The request must therefore use the same
 * encryption and certificate checks as the session, or not be sent at all.
 *
 * The client waits for the server to close the connection. PgBouncer drops a cancel request whose sender has
 * disconnected, and version 1.18 crashes if it was forwarding the request at that moment.
 */
import { connect, type Socket } from 'node:net'
import { type ConnectionOptions, connect as connectTls } from 'node:tls'
import type { PoolClient } from 'pg'
import { serverName } from '../tls.ts'

interface Session {
  readonly host: string
  readonly port: number
  readonly ssl?: boolean | ConnectionOptions
  readonly sslNegotiation?: string
  readonly processID?: number
  readonly secretKey?: number
}

const cancelCode = 80877102
const sslCode = 80877103
/** How long a cancel request waits while a pooler waits for an unresponsive server. This does not keep the process alive. */
const proxiedMsMax = 60_000

/**
 * Sends the cancel request, and closes the socket after `timeoutMs` of inactivity (`proxiedMsMax` behind a proxy). The
 * server sends no response, so it is unknown whether the request has arrived.
 */
export function requestCancel(client: PoolClient, timeoutMs: number, isProxied: boolean): void {
  const { host, port, ssl, sslNegotiation, processID, secretKey } = client as unknown as Session
  if (typeof processID !== 'number' || typeof secretKey !== 'number') return
  const request = message(cancelCode, processID, secretKey)
  const withSocketTimeout = (socket: Socket): Socket => {
    if (isProxied) socket.unref()
    socket.setTimeout(isProxied ? proxiedMsMax : timeoutMs, () => socket.destroy())
    return socket.on('error', () => socket.destroy())
  }
  const socket = withSocketTimeout(host.startsWith('/') ? connect(`${host}/.s.PGSQL.${port}`) : connect(port, host))
  if (!ssl) {
    socket.write(request)
    socket.resume()
    return
  }
  const isDirect = sslNegotiation === 'direct'
  const encrypt = (): void => {
    // Copy the private key explicitly, because `pg` makes that property non-enumerable.
    const own = ssl === true ? {} : { ...ssl, key: ssl.key }
    const names = { ...serverName(host), ...(isDirect ? { ALPNProtocols: ['postgresql'] } : {}) }
    try {
      const secure = withSocketTimeout(connectTls({ host, ...own, ...names, socket }, () => secure.write(request)))
      secure.resume()
    } catch {
      socket.destroy()
    }
  }
  if (isDirect) socket.once('connect', encrypt)
  else socket.once('data', (response) => (response.toString() === 'S' ? encrypt() : socket.destroy())).write(message(sslCode))
}

/** Encodes a protocol message: its length, followed by the numbers as four-byte integers. */
function message(...numbers: readonly number[]): Buffer {
  const bytes = Buffer.alloc(4 * (numbers.length + 1))
  for (const [place, number] of [bytes.length, ...numbers].entries()) bytes.writeInt32BE(number, 4 * place)
  return bytes
}
