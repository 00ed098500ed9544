/** A TCP proxy for tests that reads along: it delays, changes or cuts at a certain word of a protocol. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { onFinished } from '../../../test/support/concurrent.ts'

/** What is passed on for a piece; null cuts its connection. Later pieces of that way wait for it. `up` is towards the server. */
export type Interceptor = (chunk: Buffer, direction: 'up' | 'down') => Buffer | null | Promise<Buffer>

/** The url that leads to the server through `intercept`, until the test ends. `keepsOpen`: a client that says goodbye hears none. */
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

/** The url of a PostgreSQL server on which every error that a function raises looks like one of the server itself. */
export const urlWithServerErrors = (url: string): Promise<string> =>
  interceptedUrl(url, (chunk, direction) =>
    direction === 'down' ? Buffer.from(chunk.toString('latin1').replaceAll('Rexec_stmt_raise', 'Rother_c_routine'), 'latin1') : chunk,
  )
