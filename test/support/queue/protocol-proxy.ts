/**
 * A TCP proxy for tests that inspects the traffic. A test can delay or modify data, or cut the connection, when a
 * specific protocol message passes through.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { onFinished } from '../concurrent.ts'

/**
 * Returns the data to forward in place of a chunk, or null to cut the connection. Later chunks in the same direction
 * wait for the result. The direction `up` is from the client to the server.
 */
export type Interceptor = (chunk: Buffer, direction: 'up' | 'down') => Buffer | null | Promise<Buffer>

/**
 * Returns a URL that reaches the server through a proxy, which passes all data to `intercept` until the test ends. With
 * `keepsOpen`, the proxy leaves its side of a connection open after the client has closed its own side.
 */
export async function interceptedUrl(url: string, intercept: Interceptor, { keepsOpen = false } = {}): Promise<string> {
  const target = new URL(url)
  const port = Number(target.port)
  const sockets = new Set<Socket>()
  const pass = (from: Socket, to: Socket, direction: 'up' | 'down'): void => {
    let chain: Promise<unknown> = Promise.resolve()
    sockets.add(from.setNoDelay(true).on('error', () => {}))
    from.on('data', (chunk: Buffer) => {
      chain = chain
        .then(() => intercept(chunk, direction))
        .then((passed) => (passed === null ? [from.destroy(), to.destroy()] : to.write(passed)))
    })
    from.on('close', () => {
      if (!keepsOpen) chain = chain.then(() => to.end())
    })
  }
  const proxy = createServer({ allowHalfOpen: keepsOpen }, (client) => {
    const server = connect(port, '127.0.0.1')
    pass(client, server, 'up')
    pass(server, client, 'down')
  })
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  onFinished(() => {
    proxy.close()
    for (const socket of sockets) socket.destroy()
  })
  target.port = String((proxy.address() as AddressInfo).port)
  return target.href
}

/** Returns the URL of a proxy for PostgreSQL that makes every error raised by a SQL function look like an error of the server itself. */
export const urlWithServerErrors = (url: string): Promise<string> =>
  interceptedUrl(url, (chunk, direction) =>
    direction === 'down' ? Buffer.from(chunk.toString('latin1').replaceAll('Rexec_stmt_raise', 'Rother_c_routine'), 'latin1') : chunk,
  )
