import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { expect, it, onTestFinished, vi } from 'vitest'
import type { Link } from './contract.ts'
import { FrameWriter } from './frames.ts'
import { linkVersion, toOwner } from './protocol.ts'
import { LinkServer } from './server.ts'

it('a closing link server detects that the edge has closed, even if an unread request came first', { timeout: 10_000 }, async () => {
  const link = { describe: async () => ({ name: 'test' }) } as unknown as Link
  const server = await LinkServer.open(link, { at: { host: '127.0.0.1', port: 0 } })
  const edge = connect({ port: server.port, host: '127.0.0.1' })
  edge.resume()
  await once(edge, 'connect')
  const hello = new FrameWriter()
  hello.begin(toOwner.hello)
  hello.number(linkVersion)
  hello.number(1)
  edge.write(hello.take())
  await once(edge, 'data')
  server.pause()
  const request = new FrameWriter()
  request.begin(toOwner.request)
  request.number(1)
  request.text('outcome')
  request.text('[]')
  edge.write(request.take())
  // Fake the timers, so that the timeout of `close()` cannot drop the connection.
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
  await server.close()
})

it('a closing link server does not wait indefinitely for an unresponsive edge', { timeout: 10_000 }, async () => {
  const link = { describe: async () => ({ name: 'test' }) } as unknown as Link
  const server = await LinkServer.open(link, { at: { host: '127.0.0.1', port: 0 } })
  // With `allowHalfOpen`, this edge never closes its side of the connection.
  const edge = connect({ port: server.port, host: '127.0.0.1', allowHalfOpen: true })
  onTestFinished(() => void edge.destroy())
  await once(edge, 'connect')
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
  const closed = vi.fn()
  const closing = server.close().then(closed)
  await vi.advanceTimersByTimeAsync(1_000)
  expect(closed).not.toHaveBeenCalled()
  // Advance a little past the timeout. The timeout fires only after a further timer, which lets pending input be read first.
  await vi.advanceTimersByTimeAsync(1_100)
  await closing
})

it('a link server survives errors from accepting connections', async () => {
  const link = { describe: async () => ({ name: 'test' }) } as unknown as Link
  const listening = createServer()
  const server = await LinkServer.open(link, { at: { host: '127.0.0.1', port: 0 }, createServer: () => listening })
  onTestFinished(() => server.close())
  for (const _time of [1, 2]) expect(() => listening.emit('error', new Error('accept ENFILE'))).not.toThrow()
})

it('when a node reconnects, its previous connection is closed and other nodes stay connected', async () => {
  const link = { describe: async () => ({ name: 'test' }) } as unknown as Link
  const server = await LinkServer.open(link, { at: { host: '127.0.0.1', port: 0 }, toNodes: true })
  onTestFinished(() => server.close())
  const greeted = async (client: number) => {
    const node = connect({ port: server.port, host: '127.0.0.1' })
    const hello = new FrameWriter()
    hello.begin(toOwner.hello)
    hello.number(linkVersion)
    hello.number(client)
    node.write(hello.take())
    await once(node, 'data')
    return node
  }
  const [other, last] = [await greeted(2), await greeted(1)]
  const [, next] = await Promise.all([once(last, 'close'), greeted(1)])
  expect([other.destroyed, next.destroyed]).toEqual([false, false])
})
