import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { LockEngine } from '../contract.ts'
import { lockConformance } from '../../../../test/support/lock/lock-conformance.ts'
import { type Server, serverMissing, startRedis } from '../../../../test/support/dev-servers/servers.ts'
import { redisLocks } from './engine.ts'

const missing = serverMissing('redis')

describe.skipIf(missing !== null)(`locks on Redis${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  beforeAll(async () => {
    server = await startRedis()
  })
  afterAll(() => server.stop())

  // Simulate a crash. Closing the engine cuts its connections without releasing any lock, so once the server has noticed the
  // disconnect, it sees the same state as after `kill -9`.
  const crash = async (engine: LockEngine): Promise<void> => {
    await engine.close()
    const admin = new Redis(server.url)
    await expect.poll(() => admin.pubsub('CHANNELS', `*${engine.client}`), { interval: 2 }).toEqual([])
    admin.disconnect()
  }
  lockConformance({ describe, it }, 'redis', {
    open: async (options) => redisLocks({ url: server.url, timeoutMs: 20_000, ...options }),
    crash,
  })

  it.each([
    [1_000, 3_600_000],
    [3_600_000, 1_000],
  ])('agree on when a lease expires, even if `tokenMemoryMs` is %i in one client and %i in the other', async (...memories) => {
    const [holder, other] = memories.map((tokenMemoryMs) => redisLocks({ url: server.url, tokenMemoryMs })) as [LockEngine, LockEngine]
    const request = { key: `memory:${memories}`, permits: 1, limit: 1, ttlMs: 60_000, waitMs: 0, tokenFloor: 0 }
    await holder.acquire({ ...request, id: `${holder.client}/1` })
    const aMinute = expect.closeTo(60_000, -5)
    expect(await other.list(10_000)).toContainEqual(
      expect.objectContaining({ key: request.key, holders: [expect.objectContaining({ remainingMs: aMinute })] }),
    )
    expect(await other.acquire({ ...request, id: `${other.client}/1` })).toMatchObject({ state: 'refused', endsInMs: aMinute })
    await Promise.all([holder.close(), other.close()])
  })
})
