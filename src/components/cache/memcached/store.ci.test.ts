import { once } from 'node:events'
import { connect } from 'node:net'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { afterTest } from '../../../../test/support/apps.ts'
import { cached, createCache } from '../index.ts'
import { emptyRead } from '../contract.ts'
import { floorKeepMs } from '../../../../test/support/cache/conformance-client.ts'
import { cacheConformance } from '../../../../test/support/cache/conformance.ts'
import { type Server, serverMissing, startMemcached } from '../../../../test/support/dev-servers/servers.ts'
import { memcachedCache } from './store.ts'

const missing = serverMissing('memcached')

describe.skipIf(missing !== null)(`the cache on Memcached${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  beforeAll(async () => {
    server = await startMemcached()
  })
  afterAll(() => server.stop())

  /** Sends one line of the Memcached protocol to the server, and returns the response. */
  const sendCommand = async (line: string): Promise<string> => {
    const socket = connect(server.port, '127.0.0.1')
    socket.write(`${line}\r\n`)
    const [reply] = await once(socket, 'data')
    socket.destroy()
    return String(reply)
  }
  const remainingTtlMs = async (key: string): Promise<number> =>
    1_000 * Number(/^HD t(\d+)/.exec(await sendCommand(`mg headrace:k:${key} t`))?.[1])
  const store = (options = {}) => memcachedCache({ url: server.url, timeoutMs: 20_000, ...options })

  cacheConformance({ describe, it }, 'memcached', {
    open: async (port = server.port) => memcachedCache({ url: `memcached://127.0.0.1:${port}`, timeoutMs: 20_000 }),
    port: () => server.port,
    remainingTtlMs,
    evict: async (key) => void (await sendCommand(`delete headrace:k:${key}`)),
  })

  it('keeps a stale value for `staleIfErrorMs`, even after a load has failed', async () => {
    const open = () => createCache({ store: store(), storeTimeoutMs: 20_000, ttlMs: 1, staleIfErrorMs: 3_600_000, l1: false })
    const [one, other] = [open(), open()]
    await one.get('stale', () => 'value')
    const fails = vi.fn(() => Promise.reject(new Error('away')))
    await expect.poll(() => other.get('stale', fails).then(() => fails.mock.calls.length), { interval: 2 }).toBeGreaterThan(0)
    for (const cache of [one, other]) await cache.close()
    expect(await remainingTtlMs('main:stale')).toBeGreaterThan(3_000_000)
  })

  it('allows a value with a lower version to replace a value that was cleared', async () => {
    const cache = createCache({ store: store({ prefix: 'lower:' }), storeTimeoutMs: 20_000, l1: false })
    const get = (version: number): Promise<number> => cache.get('a', () => cached(version, { version }))
    await get(41)
    await cache.clear()
    expect([await get(30), await get(31)]).toEqual([30, 30])
    await cache.close()
  })

  it('loads a key once for several caches that request it concurrently', async () => {
    const caches = Array.from({ length: 4 }, () => createCache({ store: store(), storeTimeoutMs: 20_000, leaseMs: 20_000 }))
    let loads = 0
    const load = async (): Promise<number> => {
      loads++
      await new Promise((resolve) => setTimeout(resolve, 30))
      return 7
    }
    const values = await Promise.all(caches.flatMap((cache) => Array.from({ length: 100 }, () => cache.get('once', load))))
    expect(new Set(values)).toEqual(new Set([7]))
    expect(loads).toBe(1)
    for (const cache of caches) await cache.close()
  })

  it('fails within its timeout while the server is paused or down, and recovers automatically', async () => {
    const one = store({ timeoutMs: 200 })
    await expect.poll(() => one.read('a')).toBe(emptyRead)
    afterTest(() => server.resume())
    server.pause()
    await expect(one.read('a')).rejects.toMatchObject({ code: 'engine-timeout', message: expect.stringContaining('within 200 ms') })
    server.resume()
    await expect.poll(() => one.read('a')).toBe(emptyRead)
    await server.kill()
    await expect.poll(() => one.read('a').catch((error: { code: string }) => error.code)).toBe('engine-unavailable')
    await server.restart()
    await expect.poll(() => one.read('a')).toBe(emptyRead)
    await one.close()
  })

  it('reports a value that is too large, keeps no old value, and stops other clients from waiting for it', async () => {
    const [one, other] = [store({ itemBytesMax: 4 * 1024 ** 2 }), store()]
    const request = { key: 'large', floor: 3, minVersion: 0, leaseMs: 60_000, refresh: false, floorKeepMs }
    const lease = await one.lease(request)
    const waiting = await other.lease(request)
    if (lease.state !== 'leased' || waiting.state !== 'wait') throw new Error('the lease is not where it should be')
    expect(
      await one.fill({
        key: 'large',
        token: lease.token,
        version: 3,
        raise: false,
        body: Buffer.alloc(2 * 1024 ** 2),
        freshMs: 1_000,
        keepMs: 1_000,
        floorKeepMs,
      }),
    ).toBe('too-large')
    await waiting.filled(60_000)
    expect(await other.read('large')).toMatchObject({ entry: null, floor: 3 })
    await Promise.all([one.close(), other.close()])
  })

  it('serves a value that is too large for Memcached from the load and from L1', async () => {
    const cache = createCache({ store: store(), storeTimeoutMs: 20_000, bytesMax: 64 * 1024 ** 2, compressOverBytes: 2 ** 30 })
    const load = vi.fn(() => 'x'.repeat(1_200_000))
    expect(await cache.get('large', load)).toHaveLength(1_200_000)
    expect(cache.getSync('large')).toHaveLength(1_200_000)
    expect(cache.stats().tooLarge).toBe(1)
    await cache.close()
  })

  it('still returns correct values when the server has too little memory and evicts entries', async () => {
    const small = await startMemcached({ memoryMb: 2 })
    const cache = createCache({
      store: memcachedCache({ url: small.url, timeoutMs: 20_000 }),
      storeTimeoutMs: 20_000,
      l1: false,
      compressOverBytes: 2 ** 30,
    })
    for (let round = 0; round < 2; round++) {
      for (let i = 0; i < 100; i++) expect(await cache.get(`k${i}`, () => `${i}:${'x'.repeat(50_000)}`)).toMatch(new RegExp(`^${i}:x`))
    }
    await cache.close()
    await small.stop()
  })

  it('stores every item with an expiry time, even if its lifetime is below one second', async () => {
    const one = store()
    await one.fill({
      key: 'short',
      token: null,
      version: null,
      raise: false,
      body: Buffer.from('x'),
      freshMs: 100,
      keepMs: 100,
      floorKeepMs,
    })
    expect(await sendCommand('mg headrace:k:short t')).toMatch(/^(HD t[01]|EN)\r\n$/)
    await one.close()
  })

  it('keeps a version floor for the longest time that any of its caches has requested', async () => {
    const one = store()
    const request = { key: 'floored', floor: 3, minVersion: 0, leaseMs: 1_000, refresh: false }
    const lease = await one.lease({ ...request, floorKeepMs: 900_000 })
    await one.lease({ ...request, key: 'other', floorKeepMs: 1_000 })
    if (lease.state === 'leased') await one.release('floored', lease.token)
    expect(await remainingTtlMs('floored')).toBeGreaterThan(800_000)
    await one.close()
  })

  it('treats an item that is not a valid cache record as a miss', async () => {
    const one = store({ prefix: 'odd:' })
    for (const odd of ['', 'x', '{"json":true}', 'H'.repeat(80)]) {
      await sendCommand(`set odd:k:a 0 60 ${odd.length}\r\n${odd}`)
      expect(await one.read('a')).toBe(emptyRead)
    }
    await one.close()
  })

  it('refuses invalid options', () => {
    for (const options of [
      { url: 'memcached://no-port' },
      { url: '127.0.0.1:11211' },
      { prefix: 'a b' },
      { prefix: '' },
      { timeoutMs: 0 },
      { connectionsMax: 0 },
    ]) {
      expect(() => memcachedCache(options)).toThrow(expect.objectContaining({ code: 'option-invalid' }))
    }
  })
})
