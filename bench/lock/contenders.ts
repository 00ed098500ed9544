/**
 * Wraps Headrace's locks and two lock libraries in a common interface, on one Redis server. Each library is used as its
 * documentation shows.
 */
import { Redis } from 'ioredis'
import { Mutex } from 'redis-semaphore'
import { createLock, IoredisAdapter } from 'redlock-universal'
import { redisLocks } from 'headrace/redis'
import { createLocks } from 'headrace/lock'
import { type Server, startRedis } from '../../test/support/dev-servers/servers.ts'

export interface BenchLocks {
  /** Waits until the lock on the key is acquired. Resolves with a function that releases the lock. */
  take(key: string): Promise<() => Promise<unknown>>
  close(): Promise<void>
}

export type OpenLocks = (url: string) => BenchLocks

const ttlMs = 30_000
const waitMs = 120_000

export const contenders = {
  headrace(url) {
    const locks = createLocks(redisLocks({ url, timeoutMs: 10_000 }), { ttlMs, waitMs })
    return {
      async take(key) {
        const lease = await locks.acquire(key)
        return () => lease.release()
      },
      close: () => locks.close(),
    }
  },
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
} satisfies Record<string, OpenLocks>

/** Returns a Redis server that all contenders of a comparison share. */
export function sharedRedis() {
  let users = 0
  let running: Promise<Server> | null = null
  let admin: Redis | null = null
  return {
    async enter(): Promise<string> {
      users += 1
      running ??= startRedis()
      const server = await running
      admin ??= new Redis(server.url)
      return server.url
    },
    /** Returns the number of commands that clients have sent since Redis started. Commands that run inside Lua scripts are not counted. */
    async calls(): Promise<number> {
      const info = (await admin?.info('commandstats')) ?? ''
      const counted = [...info.matchAll(/^cmdstat_(set|get|eval|evalsha):calls=(\d+)/gm)]
      // Redis also counts the SET and GET commands inside scripts. No contender's script uses SET, but the libraries' scripts use
      // GET, so GET is excluded.
      return counted.filter(([, name]) => name !== 'get').reduce((sum, [, , calls]) => sum + Number(calls), 0)
    },
    async leave(): Promise<void> {
      users -= 1
      if (users > 0 || running === null) return
      admin?.disconnect()
      const server = await running
      running = null
      admin = null
      await server.stop()
    },
  }
}
