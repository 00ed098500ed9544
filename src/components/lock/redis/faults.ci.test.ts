/** Tests locks under faults of the Redis server: the server loses data, goes down, stops responding, or refuses commands. */
import { inspect } from 'node:util'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { repeatCount } from '../../../../test/support/tiers.ts'
import type { HeadraceError } from '../../../std/errors/errors.ts'
import { createLocks, type Locks } from '../index.ts'
import { type Server, serverMissing, startRedis } from '../../../../test/support/dev-servers/servers.ts'
import { redisLocks, type RedisLocksOptions } from './engine.ts'
import { withoutPolling } from '../../../../test/support/lock/without-polling.ts'

const missing = serverMissing('redis')
/** Opens locks with long timeouts, so that a busy test machine is not mistaken for a server fault. */
const open = (url: string, options: Omit<RedisLocksOptions, 'url'> = {}, ttlMs = 20_000): Locks =>
  createLocks(redisLocks({ url, timeoutMs: 10_000, ...options }), { ttlMs, waitMs: 60_000 })
const failure = (work: Promise<unknown>): Promise<HeadraceError> =>
  work.then(
    () => Promise.reject(new Error('it succeeded')),
    (error: HeadraceError) => error,
  )

describe.skipIf(missing !== null)(`locks on a faulty Redis server${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let admin: Redis
  beforeAll(async () => {
    server = await startRedis()
    admin = new Redis(server.url)
    admin.on('error', () => {})
  })
  afterAll(async () => {
    admin.disconnect()
    await server.stop()
  })

  it('issue increasing tokens across restarts that lose all data, and notify the holder of the lost lease', async () => {
    const [mine, theirs] = [open(server.url), open(server.url)]
    const lease = await mine.acquire('k', { ttlMs: 1_000 })
    let last = lease.token
    for (let round = 0; round < 3; round++) {
      await server.restart({ hard: true })
      const next = await theirs.acquire('k')
      expect(next.token).toBeGreaterThan(last)
      last = next.token
      await next.release()
    }
    if (!lease.signal.aborted) await new Promise((resolve) => lease.signal.addEventListener('abort', resolve))
    expect(lease.held).toBe(false)
    await Promise.all([mine.close(), theirs.close()])
  })

  it("issue increasing tokens after the server's clock is set back, as long as the last token is still stored", async () => {
    const locks = open(server.url)
    const ahead = Date.now() * 1_000 + 3_600_000_000
    await admin.set('headrace:lock:{back}', `f${ahead}`)
    let last = ahead
    for (let round = 0; round < 5; round++) {
      const lease = await locks.acquire('back')
      expect(lease.token).toBeGreaterThan(last)
      last = lease.token
      await lease.release()
    }
    expect(last - ahead).toBeLessThan(100)
    await locks.close()
  })

  it('serve every waiter after Redis restarts without its data', async () => {
    const [mine, theirs] = [open(server.url), open(server.url)]
    await mine.acquire('k')
    let inside = 0
    const served = Promise.all(
      Array.from({ length: 20 }, async (_, caller) => {
        const lease = await (caller % 2 === 0 ? mine : theirs).acquire('k')
        inside += 1
        expect(inside).toBe(1)
        await new Promise((resolve) => setImmediate(resolve))
        inside -= 1
        await lease.release()
      }),
    )
    await expect.poll(() => mine.counts.waiting + theirs.counts.waiting, { interval: 5 }).toBe(20)
    await server.restart({ hard: true })
    await served
    await Promise.all([mine.close(), theirs.close()])
  })

  it('serve every waiter if the data is flushed while the connections stay open', async () => {
    const locks = open(server.url)
    await locks.acquire('k')
    // The waiters are not notified of the flush. They repeat their requests after two thirds of their own lease.
    const waiting = Array.from({ length: 5 }, async () => (await locks.acquire('k', { ttlMs: 1_000 })).release())
    await expect.poll(() => locks.counts.waiting, { interval: 5 }).toBe(5)
    await admin.flushall()
    expect(await Promise.all(waiting)).toHaveLength(5)
    await locks.close()
  })

  it('serve every waiter after the subscription connections are killed', async () => {
    const client = (): Locks => createLocks(redisLocks({ url: server.url, timeoutMs: 10_000 }), withoutPolling)
    const [mine, theirs] = [client(), client()]
    const lease = await theirs.acquire('k')
    const waiting = Array.from({ length: 5 }, () => mine.using('k', () => 1))
    await expect.poll(() => mine.counts.waiting, { interval: 5 }).toBe(5)
    await admin.call('client', 'kill', 'type', 'pubsub')
    // The lock is released while no waiter is subscribed. The release script treats the waiters as dead, so they must request the
    // lock again when the engine reports that notifications may have been lost.
    await lease.release()
    expect(await Promise.all(waiting)).toHaveLength(5)
    await Promise.all([mine.close(), theirs.close()])
  })

  it('lose the lease while Redis is paused, and work again after it resumes', async () => {
    const [mine, theirs] = [open(server.url, { timeoutMs: 200 }), open(server.url)]
    const lease = await mine.acquire('k', { ttlMs: 1_000 })
    server.pause()
    await new Promise((resolve) => lease.signal.addEventListener('abort', resolve))
    expect(lease.held).toBe(false)
    const next = theirs.acquire('k')
    server.resume()
    expect((await next).token).toBeGreaterThan(lease.token)
    await Promise.all([mine.close(), theirs.close()])
  })

  it('never hang while Redis is down: every call finishes within its timeout', async () => {
    const locks = createLocks(redisLocks({ url: server.url, timeoutMs: 200 }), { ttlMs: 3_600_000, waitMs: 3_600_000 })
    const lease = await locks.acquire('held')
    await server.kill('SIGKILL')
    expect((await failure(locks.tryAcquire('k'))).retryable).toBe(true)
    expect((await failure(locks.acquire('k', { waitMs: 300 }))).retryable).toBe(true)
    expect((await failure(locks.list())).retryable).toBe(true)
    await lease.release()
    await locks.close()
    await server.restart()
  })

  it('report missing permissions and a read-only replica, and never include the password in the error', async () => {
    await admin.call('acl', 'setuser', 'plain', 'on', '>pw-plain', '~*', '&*', '+@all', '-@scripting')
    await admin.call('acl', 'setuser', 'mute', 'on', '>pw-mute', '~*', 'resetchannels', '+@all')
    const tryAs = async (user: string): Promise<HeadraceError> => {
      const locks = open(`redis://${user}@127.0.0.1:${server.port}`)
      const error = await failure(locks.acquire(`as:${user}`))
      await locks.close()
      return error
    }
    const holder = open(server.url)
    const held = await holder.acquire('as:mute:pw-mute')
    for (const user of ['plain:pw-plain', 'mute:pw-mute', 'plain:pw-wrong']) {
      const error = await tryAs(user)
      expect([user, error.code]).toEqual([user, 'engine-refused'])
      expect(inspect(error, { depth: 9, showHidden: true })).not.toContain(user.split(':')[1])
    }
    await held.release()
    await admin.call('replicaof', '127.0.0.1', '1')
    expect((await failure(holder.tryAcquire('k'))).message).toContain('replica')
    await admin.call('replicaof', 'no', 'one')
    await holder.close()
  })

  it('refuse a prefix that would produce invalid key names', () => {
    for (const prefix of ['', 'a b', 'a{b', 'x'.repeat(65)]) expect(() => redisLocks({ prefix })).toThrow(/prefix must be/)
  })

  it('isolate locks that have different prefixes', async () => {
    const [a, b] = [open(server.url, { prefix: 'a:' }), open(server.url, { prefix: 'b:' })]
    const leases = [await a.acquire('k'), await b.acquire('k')]
    expect((await a.list()).map((lock) => lock.key)).toEqual(['k'])
    for (const lease of leases) await lease.release()
    await Promise.all([a.close(), b.close()])
  })

  it("need two scripts per hand-off with many waiters in five clients, and serve each client's waiters in order", async () => {
    const waiters = repeatCount({ some: 150, all: 500 })
    const clients = Array.from({ length: 5 }, () =>
      createLocks(redisLocks({ url: server.url, timeoutMs: 60_000 }), { ttlMs: 300_000, waitMs: 100_000 }),
    )
    const first = await (clients[0] as Locks).acquire('crowd')
    const served: number[][] = clients.map(() => [])
    const tokens: number[] = []
    const waiting = Promise.all(
      Array.from({ length: waiters }, async (_, caller) => {
        const client = caller % 5
        const lease = await (clients[client] as Locks).acquire('crowd')
        served[client]?.push(caller)
        tokens.push(lease.token)
        await lease.release()
      }),
    )
    await expect.poll(() => clients.reduce((sum, client) => sum + client.counts.waiting, 0), { interval: 5 }).toBe(waiters)
    await admin.config('RESETSTAT')
    await first.release()
    await waiting
    const stats = await admin.info('commandstats')
    // Count the lock scripts by their GET calls, because each script reads the lock once. Writes to the lock index are left out,
    // because they depend on elapsed time and not on the number of hand-offs.
    const scripts = Number(/cmdstat_get:calls=(\d+)/.exec(stats)?.[1])
    // All waiters were queued before the statistics were reset, so only one release script per waiter is counted.
    expect(scripts).toBeGreaterThanOrEqual(waiters + 1)
    expect(scripts).toBeLessThanOrEqual(waiters + 10)
    for (const order of served) expect(order).toEqual([...order].sort((a, b) => a - b))
    expect(tokens).toEqual([...new Set(tokens)].sort((a, b) => a - b))
    expect(await admin.keys('headrace:lock:{crowd}:*')).toEqual([])
    await Promise.all(clients.map((client) => client.close()))
  })
})
