/**
 * The request that ends a statement, on a connection of its own.
 * https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-CANCELING-REQUESTS
 *
 * What must hold: whoever reads the request can cancel every statement of the
 * session. So it is encrypted and checked as the session is, or not sent at all.
 *
 * The other side closes the connection. PgBouncer drops a request whose sender has
 * gone, and version 1.18 crashes if it was passing the request on.
 */
import { connect, type Socket } from 'node:net'
import { type ConnectionOptions, connect as connectTls } from 'node:tls'
import type { PoolClient } from 'pg'
import { serverName } from '../tls.ts'

/** What a client of `pg` knows of its session. */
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
/** How long a pooler may wait for a silent server, in milliseconds. That keeps no process from ending. */
const pooledMsMax = 60_000

/** Sends it, and gives up after `timeoutMs` of silence. The server does not answer, so nothing tells whether it has arrived. */
export function requestCancel(client: PoolClient, timeoutMs: number, isPooled: boolean): void {
  const { host, port, ssl, sslNegotiation, processID, secretKey } = client as unknown as Session
  if (typeof processID !== 'number' || typeof secretKey !== 'number') return
  const request = message(cancelCode, processID, secretKey)
  const withSocketTimeout = (socket: Socket): Socket => {
    if (isPooled) socket.unref()
    socket.setTimeout(isPooled ? pooledMsMax : timeoutMs, () => socket.destroy())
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
    // `pg` hides the key from whoever copies the options.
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

/** Its length, and numbers of four bytes. */
function message(...numbers: readonly number[]): Buffer {
  const bytes = Buffer.alloc(4 * (numbers.length + 1))
  for (const [place, number] of [bytes.length, ...numbers].entries()) bytes.writeInt32BE(number, 4 * place)
  return bytes
}
