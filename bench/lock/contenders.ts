/**
 * Wraps Headrace's locks and two lock libraries in a common interface, on one Redis server. Each library is used as its
 * documentation shows.
 */
import { Redis } from 'ioredis'
import { Mutex } from 'redis-semaphore'
import { createLock, IoredisAdapter } from 'redlock-universal'
import { redisLocks } from 'headrace/redis'
import { createLocks, type Locks } from 'headrace/lock'

export interface BenchLocks {
  /** Waits until the lock on the key is acquired. Resolves with a function that releases the lock. */
  take(key: string): Promise<() => Promise<unknown>>
  close(): Promise<void>
}

const ttlMs = 30_000
const waitMs = 120_000

export const wrapLocks = (locks: Locks): BenchLocks => ({
  async take(key) {
    const lease = await locks.acquire(key)
    return () => lease.release()
  },
  close: () => locks.close(),
})

export const onRedis = {
  headrace: (url) => wrapLocks(createLocks(redisLocks({ url, timeoutMs: 10_000 }), { ttlMs, waitMs })),
  'redis-semaphore'(url) {
    const client = new Redis(url)
    return {
      async take(key) {
        const mutex = new Mutex(client, key, { lockTimeout: ttlMs, acquireTimeout: waitMs })
        await mutex.acquire()
        return () => mutex.release()
      },
      close: async () => client.disconnect(),
    }
  },
  'redlock-universal'(url) {
    const client = new Redis(url)
    const adapter = new IoredisAdapter(client)
    return {
      async take(key) {
        // Use the fastest mode of redlock-universal. It polls at the same interval as redis-semaphore, which is ten times as
        // often as its default.
        const lock = createLock({ adapter, key, ttl: ttlMs, retryAttempts: waitMs / 10, retryDelay: 10, performance: 'lean' })
        const handle = await lock.acquire()
        return () => lock.release(handle)
      },
      close: async () => client.disconnect(),
    }
  },
} satisfies Record<string, (url: string) => BenchLocks>
