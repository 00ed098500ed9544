/** Uses raw sockets and a real app to test the timeouts, the backpressure and the shutdown of connections. */
import type { Socket } from 'node:net'
import { setTimeout } from 'node:timers/promises'
import { describe, expect, test, vi } from 'vitest'
import { type ServeOptions, serve } from '../../src/edge/server/serve.ts'
import { afterTest, Gates, collectEvents, temporaryFolder } from '../support/apps.ts'
import { useSteppedClock } from '../support/stepped-clock.ts'
import { shop } from './fixture.ts'
import { listeningUrl, memoryLog } from './memory-log.ts'
import { postHead, type RawClient, rawClient } from './raw.ts'
import { withMembers } from './wrapped-app.ts'

const order = (name: string, id: string, body = '1', type = 'application/json'): string =>
  postHead(`/commands/${name}`, { 'content-type': type, 'idempotency-key': id, 'content-length': String(body.length) }) + body
const echo = (id: string): string => order('echo.any', id)
const atGate = order('gate.pass', 'g', '{"gate":"g"}')
const linesAtGate = order('gate.pass', 'g', '{"id":"g","input":{"gate":"g"}}\n', 'application/x-ndjson')
/** Returns a response that is larger than the socket buffers of the operating system. */
const unreadResponse = (): Buffer => Buffer.alloc(2 ** 25)
const statuses = ({ received }: RawClient): string[] => received.match(/(?<=HTTP\/1\.1 )\d+/g) ?? []

/** Resolves when the server has closed its side of the connection. The client keeps its own side open. */
const ended = ({ socket }: RawClient): Promise<unknown> => new Promise((resolve) => socket.once('end', resolve).once('close', resolve))

async function open(options: ServeOptions = {}, limits: Parameters<typeof shop>[0] = {}) {
  const gates = new Gates()
  const { log, lines } = memoryLog()
  const server = await serve(shop({ dataDir: temporaryFolder(), gates, ...limits }), { port: 0, logger: log, ...options })
  afterTest(() => server.close())
  afterTest(() => gates.open('g'))
  const sockets: Socket[] = []
  const onRequest = vi.fn()
  server.fastify.server.on('connection', (socket: Socket) => sockets.push(socket)).on('request', onRequest)
  return { server, gates, lines, sockets, onRequest, client: await rawClient(server.url) }
}

describe('connections', () => {
  test('a connection gets 408 if it never sends a byte, or if it sends incomplete headers after a command', async () => {
    const { server, client } = await open({ headersTimeoutMs: 300 })
    await ended(client)
    expect(statuses(client)).toEqual(['408'])
    const slow = await rawClient(server.url)
    slow.send(echo('a'))
    await slow.until(/committed/)
    slow.send(echo('b').slice(0, 40))
    await ended(slow)
    expect(statuses(slow)).toEqual(['200', '408'])
  })

  test('a command may outlast the idle timeout, and its connection then stays open a second longer than announced', async () => {
    const { client, gates } = await open({ headersTimeoutMs: 300, idleTimeoutMs: 10 })
    client.send(atGate)
    await setTimeout(1_200)
    const restsFrom = performance.now()
    gates.open('g')
    await client.until(/committed/)
    client.send('\r\n')
    await ended(client)
    expect(performance.now() - restsFrom).toBeGreaterThan(1_000)
    expect(statuses(client)).toEqual(['200'])
  })

  test('a connection is closed without a response after socketTimeoutMs, whether it is new or has a command in flight', async () => {
    const { server, client } = await open({ socketTimeoutMs: 300, waitMsDefault: 300, waitMsMax: 300, heartbeatMs: 10 })
    client.send(atGate)
    const closed = ended(client)
    const silent = await rawClient(server.url)
    await Promise.all([closed, ended(silent)])
    expect([client.received, silent.received]).toEqual(['', ''])
  })

  test('a shutdown closes idle connections immediately, finishes requests in flight, and refuses later requests', async () => {
    const { server, gates, lines, sockets, client: resting } = await open()
    const [busy, hasty] = [await rawClient(server.url), await rawClient(server.url)]
    resting.send(echo('a'))
    await resting.until(/committed/)
    for (const client of [busy, hasty]) client.send(atGate)
    await gates.reached('g')
    await expect.poll(() => sockets.slice(1).map(({ bytesRead }) => bytesRead)).toEqual([atGate.length, atGate.length])
    const all = Promise.all([ended(busy), ended(hasty), server.close()])
    hasty.send(echo('late'))
    await ended(resting)
    gates.open('g')
    await all
    expect([resting, busy, hasty].map(statuses)).toEqual([['200'], ['200'], ['200', '503']])
    expect(lines.filter(({ level }) => level === 'warn')).toEqual([])
  })

  test('a client that sends requests continuously cannot keep its connection open during a shutdown', async () => {
    const { server, gates, client } = await open()
    client.send(atGate)
    await gates.reached('g')
    client.socket.on('data', () => client.send('GET /queries/stock.many?sku=a HTTP/1.1\r\nHost: x\r\n\r\n'))
    // Disable the closing of idle connections, to simulate a client that is never idle at the moment when they are closed.
    server.fastify.server.closeIdleConnections = () => {}
    const closing = server.close()
    await expect.poll(() => server.fastify.server.listening).toBe(false)
    gates.open('g')
    await closing
    expect(client.received.match(/keep-alive\r/g)).toHaveLength(1)
  })

  test('a shutdown soon disconnects a client that does not read a finished response, and completes a pipelined command', async () => {
    useSteppedClock(10)
    const { server, gates, lines, sockets, onRequest, client: deaf } = await open()
    deaf.send(echo('a'))
    await deaf.until(/committed/)
    deaf.socket.pause()
    sockets[0]?.write(unreadResponse())
    const hasty = await rawClient(server.url)
    hasty.send(atGate)
    await gates.reached('g')
    onRequest.mockClear()
    hasty.send(echo('b'))
    await expect.poll(() => onRequest).toHaveBeenCalled()
    const closing = server.close()
    gates.open('g')
    await Promise.all([closing, ended(hasty)])
    expect(statuses(hasty)).toEqual(['200', '200'])
    expect(lines.filter(({ level }) => level === 'warn')).toEqual([])
  })

  test('a shutdown finishes within its timeout, even if clients keep their connections open and read nothing', async () => {
    const { server, gates, sockets, client } = await open({}, { stopTimeoutMs: 400, handlerTimeoutMs: 100 })
    const [two, deaf] = [await rawClient(server.url), await rawClient(server.url)]
    client.send(atGate)
    two.send(atGate + echo('a'))
    deaf.send(atGate)
    await gates.reached('g')
    await expect.poll(() => sockets[2]?.bytesRead).toBeGreaterThan(0)
    deaf.socket.pause()
    sockets[2]?.write(unreadResponse())
    await server.close()
    expect(sockets.map(({ destroyed }) => destroyed)).toEqual([true, true, true])
  })

  test('a failed start does not wait for its open connections', async () => {
    const app = shop({ dataDir: temporaryFolder() })
    const [begun, failing] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const { log, lines } = memoryLog()
    const fail = async (): Promise<never> => {
      begun.resolve()
      await failing.promise
      throw new Error('no start')
    }
    const serving = serve(withMembers(app, { start: fail }), { port: 0, logger: log, headersTimeoutMs: 600_000, requestTimeoutMs: 600_000 })
    await begun.promise
    const [_silent, resting] = [await rawClient(listeningUrl(lines)), await rawClient(listeningUrl(lines))]
    resting.send(echo('a'))
    await resting.until(/\}$/)
    failing.resolve()
    await expect(serving).rejects.toThrow('no start')
  }, 20_000)

  test('commands that arrive in one write share batches, and all are applied although the client half-closes', async () => {
    const batches = collectEvents('headrace:batch')
    const { client } = await open()
    client.socket.end(Array.from({ length: 200 }, (_, number) => echo(`k${number}`)).join(''))
    await expect.poll(() => batches.reduce((sum, { commands }) => sum + commands, 0)).toBe(200)
    expect(batches.length).toBeLessThan(50)
  })

  test('the server stops reading from a client that never reads its responses', async () => {
    const { client, sockets } = await open()
    client.socket.setNoDelay().pause()
    await expect.poll(() => sockets).toHaveLength(1)
    sockets[0]?.write(unreadResponse())
    // Send each request in a separate write. The id is invalid, so the server refuses each request immediately.
    for (let sent = 0; sent < 500; sent++) {
      client.send(order('echo.any', '"'))
      for (let turn = 0; turn < 3; turn++) await new Promise(setImmediate)
    }
    expect(sockets[0]?.bytesRead).toBeLessThan(client.socket.bytesWritten / 2)
  })

  test('the server stops reading a body from the socket while no handler consumes it', async () => {
    const known = Promise.withResolvers<{ tenant: string }>()
    const check = vi.fn(() => known.promise)
    const { client, sockets } = await open({}, { identify: { headers: [], check } })
    client.send(order('echo.any', 'a', '\n'.repeat(2 ** 22), 'application/x-ndjson'))
    await expect.poll(() => check).toHaveBeenCalled()
    await setTimeout(200)
    const { bytesRead } = sockets[0] as Socket
    known.resolve({ tenant: 'ann' })
    expect(bytesRead).toBeLessThan(2 ** 19)
  })

  test.each([1, 30_000])(
    'a bulk request that is pipelined behind a command releases its slot when the client disconnects: %i bytes',
    async (bytes) => {
      useSteppedClock()
      const { server, client, gates, sockets } = await open({ bulkIdleMs: 200 })
      const places = async () => /^headrace_http_bulk_requests (\d+)$/m.exec(await (await fetch(`${server.url}/metrics`)).text())?.[1]
      client.send(atGate)
      await gates.reached('g')
      client.send(order('echo.any', 'b', `{"id":"b","input":"${'x'.repeat(bytes)}"}\n`, 'application/x-ndjson'))
      await expect.poll(places).toBe('1')
      client.socket.resetAndDestroy()
      await expect.poll(() => sockets[0]?.closed).toBe(true)
      gates.open('g')
      await expect.poll(places, { timeout: 30_000 }).toBe('0')
    },
  )

  test('a bulk response that was blocked by a slow client resumes when the client reads', async () => {
    const { client, gates, sockets } = await open()
    client.send(linesAtGate)
    await gates.reached('g')
    client.socket.pause()
    sockets[0]?.write(unreadResponse())
    const before = sockets[0]?.bytesWritten
    gates.open('g')
    await expect.poll(() => sockets[0]?.bytesWritten).not.toBe(before)
    let tail = ''
    client.socket.removeAllListeners('data').on('data', (text: string) => {
      tail = (tail + text.slice(-300)).slice(-300)
    })
    client.socket.resume()
    await expect.poll(() => tail).toMatch(/"committed".*\r\n0\r\n\r\n$/s)
  })

  test('a response with Connection: close closes the connection, even if the client keeps its side open', async () => {
    const { client, sockets } = await open({ bulkBytesMax: 1_024, lineBytesMax: 64 })
    client.send(order('echo.any', 'a', '\n'.repeat(2_000), 'application/x-ndjson'))
    await client.until(/^HTTP\/1\.1 413.*connection: close.*\}$/s)
    await expect.poll(() => sockets[0]?.destroyed).toBe(true)
  })

  test('a bulk request whose client disconnects before the first response releases its slot, and logs no error', async () => {
    const { server, gates, lines, sockets, client } = await open()
    client.send(linesAtGate)
    await gates.reached('g')
    client.socket.resetAndDestroy()
    await expect.poll(() => sockets[0]?.closed).toBe(true)
    expect(await (await fetch(`${server.url}/metrics`)).text()).toMatch(/^headrace_http_bulk_requests 0$/m)
    expect(lines.filter(({ level }) => level === 'error')).toEqual([])
  })
})
