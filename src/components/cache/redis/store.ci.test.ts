import { inspect } from 'node:util'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { type CacheStore, emptyRead } from '../contract.ts'
import { floorKeepMs, StoreClient } from '../../../../test/support/cache/conformance-client.ts'
import { cacheConformance } from '../../../../test/support/cache/conformance.ts'
import { type Server, serverMissing, startRedis } from '../../../../test/support/dev-servers/servers.ts'
import { redisCache, type RedisCacheOptions } from './store.ts'

const missing = serverMissing('redis')

describe.skipIf(missing !== null)(`the cache on Redis${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let admin: Redis
  beforeAll(async () => {
    server = await startRedis()
    admin = new Redis(server.url)
  })
  afterAll(() => {
    admin.disconnect()
    return server.stop()
  })

  cacheConformance({ describe, it }, 'redis', {
    open: async (port = server.port) => redisCache({ url: `redis://127.0.0.1:${port}`, timeoutMs: 20_000 }),
    port: () => server.port,
    remainingTtlMs: (key) => admin.pttl(`headrace:cache:{${key}}`),
    evict: async (key) => void (await admin.del(`headrace:cache:{${key}}`)),
  })

  /** Opens a store with a long timeout, so that a busy test machine is not mistaken for a server failure. */
  const open = (options: RedisCacheOptions = {}): CacheStore => redisCache({ url: server.url, timeoutMs: 20_000, ...options })

  it('wakes waiters with a push notification, long before the lease expires', async () => {
    const [one, other] = [open(), open()]
    const request = { key: 'pushed', floor: 0, minVersion: 0, leaseMs: 3_600_000, refresh: false, floorKeepMs }
    const lease = await one.lease(request)
    const waits: Promise<void>[] = []
    for (let i = 0; i < 20; i++) {
      const result = await other.lease({ ...request, key: `pushed` })
      if (result.state !== 'wait' || lease.state !== 'leased') throw new Error('the lease is not where it should be')
      waits.push(result.filled(request.leaseMs))
    }
    if (lease.state === 'leased')
      await one.fill({
        key: 'pushed',
        token: lease.token,
        version: 1,
        raise: false,
        body: Buffer.from('x'),
        freshMs: 60_000,
        keepMs: 60_000,
        floorKeepMs,
      })
    await Promise.all(waits)
    await Promise.all([one.close(), other.close()])
  })

  it.each([{ keyPrefix: 'app:' }, { stringNumbers: true }])(
    'takes a lease, fills the key and wakes a waiter through a client with the options %j',
    async (options) => {
      const client = new Redis(server.url, options)
      const store = redisCache({ client, prefix: 'own:', timeoutMs: 20_000 })
      onTestFinished(() => store.close().then(() => client.disconnect()))
      const one = new StoreClient(store)
      const token = await one.lease('a', { leaseMs: 600_000 })
      const other = await one.requestLease('a')
      if (other.state !== 'wait') throw new Error('the lease is not where it should be')
      expect(await store.extend('a', token, 600_000)).toBe(true)
      expect(await one.fill('a', token, 1, 'x')).toBe('stored')
      await other.filled(600_000)
    },
  )

  it('sets an expiry time on every Redis key that it writes', async () => {
    const store = open({ prefix: 'ends:' })
    const admin = new Redis(server.url)
    await store.lease({ key: 'a', floor: 3, minVersion: 0, leaseMs: 60_000, refresh: false, floorKeepMs })
    await store.lease({ key: 'a', floor: 3, minVersion: 0, leaseMs: 60_000, refresh: false, floorKeepMs })
    await store.change(
      [
        { kind: 'key', name: 'b', version: 3 },
        { kind: 'tag', name: 't', version: null },
      ],
      60_000,
    )
    await store.fill({
      key: 'c',
      token: null,
      version: null,
      raise: false,
      body: Buffer.from('x'),
      freshMs: 60_000,
      keepMs: 60_000,
      floorKeepMs,
    })
    await store.mark('u', 'stamp')
    await store.claim('n', 'json')
    const keys = await admin.keys('ends:*')
    expect(keys.length).toBe(7)
    for (const key of keys) expect([key, await admin.pttl(key)]).toEqual([key, expect.toSatisfy((ms: number) => ms > 0)])
    admin.disconnect()
    await store.close()
  })

  it('treats a Redis value that is not a cache record as a missing entry', async () => {
    const store = open({ prefix: 'odd:' })
    const admin = new Redis(server.url)
    for (const odd of ['', 'x', 'H', 'H\u0001', '{"json": true}'.repeat(20)]) {
      await admin.set('odd:{a}', odd)
      expect(await store.read('a')).toBe(emptyRead)
      expect((await store.lease({ key: 'a', floor: 0, minVersion: 0, leaseMs: 60_000, refresh: false, floorKeepMs })).state).toBe('leased')
      await admin.del('odd:{a}')
    }
    admin.disconnect()
    await store.close()
  })

  it('refuses a prefix that could alter its Lua scripts', () => {
    for (const prefix of ['', "it's", 'a b', 'x'.repeat(65), 'a{b}'])
      expect(() => redisCache({ url: server.url, prefix })).toThrow(expect.objectContaining({ code: 'option-invalid' }))
  })

  it('reports a wrong password, a missing permission or a read-only replica, without revealing the password', async () => {
    const admin = new Redis(server.url)
    await admin.call('acl', 'setuser', 'reader', 'on', '>open-sesame', '~*', '&*', '+@read', '+@connection', '+subscribe', '+info')
    await admin.call('acl', 'setuser', 'writer', 'on', '>open-sesame', '~*', '&*', '+@all', '-@scripting')
    const failure = async (
      user: string,
      password: string,
      run: (store: CacheStore) => Promise<unknown>,
    ): Promise<{ code: string; message: string }> => {
      const store = open({ url: `redis://${user}:${password}@127.0.0.1:${server.port}` })
      const error = await run(store).then(
        () => ({ code: 'none', message: '' }),
        (reason: unknown) => reason,
      )
      expect(inspect([error, store], { depth: 9, showHidden: true })).not.toContain(password)
      await store.close()
      return error as { code: string; message: string }
    }
    const request = { key: 'a', floor: 0, minVersion: 0, leaseMs: 60_000, refresh: false, floorKeepMs }
    expect(await failure('reader', 'wrong-sesame', (store) => store.read('a'))).toMatchObject({ code: 'engine-refused' })
    expect(await failure('writer', 'open-sesame', (store) => store.lease(request))).toMatchObject({
      code: 'engine-refused',
      message: expect.stringContaining('+eval'),
    })
    expect(await failure('reader', 'open-sesame', (store) => store.lease(request))).toMatchObject({ code: 'engine-refused' })
    await admin.call('replicaof', '127.0.0.1', '1')
    const store = open()
    await expect(store.lease(request)).rejects.toMatchObject({ code: 'engine-unavailable' })
    await admin.call('replicaof', 'no', 'one')
    await store.close()
    admin.disconnect()
  })
})
