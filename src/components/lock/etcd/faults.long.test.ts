/** Tests locks on etcd when leases expire, clients die, connections break and data is lost. */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { onFinished, poll } from '../../../../test/support/concurrent.ts'
import { etcdConnection } from '../../../connections/etcd/connection.ts'
import { startRequestProxy } from '../../../../test/support/connections/etcd/request-proxy.ts'
import { pause } from '../../../std/async/backoff.ts'
import { etcdctl, type Server, serverMissing, startEtcd } from '../../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../../test/support/tcp-proxy.ts'
import { createLocks } from '../locks.ts'
import { WriteQueue } from './write-queue.ts'
import { clientAt } from '../../../../test/support/lock/etcd/client.ts'
import { etcdLocks } from './engine.ts'
import { KeyLeases } from './key-leases.ts'

const missing = serverMissing('etcd')

describe.skipIf(missing !== null)(`locks on etcd${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  beforeAll(async () => {
    server = await startEtcd()
  })
  afterAll(() => server.stop())

  const keysUnder = async (prefix: string): Promise<string[]> =>
    (await etcdctl(server, 'get', '--prefix', '--keys-only', prefix)).split('\n').filter((line) => line !== '')

  async function proxied(): Promise<{ readonly proxy: TcpProxy; readonly url: string }> {
    const proxy = await TcpProxy.to(server.port)
    onFinished(() => proxy.close())
    return { proxy, url: `etcd://127.0.0.1:${proxy.port}` }
  }

  it('delete all idle keys, but keep a key whose lease lasts longer than `tokenMemoryMs`', async () => {
    const options = { prefix: 'idle/', tokenMemoryMs: 1_000, clientTtlMs: 2_000 }
    const a = clientAt(server.url, options)
    await a.acquire('held', 1)
    const { token } = (await a.acquire('released', 2, { ttlMs: 1_000 })) as { token: number }
    await a.release('released', 2)
    await a.acquire('left', 3, { ttlMs: 1_000 })
    await a.acquire('left', 4, { waitMs: 1_000 })
    await a.engine.close()
    await poll(() => keysUnder('idle/'), { interval: 500 }).toEqual(['idle/lock/held'])
    const b = clientAt(server.url, options)
    expect(((await b.acquire('released', 1)) as { token: number }).token).toBeGreaterThan(token)
    expect(await b.acquire('held', 2, { waitMs: 0 })).toMatchObject({ state: 'refused' })
  })

  it("grant a dead holder's key to a newly started process, but not before the lease has expired", async () => {
    const ttlMs = 3_000
    const a = clientAt(server.url)
    // Other clients estimate the age of a write from the etcd lease that the write is attached to. This earlier write makes that
    // etcd lease older than the grant under test.
    await a.acquire('earlier', 1)
    await pause(2_500)
    const from = performance.now()
    await a.acquire('cron', 2, { ttlMs })
    await a.engine.close()
    const tryOnce = async (): Promise<string> => (await clientAt(server.url).acquire('cron', 1, { waitMs: 0 })).state
    await poll(tryOnce, { interval: 200, timeout: 30_000 }).toBe('granted')
    expect(performance.now() - from).toBeGreaterThanOrEqual(ttlMs)
  })

  it("skip a waiter that has been unresponsive for `clientTtlMs`, but do not revoke an unresponsive holder's lock", async () => {
    const { proxy, url } = await proxied()
    const [a, b, silent] = [clientAt(server.url), clientAt(server.url), clientAt(url, { clientTtlMs: 2_000 })]
    await silent.acquire('kept', 1)
    await a.acquire('skipped', 1)
    await silent.acquire('skipped', 2)
    await b.acquire('skipped', 1)
    proxy.hold()
    await poll(() => keysUnder(`headrace/client/${silent.engine.client}`), { interval: 200 }).toEqual([])
    await a.release('skipped', 1)
    await poll(() => b.received).toContain(b.id(1))
    expect(await a.acquire('kept', 2, { waitMs: 0 })).toMatchObject({ state: 'refused' })

    proxy.heal()
    await poll(() => silent.received).toContain('gap')
    await poll(async () => (await silent.acquire('skipped', 2)).state).toBe('queued')
    await poll(() => keysUnder(`headrace/client/${silent.engine.client}`)).toHaveLength(1)
  })

  it('keep a live waiter in the queue for longer than `clientTtlMs`', async () => {
    const [a, b] = [clientAt(server.url), clientAt(server.url, { clientTtlMs: 4_000 })]
    await a.acquire('patient', 1)
    await b.acquire('patient', 1)
    await pause(5_500)
    await a.release('patient', 1)
    await poll(() => b.received).toContain(b.id(1))
  })

  it('are granted and extended while every response takes longer than a second', async () => {
    const relay = await startRequestProxy(server.port)
    const a = clientAt(relay.url, { timeoutMs: 10_000 })
    await a.acquire('quick', 1)
    relay.delay(1_200)
    const { token } = (await a.acquire('slow', 2)) as { token: number }
    expect(await a.engine.extend('slow', a.id(2), token, 120_000)).toMatchObject({ held: true })
    expect(JSON.parse(await etcdctl(server, 'get', 'headrace/lock/slow', '-w', 'json')).kvs[0].version).toBe(2)
  })

  it('do not let a series of new processes prolong the lease of a dead holder or the wait of a dead waiter', async () => {
    const dead = clientAt(server.url)
    const from = performance.now()
    await dead.acquire('stretched', 1, { ttlMs: 2_000 })
    await dead.acquire('stretched', 2, { waitMs: 2_000, ttlMs: 1_000 })
    await dead.engine.close()
    // Each new client counts the lease down from the moment that it reads the key, and writes the remaining time back to etcd.
    const visit = async (): Promise<string> => {
      const { acquire, release, engine } = clientAt(server.url)
      const { state } = await acquire('stretched', 1)
      await release('stretched', 1)
      await engine.close()
      return state
    }
    await poll(visit, { interval: 700, timeout: 15_000 }).toBe('granted')
    expect(performance.now() - from).toBeGreaterThanOrEqual(2_000)
  })

  it('fail all queued calls for a key together if the call ahead of them times out on an unresponsive cluster', async () => {
    const { proxy, url } = await proxied()
    const a = clientAt(url, { timeoutMs: 500 })
    proxy.hold()
    const acquire = (number: number): Promise<unknown> => a.acquire('silent', number).catch((error: unknown) => error)
    const first = acquire(0)
    await pause(5)
    const errors = await Promise.all([first, ...Array.from({ length: 39 }, (_, index) => acquire(index + 1))])
    for (const error of errors) expect(error).toMatchObject({ code: 'engine-timeout' })
    // Calls that fail together get the same error.
    expect(new Set(errors.slice(1)).size).toBe(1)
  })

  // The remaining tests keep the server busy, or change all of its data.
  it.each([
    ['deliver a grant that occurred while the watch was broken', false],
    ['report a gap if such a grant was compacted in the meantime', true],
  ])('%s', { concurrent: false }, async (key, isCompacted) => {
    const { proxy, url } = await proxied()
    const [a, b] = [clientAt(server.url), clientAt(url)]
    await a.acquire(key, 1)
    await b.acquire(key, 1)
    proxy.hold()
    proxy.drop()
    await a.release(key, 1)
    await a.acquire(key, 2)
    if (isCompacted)
      await etcdctl(server, 'compact', String(JSON.parse(await etcdctl(server, 'put', 'x', 'x', '-w', 'json')).header.revision))
    proxy.heal()
    await poll(() => b.received).toContain(isCompacted ? 'gap' : b.id(1))
    expect(await b.acquire(key, 1)).toMatchObject({ state: 'granted' })
    // etcd reports the compaction only after it has created the watch. The client then reopens its notification inbox, which is
    // the third write to the inbox key.
    const writesToInbox = async (): Promise<number> => {
      await b.acquire(key, 2)
      return JSON.parse(await etcdctl(server, 'get', `headrace/client/${b.engine.client}`, '-w', 'json')).kvs[0].version
    }
    await poll(writesToInbox).toBeGreaterThanOrEqual(isCompacted ? 3 : 2)
    await b.release(key, 1)
    await a.release(key, 2)
    await poll(() => b.received).toContain(b.id(2))
  })

  it('grant a shared lock to more processes than one etcd transaction can notify', { concurrent: false }, async () => {
    const writer = clientAt(server.url)
    await writer.acquire('crowd', 1)
    const readers = Array.from({ length: 135 }, () => clientAt(server.url))
    for (const reader of readers) await reader.acquire('crowd', 1, { permits: 1 })
    await writer.release('crowd', 1)
    await poll(() => readers.filter(({ received, id }) => !received.includes(id(1))).length).toBe(0)
  })

  it('serve high-latency clients while a low-latency client keeps the key busy', { concurrent: false }, async () => {
    const relay = await startRequestProxy(server.port)
    const [near, reader, writer] = [
      clientAt(server.url),
      clientAt(relay.url, { timeoutMs: 5_000 }),
      clientAt(relay.url, { timeoutMs: 5_000 }),
    ]
    const { token } = (await reader.acquire('busy', 1, { permits: 1 })) as { token: number }
    relay.delay(100)
    let runs = true
    const keepBusy = async (): Promise<void> => {
      for (let number = 0; runs; number++) {
        await near.acquire('busy', number, { permits: 1 })
        await near.release('busy', number)
      }
    }
    const busy = keepBusy()
    try {
      expect(await writer.acquire('busy', 1, { waitMs: 0 })).toMatchObject({ state: 'refused' })
      const calls = [reader.engine.extend('busy', reader.id(1), token, 120_000), writer.acquire('busy', 2)]
      expect(await Promise.all(calls)).toMatchObject([{ held: true }, { state: 'queued' }])
      await reader.release('busy', 1)
      await poll(() => writer.received).toContain(writer.id(2))
    } finally {
      runs = false
      await busy
    }
  })

  it('skip a process that died while it held a claim on the next write, and delete that claim', { concurrent: false }, async () => {
    const connection = etcdConnection({ url: server.url, prefix: 'claimed/', timeoutMs: 20_000 })
    onFinished(() => connection.close())
    await new WriteQueue(connection, new KeyLeases(connection, 600_000), 'dead').wait('claiming', 'key', 'claimed/lock/key', {
      claim: null,
      roundTripMs: 0,
      deadline: Number.POSITIVE_INFINITY,
    })
    const from = performance.now()
    expect(await clientAt(server.url, { prefix: 'claimed/' }).acquire('key', 1)).toMatchObject({ state: 'granted' })
    expect(performance.now() - from).toBeGreaterThanOrEqual(250)
    expect(await keysUnder('claimed/')).toEqual(['claimed/lock/key'])
  })

  it('acquire a new etcd lease immediately if their etcd lease was revoked', { concurrent: false }, async () => {
    const { proxy, url } = await proxied()
    const a = clientAt(url)
    await a.acquire('revoked', 1)
    const [, lease = ''] = /"lease":(\d+)/.exec(await etcdctl(server, 'get', 'headrace/lock/revoked', '-w', 'json')) ?? []
    await etcdctl(server, 'lease', 'revoke', BigInt(lease).toString(16))
    let pieces = 0
    proxy.beforeEachPiece(() => pieces++)
    expect(await a.acquire('not revoked', 2)).toMatchObject({ state: 'granted' })
    expect(pieces).toBeLessThan(100)
  })

  it('continue with higher tokens after etcd has lost all data', { concurrent: false }, async () => {
    const [mine, theirs] = [1, 2].map(() => createLocks(etcdLocks({ url: server.url }), { ttlMs: 600_000, waitMs: 60_000 }))
    onFinished(async () => {
      await Promise.all([mine?.close(), theirs?.close()])
    })
    const old = await mine?.acquire('lost')
    const waiting = theirs?.acquire('lost')
    await poll(() => theirs?.counts.waiting).toBe(1)
    await server.restart({ hard: true, empty: true })
    expect((await waiting)?.token).toBeGreaterThan(old?.token ?? Number.NaN)
    await expect(old?.extend()).rejects.toMatchObject({ code: 'lease-lost' })
    expect(await mine?.tryAcquire('another')).not.toBe(null)
  })
})
