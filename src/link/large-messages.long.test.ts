/** Tests the link with messages that are far larger than a socket's buffer. */
import { connect, createServer, type Socket } from 'node:net'
import { expect, onTestFinished, test, vi } from 'vitest'
import { LinkClient } from './client.ts'
import type { Link } from './contract.ts'
import { textBytesMax } from './frames.ts'
import { LinkServer } from './server.ts'

const mebibyte = 1024 * 1024

/** Connects an edge to a fake owner. The input of a query is a number, and the owner responds with that many bytes. */
async function linked() {
  const seen = { asked: 0, lost: 0 }
  const ask: Link['ask'] = async ({ input }) => {
    seen.asked += 1
    return 'x'.repeat(Number(input))
  }
  const owner = { describe: async () => ({ name: 'test' }), ask } as unknown as Link
  const ownersEnds: Socket[] = []
  const server = await LinkServer.open(owner, {
    at: { host: '127.0.0.1', port: 0 },
    createServer: (accept) => createServer(accept).on('connection', (socket) => ownersEnds.push(socket)),
  })
  onTestFinished(() => server.close())
  const socket = connect(server.port, '127.0.0.1')
  const bounds = { unavailableMsMax: 60_000, waitingMax: 1_000, waitingUnitsMax: 1_000_000 }
  const edge = new LinkClient({ ...bounds, connect: () => (socket.destroyed ? null : socket), onDisconnect: () => void seen.lost++ })
  onTestFinished(() => edge.close())
  await edge.describe()
  const bytesOf = async (bytes: number): Promise<number> =>
    (await edge.ask({ query: 'q', tenant: '', caller: '', input: `${bytes}` })).length
  return { seen, edge, server, socket, ownersEnd: ownersEnds[0] as Socket, bytesOf }
}

test.each([
  ['one large response', [70 * mebibyte]],
  ['many simultaneous responses', Array.from({ length: 700 }, (_, n) => 100_000 + n)],
])('an edge that keeps reading stays connected while it receives %s', async (_name, sizes) => {
  const { seen, bytesOf } = await linked()
  expect(await Promise.all(sizes.map(bytesOf))).toEqual(sizes)
  expect(await bytesOf(1)).toBe(1)
  expect(seen).toEqual({ asked: sizes.length + 1, lost: 0 })
})

test('a query whose response is too large for a frame is refused, and is not retried', async () => {
  const { seen, bytesOf } = await linked()
  await expect(bytesOf(textBytesMax + 2 * mebibyte)).rejects.toMatchObject({ code: 'message-too-large' })
  expect(seen).toEqual({ asked: 1, lost: 0 })
})

test('a command or query that is too large for a frame is refused without being sent', async () => {
  const { seen, edge, bytesOf } = await linked()
  const message = { tenant: '', caller: '', input: 'x'.repeat(textBytesMax + 2 * mebibyte) }
  const refused = vi.fn()
  const flags = { patient: false, prompt: false, again: false, suspect: false }
  edge.take({ ...message, ...flags, command: 'c', id: '1' }, { refused, settled: () => {}, kept: () => {} })
  expect(refused.mock.calls).toMatchObject([[{ code: 'body-too-large' }]])
  await expect(edge.ask({ ...message, query: 'q' })).rejects.toMatchObject({ code: 'body-too-large' })
  expect(await bytesOf(1)).toBe(1)
  expect(seen).toEqual({ asked: 1, lost: 0 })
})

test('the owner stops reading from an edge with many unread replies, and disconnects it after ten seconds', async () => {
  const { socket, ownersEnd, bytesOf } = await linked()
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  onTestFinished(() => void vi.useRealTimers())
  socket.pause()
  bytesOf(100 * mebibyte).catch(() => undefined)
  while (!ownersEnd.isPaused() && !ownersEnd.destroyed) await new Promise(setImmediate)
  vi.advanceTimersByTime(9_000)
  expect(ownersEnd.destroyed).toBe(false)
  vi.advanceTimersByTime(1_000)
  expect(ownersEnd.destroyed).toBe(true)
})

test('a closing link server delivers its replies, including the bytes that are still buffered', async () => {
  const { server, socket, ownersEnd, bytesOf } = await linked()
  socket.pause()
  const result = bytesOf(20 * mebibyte)
  await expect.poll(() => ownersEnd.writableLength).toBeGreaterThan(0)
  // Fake the timers, so that the timeout of `close()` cannot drop the connection.
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
  const closing = server.close()
  socket.resume()
  expect(await result).toBe(20 * mebibyte)
  await closing
})
