import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { inspect } from 'node:util'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type Server, serverMissing, startRedis } from '../../../test/support/dev-servers/servers.ts'
import { blockEventLoop } from '../../../test/support/process-pause.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { RedisConnection, type RedisConnectionOptions } from './connection.ts'

const missing = serverMissing('redis')
const password = 'open-sesame-4711'

async function failure(work: Promise<unknown>): Promise<HeadraceError> {
  const error = await work.then(
    () => new Error('it succeeded'),
    (reason: unknown) => reason,
  )
  expect(error).toBeInstanceOf(HeadraceError)
  return error as HeadraceError
}

async function withConnection<T>(options: RedisConnectionOptions, use: (connection: RedisConnection) => Promise<T>): Promise<T> {
  // Use long timeouts, so that a busy test machine is not mistaken for a failing server.
  const connection = new RedisConnection({ timeoutMs: 20_000, connectTimeoutMs: 20_000, ...options })
  try {
    return await use(connection)
  } finally {
    await connection.close()
  }
}

describe('the options of a Redis connection', () => {
  it('refuse a URL that is not a Redis URL, without including it in the error', () => {
    for (const url of [`http://u:${password}@h`, `${password}@@`, `redis//${password}`]) {
      let error: unknown
      try {
        new RedisConnection({ url })
      } catch (reason) {
        error = reason
      }
      expect(HeadraceError.is(error) && error.code).toBe('option-invalid')
      expect(inspect(error, { depth: 9 })).not.toContain(password)
    }
  })

  it('refuse a timeoutMs that is out of range or not a whole number', () => {
    for (const timeoutMs of [0, -1, 1.5, Number.NaN, 1e9])
      expect(() => new RedisConnection({ timeoutMs })).toThrow(/timeoutMs must be a whole number/)
  })
})

describe.skipIf(missing !== null)(`a Redis connection${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  beforeAll(async () => {
    server = await startRedis({ password })
  })
  afterAll(() => server.stop())

  it('sends a burst in order and in few writes, and starts before the burst has ended', () =>
    withConnection({ url: server.url }, async (connection) => {
      await connection.call('connecting', (client) => client.ping())
      const writes = vi.spyOn((connection.client as Redis).stream, '_writev' as never) as unknown as { mock: { calls: [unknown[]][] } }
      const numbers = Array.from({ length: 100 }, (_, index) => index + 1)
      const replies = numbers.map(() => connection.call('counting', (client) => client.incr('burst')))
      expect(await Promise.all(replies)).toEqual(numbers)
      // The first call is written by itself, because no other call is pending.
      expect(writes.mock.calls.map(([chunks]) => chunks.length)).toEqual([8, 8, 16, 32, 35])
    }))

  const ping = (connection: RedisConnection): Promise<string> => connection.call('a ping', (client) => client.ping())
  const responds = (connection: RedisConnection): Promise<void> =>
    expect.poll(() => ping(connection).catch(() => 'not yet'), { interval: 20 }).toBe('PONG')

  it('reports a wrong or missing password as engine-refused, and never prints the password', async () => {
    const wrong = 'wrong-sesame-0815'
    const url = server.url.replace(encodeURIComponent(password), wrong)
    const error = await withConnection({ url }, (connection) => failure(ping(connection)))
    expect(error.code).toBe('engine-refused')
    expect(error.message).toContain('password')
    expect(inspect(error, { depth: 9, showHidden: true })).not.toContain(wrong)
    const without = await withConnection({ url: `redis://127.0.0.1:${server.port}` }, (connection) => failure(ping(connection)))
    expect(without.code).toBe('engine-refused')
    await withConnection({ url: server.url }, async (connection) => {
      expect(inspect(connection, { depth: 9 })).not.toContain(password)
      expect(connection.address).not.toContain(password)
    })
  })

  it('times out every call while the server is paused, and recovers automatically afterwards', async () => {
    await withConnection({ url: server.url, timeoutMs: 150 }, async (connection) => {
      await responds(connection)
      server.pause()
      const errors = await Promise.all([failure(ping(connection)), failure(ping(connection))])
      expect(errors.map((error) => error.code)).toEqual(['engine-timeout', 'engine-timeout'])
      for (const { message } of errors) expect(message).toContain('within 150 ms')
      server.resume()
      await responds(connection)
    })
  })

  it('does not time out a call whose response arrived while the process was paused', async () => {
    await withConnection({ url: server.url, timeoutMs: 150 }, async (connection) => {
      await responds(connection)
      const response = ping(connection)
      await new Promise(setImmediate)
      // Redis responds in the order of the requests. So once `redis-cli` has its response (an authentication error), the response
      // to the test's ping has also arrived.
      execFileSync('redis-cli', ['-p', String(server.port), 'ping'])
      blockEventLoop(150)
      expect(await response).toBe('PONG')
    })
  })

  it('fails calls immediately while the server is down, and reconnects when the server is back', async () => {
    await withConnection({ url: server.url, timeoutMs: 10_000 }, async (connection) => {
      await ping(connection)
      server.pause()
      const hanging = failure(ping(connection))
      await server.kill('SIGKILL')
      expect((await hanging).code).toBe('engine-unavailable')
      // A call that waited for the server would fail with 'engine-timeout'.
      expect((await failure(ping(connection))).code).toBe('engine-unavailable')
      await server.restart()
      await responds(connection)
    })
  })

  it('fails in-flight calls when it closes, also on a client that the app supplied', async () => {
    const client = new Redis(server.url)
    const connection = new RedisConnection({ client, timeoutMs: 60_000 })
    await ping(connection)
    server.pause()
    const hanging = failure(ping(connection))
    await connection.close()
    expect((await hanging).code).toBe('engine-unavailable')
    server.resume()
    expect(await client.ping()).toBe('PONG')
    client.disconnect()
  })

  it('reports why a call was refused: no permission for scripts, a read-only replica, or full memory', async () => {
    const admin = new Redis(server.url)
    await admin.call('acl', 'setuser', 'reader', 'on', '>pw', '~*', '+@read', '+ping', '+info', '+hello')
    const eval1 = (connection: RedisConnection): Promise<unknown> =>
      connection.call('running a script', (client) => client.eval('return 1', 0))
    const denied = await withConnection({ url: `redis://reader:pw@127.0.0.1:${server.port}` }, (connection) => failure(eval1(connection)))
    expect([denied.code, denied.message]).toEqual(['engine-refused', expect.stringContaining('+eval')])
    await admin.call('replicaof', '127.0.0.1', '1')
    const replica = await withConnection({ url: server.url }, (connection) =>
      failure(connection.call('writing', (client) => client.set('a', '1'))),
    )
    expect([replica.code, replica.message]).toEqual(['engine-unavailable', expect.stringContaining('replica')])
    await admin.call('replicaof', 'no', 'one')
    await admin.config('SET', 'maxmemory', '1')
    const full = await withConnection({ url: server.url }, (connection) =>
      failure(connection.call('writing', (client) => client.set('a', '1'))),
    )
    expect([full.code, full.message]).toEqual(['engine-refused', expect.stringContaining('maxmemory')])
    await admin.config('SET', 'maxmemory', '0')
    const wrongType = await withConnection({ url: server.url }, async (connection) => {
      await connection.call('writing', (client) => client.set('text', '1'))
      return failure(connection.call('pushing', (client) => client.lpush('text', '1')))
    })
    expect(wrongType.code).toBe('engine-failed')
    admin.disconnect()
  })

  it('causes no unhandled rejection if it closes just after a subscriber has reconnected', async () => {
    const admin = new Redis(server.url)
    const proxy = await TcpProxy.to(server.port)
    const unhandled: unknown[] = []
    const onUnhandled = (reason: unknown): void => void unhandled.push(reason)
    process.on('unhandledRejection', onUnhandled)
    try {
      const connection = new RedisConnection({ url: server.url.replace(`:${server.port}`, `:${proxy.port}`) })
      const subscriber = connection.subscriber()
      await subscriber.subscribe('news')
      const closed = new Promise((resolve) => subscriber.once('end', resolve))
      subscriber.once('ready', () => {
        // Block the responses, so that the commands that the subscriber has just sent get no response.
        proxy.hold('down')
        void connection.close()
        proxy.drop()
      })
      await admin.call('CLIENT', 'KILL', 'TYPE', 'pubsub')
      await closed
      await new Promise((resolve) => setImmediate(resolve))
      expect(unhandled).toEqual([])
    } finally {
      process.off('unhandledRejection', onUnhandled)
      admin.disconnect()
      await proxy.close()
    }
  })

  it('refuses to open a subscriber after it is closed', async () => {
    const connection = new RedisConnection({ url: server.url })
    await connection.close()
    expect(() => connection.subscriber().disconnect()).toThrow(/is closed/)
  })

  it('closes its own subscribers, and leaves a client that the app supplied open', async () => {
    const client = new Redis(server.url)
    const connection = new RedisConnection({ client })
    const subscriber = connection.subscriber()
    await connection.withTimeout('subscribing', subscriber.subscribe('news'))
    const received = once(subscriber, 'message')
    await connection.call('publishing', (own) => own.publish('news', 'one'))
    expect(await received).toEqual(['news', 'one'])
    const ended = once(subscriber, 'end')
    await connection.close()
    await ended
    expect(await client.ping()).toBe('PONG')
    expect((await failure(ping(connection))).code).toBe('engine-unavailable')
    client.disconnect()
  })
})
