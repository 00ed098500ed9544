import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type RequestProxy, startRequestProxy } from '../../../../test/support/connections/etcd/request-proxy.ts'
import { etcdctl, type Server, serverMissing, startEtcd } from '../../../../test/support/dev-servers/servers.ts'
import { lockConformance } from '../../../../test/support/lock/lock-conformance.ts'
import type { LockEngine } from '../contract.ts'
import { clientAt } from '../../../../test/support/lock/etcd/client.ts'
import { etcdLocks } from './engine.ts'

const missing = serverMissing('etcd')

describe.skipIf(missing !== null)(`locks on etcd${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  beforeAll(async () => {
    server = await startEtcd()
  })
  afterAll(() => server.stop())

  // Simulate a crash by deleting the client's key immediately. etcd itself deletes that key only after `clientTtlMs`, which
  // `faults.long.test.ts` tests.
  const crash = async (engine: LockEngine): Promise<void> => {
    await engine.close()
    await etcdctl(server, 'del', `headrace/client/${engine.client}`)
  }
  lockConformance({ describe, it }, 'etcd', {
    open: async (options) => etcdLocks({ url: server.url, timeoutMs: 20_000, clientTtlMs: 60_000, ...options }),
    crash,
  })

  /** Runs `call`. The next request that contains `key` is applied by the server, but its response is lost. */
  async function withLostResponse<T>(relay: RequestProxy, key: string, call: () => Promise<T>): Promise<T> {
    const [catching, calling] = [relay.intercept(key), call()]
    const caught = await catching
    await caught.deliver()
    caught.cut()
    return calling
  }

  it('returns the correct result if the response to an acquire or a release is lost', async () => {
    const relay = await startRequestProxy(server.port)
    const a = clientAt(relay.url)
    const result = await withLostResponse(relay, 'unheard', () => a.acquire('unheard', 1))
    expect((await a.engine.status?.('unheard'))?.holders).toMatchObject([{ token: (result as { token: number }).token }])
    expect(await withLostResponse(relay, 'unheard', () => a.release('unheard', 1))).toMatchObject({ held: true })
    expect(await a.engine.status?.('unheard')).toBe(null)
  })

  it('reports a notification gap if the response to a write that grants the lock to its own waiter is lost', async () => {
    const relay = await startRequestProxy(server.port)
    const a = clientAt(relay.url)
    await a.acquire('own', 1)
    await a.acquire('own', 2)
    await withLostResponse(relay, 'lock/own', () => a.release('own', 1))
    expect(a.received).toContain('gap')
  })

  it("does not break the next holder's lease if the response to a break is lost", async () => {
    const relay = await startRequestProxy(server.port)
    const [a, operator] = [clientAt(server.url), clientAt(relay.url)]
    await a.acquire('broken', 1)
    await a.acquire('broken', 2)
    expect(await withLostResponse(relay, a.id(2), () => operator.engine.break('broken'))).toBe(1)
    expect((await a.engine.status?.('broken'))?.holders).toMatchObject([{ id: a.id(2) }])
  })

  it('voids an in-flight grant if the waiter repeats its request, because the waiter times its lease from then', async () => {
    const relay = await startRequestProxy(server.port)
    const [a, b] = [clientAt(relay.url), clientAt(server.url)]
    await a.acquire('late', 1)
    await b.acquire('late', 1)
    await a.engine.status?.('late')
    const [catching, releasing] = [relay.intercept('lock/late'), a.release('late', 1).catch(() => {})]
    const caught = await catching
    await Promise.all([a.engine.close(), releasing])
    expect(await b.release('late', 2)).toEqual({ held: false, tokenBefore: null })
    expect(await b.acquire('late', 1)).toMatchObject({ state: 'queued' })
    await caught.deliver()
    expect((await b.engine.status?.('late'))?.holders).toMatchObject([{ id: a.id(1) }])
  })

  it('honours the lease time that it reports to a waiter which discovers its grant by repeating the request', async () => {
    const [a, b] = [clientAt(server.url), clientAt(server.url)]
    await a.acquire('found', 1)
    await b.acquire('found', 1)
    await a.release('found', 1)
    const requestedAt = performance.now()
    const { remainingMs } = (await b.acquire('found', 1)) as { remainingMs: number }
    const seen = await a.engine.status?.('found')
    expect(performance.now() + (seen?.holders[0]?.remainingMs ?? 0)).toBeGreaterThanOrEqual(requestedAt + remainingMs)
  })

  /** Runs `call`. The next request that contains `key` never reaches the server, so the client sends it again. */
  async function cutOff<T>(relay: RequestProxy, key: string, call: () => Promise<T>): Promise<T> {
    const [catching, calling] = [relay.intercept(key), call()]
    ;(await catching).cut()
    return calling
  }

  it.each(['nothing', 'an earlier holder'])(
    "breaks the holder's lease after a dropped request, if the operator's client has cached %s",
    async (key) => {
      const relay = await startRequestProxy(server.port)
      const [a, operator] = [clientAt(server.url), clientAt(relay.url)]
      await a.acquire(key, 1)
      if (key !== 'nothing') await operator.engine.status?.(key)
      await a.engine.break(key)
      await a.acquire(key, 2)
      expect(await cutOff(relay, `lock/${key}`, () => operator.engine.break(key))).toBe(1)
      expect(await a.engine.status?.(key)).toBe(null)
    },
  )

  it("breaks the next holder's lease if the first break was dropped and the first holder has released the lock", async () => {
    const relay = await startRequestProxy(server.port)
    const [a, operator] = [clientAt(server.url), clientAt(relay.url)]
    await a.acquire('next', 1)
    await a.acquire('next', 2)
    const [catching, breaking] = [relay.intercept(a.id(2)), operator.engine.break('next')]
    const caught = await catching
    const { held } = await a.release('next', 1)
    caught.cut()
    expect(await breaking).toBe(1)
    // If the machine is paused, the retry of the break may arrive before the release. In that case the next holder keeps the lock.
    expect((await a.engine.status?.('next')) === null).toBe(held)
  })

  it('does not report a broken lease as held if its release is sent twice', async () => {
    const relay = await startRequestProxy(server.port)
    const [a, operator] = [clientAt(relay.url), clientAt(server.url)]
    await a.acquire('was broken', 1)
    await operator.engine.break('was broken')
    expect(await cutOff(relay, 'lock/was broken', () => a.release('was broken', 1))).toMatchObject({ held: false })
  })

  it('keeps a waiter that repeated its request after its notification inbox was found to be missing', async () => {
    const relay = await startRequestProxy(server.port)
    const [a, b] = [clientAt(relay.url), clientAt(server.url)]
    await a.acquire('back', 1)
    await b.acquire('back', 1)
    await a.engine.status?.('back')
    await etcdctl(server, 'del', `headrace/client/${b.engine.client}`)
    await expect.poll(() => b.received).toContain('gap')
    // Intercept the write that would leave the lock with no holder and no waiter.
    const [catching, releasing] = [relay.intercept('],[],[]'), a.release('back', 1)]
    const caught = await catching
    await b.acquire('back', 1)
    caught.cut()
    await releasing
    expect((await b.engine.status?.('back'))?.holders).toMatchObject([{ id: b.id(1) }])
  })

  it("extends and releases leases even if a concurrent waiter's notification inbox cannot be opened", async () => {
    const relay = await startRequestProxy(server.port)
    const a = clientAt(relay.url)
    const { token } = (await a.acquire('deaf', 1, { permits: 1 })) as { token: number }
    await a.acquire('deaf', 2, { permits: 1 })
    // The watch on the client's notification inbox needs a separate connection, so refusing new connections makes only the inbox fail.
    relay.refuseNew()
    const calls = [a.acquire('deaf', 3), a.engine.extend('deaf', a.id(1), token, 120_000), a.release('deaf', 2)]
    expect(await Promise.allSettled(calls)).toMatchObject([
      { reason: { code: 'engine-unavailable' } },
      { value: { held: true } },
      { value: { held: true } },
    ])
  })

  it('does not let a later request overtake a waiter whose notification inbox is still opening', async () => {
    const a = clientAt(server.url)
    await a.acquire('opening', 1, { permits: 1 })
    const results = await Promise.all([a.acquire('opening', 2), a.acquire('opening', 3, { permits: 1 })])
    expect(results).toMatchObject([{ state: 'queued' }, { state: 'queued' }])
    await a.release('opening', 1)
    expect((await a.engine.status?.('opening'))?.holders).toMatchObject([{ id: a.id(2) }])
  })

  it('stores a long wait queue compactly, and combines concurrent calls into one write', async () => {
    const a = clientAt(server.url)
    await Promise.all(Array.from({ length: 1_001 }, (_, number) => a.acquire('long', number)))
    const [{ value, version }] = JSON.parse(await etcdctl(server, 'get', 'headrace/lock/long', '-w', 'json')).kvs
    expect(version).toBeLessThan(5)
    expect(Buffer.from(value, 'base64').length).toBeLessThan(15_000)
    expect(await clientAt(server.url).acquire('long', 1)).toEqual({ state: 'full' })
  })

  /** Returns how many of the keys under `prefix` each etcd lease has, in descending order. */
  async function keysPerLease(prefix: string): Promise<number[]> {
    const counts = new Map<string, number>()
    // Lease ids have 64 bits, so JSON.parse would round different ids to the same number.
    for (const [lease] of (await etcdctl(server, 'get', '--prefix', prefix, '-w', 'json')).matchAll(/"lease":\d+/g))
      counts.set(lease, (counts.get(lease) ?? 0) + 1)
    return [...counts.values()].sort((one, other) => other - one)
  }

  it('attaches at most 32 keys to an etcd lease, and keeps a key on its lease when the key is written again', async () => {
    const a = clientAt(server.url, { prefix: 'many/' })
    await a.acquire('first', 1)
    await Promise.all(Array.from({ length: 66 }, (_, number) => a.acquire(`key ${number}`, 1)))
    await a.release('first', 1)
    expect(await keysPerLease('many/')).toEqual([32, 32, 3])
  })

  it('does not overwrite data that another program stores under the same prefix', async () => {
    await etcdctl(server, 'put', 'shared/lock/key', '[1]')
    await expect(clientAt(server.url, { prefix: 'shared/' }).acquire('key', 1)).rejects.toMatchObject({ code: 'engine-failed' })
  })

  it.each([
    [{ urls: 'etcd://one' }, 'option-unknown'],
    [{ prefix: '' }, 'option-invalid'],
    [{ timeoutMs: 0 }, 'option-invalid'],
    [{ waitersMax: 10_001 }, 'option-invalid'],
  ])('refuses the option %o', (options, code) => {
    expect(() => etcdLocks(options as object)).toThrow(expect.objectContaining({ code }))
  })
})
