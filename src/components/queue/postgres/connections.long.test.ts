/** Tests how a queue on PostgreSQL handles connections that stop responding or are closed at critical moments. */
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { retry, isRetryable } from '../../../std/async/retry.ts'
import { timedOut, withTimeout } from '../../../std/async/timeout.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import type { QueueLease } from '../contract.ts'
import { interceptedUrl } from '../../../../test/support/queue/protocol-proxy.ts'
import { type PostgresQueueOptions, postgresQueue } from './engine.ts'

const missing = serverMissing('postgres')
/**
 * The longest time that a test waits. It is far below the engine's timeout, so a call that wrongly waits for that
 * timeout fails the test.
 */
const maxElapsedMs = 20_000
const never = new Promise<never>(() => {})
const withRetry = <T>(call: () => Promise<T>): Promise<T> =>
  retry(call, { shouldRetry: isRetryable, signal: undefined, baseMs: 10, maxMs: 100 })
const take = (lease: QueueLease, signal = new AbortController().signal) =>
  lease.take({ messagesMax: 1, bytesMax: 1_000, waitMs: 0, signal })

describe.skipIf(missing !== null)(`a queue on PostgreSQL with faulty connections${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  let topics = 0
  beforeAll(async () => {
    url = await newDatabase('postgres')
    const engine = postgresQueue({ url, timeoutMs: 60_000 })
    await engine.topics()
    await engine.close()
  })

  async function leased(options: PostgresQueueOptions) {
    const engine = postgresQueue({ timeoutMs: 600_000, ...options })
    onTestFinished(async () => {
      await withTimeout(engine.close(), maxElapsedMs)
    })
    const name = `t${topics++}`
    const topic = await withRetry(() => engine.declare({ name, partitions: 1, groups: ['g'], messagesMax: 10 }))
    const lease = (await withRetry(() => topic.lease({ group: 'g', partition: -1, ttlMs: 60_000 }))) as QueueLease
    return { engine, topic, lease }
  }

  it('opens a new session if LISTEN gets no response', async () => {
    let listens = 0
    const through = await interceptedUrl(url, (piece) => (piece.includes('listen headrace_queue') && listens++ === 0 ? never : piece))
    const { lease } = await leased({ url: through, timeoutMs: 500 })
    expect(
      await withTimeout(
        withRetry(() => take(lease)),
        maxElapsedMs,
      ),
    ).toEqual([])
    expect(listens).toBeGreaterThan(1)
  })

  it('ends a take() when its signal aborts, even while the session does not respond', async () => {
    const caller = new AbortController()
    const through = await interceptedUrl(url, (piece) => {
      if (!piece.includes('listen headrace_queue')) return piece
      caller.abort()
      return never
    })
    const { lease } = await leased({ url: through })
    expect(await withTimeout(take(lease, caller.signal), maxElapsedMs)).toEqual([])
  })

  it('reports engine-unavailable, not queue-closed, if the server terminates the session right after LISTEN', async () => {
    const fields = Buffer.from('SFATAL\0C57P01\0Mterminating connection due to administrator command\0\0')
    const fatal = Buffer.concat([Buffer.from([0x45, 0, 0, 0, fields.length + 4]), fields])
    const through = await interceptedUrl(url, (piece) => (piece.includes('LISTEN\0') ? Buffer.concat([piece, fatal]) : piece))
    const { lease } = await leased({ url: through })
    await expect(take(lease)).rejects.toMatchObject({ code: 'engine-unavailable' })
  })

  it('rejects queued calls on close(), and waits for running statements but not for the server to disconnect', async () => {
    const reply = Promise.withResolvers<void>()
    let requests = 0
    const slow = (piece: Buffer): Buffer | Promise<Buffer> => {
      if (!piece.includes('select paused')) return piece
      requests += 1
      return reply.promise.then(() => piece)
    }
    const { engine, topic } = await leased({ url: await interceptedUrl(url, slow, { keepsOpen: true }), connectionsMax: 2 })
    const running = [topic.isPaused('g'), topic.isPaused('g')]
    const waiting = topic.isPaused('g').catch((error: unknown) => error)
    await expect.poll(() => requests).toBe(2)
    const closed = engine.close()
    const refused = await withTimeout(waiting, maxElapsedMs)
    const second = await withTimeout(engine.close(), 1)
    reply.resolve()
    expect(await Promise.all(running)).toEqual([false, false])
    expect([refused, second, await withTimeout(closed, maxElapsedMs)]).toMatchObject([{ code: 'queue-closed' }, timedOut, undefined])
  })
})
