/** Stops, kills and disconnects the PostgreSQL server of a queue while messages are being published and acknowledged. */
import { randomBytes } from 'node:crypto'
import pg from 'pg'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { postgresQueue } from './engine.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { createQueue, type Queue } from '../index.ts'
import { createRandom } from '../../../std/random.ts'
import { type Server, serverMissing, startPostgres } from '../../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../../test/support/tcp-proxy.ts'
import { skipSuffix, fill, smallDisk, whyNoSmallDisk } from '../../../../test/crash/disk.ts'
import { testSeed } from '../../../../test/support/random-seed.ts'

const missing = serverMissing('postgres')
const noDisk = whyNoSmallDisk()
const rounds = 50
const keys = 8
/** The timeout of calls and the duration of leases. It is shorter than some injected faults, but longer than a stall of a busy machine. */
const timeoutMs = 3_000
/** Each round publishes one message per key and one message without a key. */
const total = rounds * (keys + 1)

describe.skipIf(missing !== null)(`a queue on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let proxy: TcpProxy
  const open: Queue[] = []
  beforeEach(async () => {
    server = await startPostgres()
    proxy = await TcpProxy.to(server.port)
    const longTimeoutQueue = createQueue({ engine: postgresQueue({ url: server.url, timeoutMs: 60_000 }) })
    await longTimeoutQueue.declare('orders', { partitions: 3 })
    await longTimeoutQueue.close()
  })
  afterEach(async () => {
    await Promise.all(open.splice(0).map((queue) => queue.close()))
    await proxy.close()
    await server.stop()
  })

  const queueOf = (): Queue => {
    const url = server.url.replace(String(server.port), String(proxy.port))
    const queue = createQueue({
      engine: postgresQueue({ url, timeoutMs }),
      publishTimeoutMs: 60_000,
      retryMaxMs: 200,
      onError: () => {},
    })
    open.push(queue)
    return queue
  }

  /** Publishes and consumes messages while `harm` injects faults. Checks that every confirmed message arrives, in order per key. */
  const survives = async (harm: (reached: (count: number) => Promise<void>) => Promise<void>): Promise<void> => {
    const [sender, receiver] = [queueOf(), queueOf()]
    await sender.declare('orders', { partitions: 3 })
    const first = new Map<string, number[]>()
    const ids = new Set<string>()
    const waiting: { readonly count: number; readonly resolve: () => void }[] = []
    await receiver.consumer.run<number>(
      'orders',
      ({ id, key, value }) => {
        // Delivery is at least once, so ignore messages whose id has been seen before.
        if (ids.has(id)) return
        ids.add(id)
        first.set(key, [...(first.get(key) ?? []), value])
        for (const each of waiting) if (ids.size >= each.count) each.resolve()
      },
      { leaseTtlMs: timeoutMs, shareEveryMs: 50, retryBaseMs: 10, retryMaxMs: 200 },
    )
    const reached = (count: number): Promise<void> =>
      new Promise((resolve) => {
        waiting.push({ count, resolve })
        if (ids.size >= count) resolve()
      })
    const sending = (async () => {
      for (let value = 0; value < rounds; value++) {
        const withKeys = Array.from({ length: keys }, (_, key) => ({ key: `k${key}`, id: `m-${key}-${value}` }))
        await Promise.all([...withKeys, { id: `free-${value}` }].map((options) => sender.producer.publish('orders', value, options)))
      }
    })()
    await Promise.all([harm(reached), sending])
    await reached(total)
    for (let key = 0; key < keys; key++) expect(first.get(`k${key}`)).toEqual(Array.from({ length: rounds }, (_, value) => value))
    await expect
      .poll(async () => (await (await sender.topic('orders')).counts()).reduce((sum, { depth }) => sum + depth, 0), { timeout: 60_000 })
      .toBe(0)
  }

  it('loses and reorders nothing when the server is restarted gracefully and then killed with SIGKILL', () =>
    survives(async (reached) => {
      await reached(60)
      await server.restart()
      await reached(180)
      await server.restart({ hard: true })
    }))

  it('loses and reorders nothing when its connections are cut repeatedly', () =>
    survives(async (reached) => {
      const random = createRandom(testSeed)
      for (let count = 20; count < total - 40; count += random.between(20, 50)) {
        await reached(count)
        proxy.drop()
      }
    }))

  it('loses and reorders nothing when the server is paused for longer than the leases and timeouts', () =>
    survives(async (reached) => {
      await reached(60)
      server.pause()
      try {
        await new Promise((resolve) => setTimeout(resolve, 2 * timeoutMs))
      } finally {
        server.resume()
      }
    }))

  it("loses and reorders nothing when the server's responses are withheld for longer than the timeout", () =>
    survives(async (reached) => {
      await reached(60)
      // The server executes the requests, but its responses never reach the clients.
      proxy.hold('down')
      await new Promise((resolve) => setTimeout(resolve, 1.3 * timeoutMs))
      proxy.drop()
      proxy.heal()
    }))
})

describe.skipIf(missing !== null || noDisk !== null)(`a queue on PostgreSQL with a full disk${skipSuffix(missing ?? noDisk)}`, () => {
  it('refuses messages that cannot be stored, loses no confirmed message, and recovers when space is freed', async ({ onTestFinished }) => {
    const folder = smallDisk(256 * 1024 ** 2, onTestFinished)
    const usual = process.env['TMPDIR']
    process.env['TMPDIR'] = folder
    const server = await startPostgres({ args: ['-c', 'max_wal_size=64MB', '-c', 'min_wal_size=64MB', '-c', 'wal_recycle=on'] }).finally(
      () => {
        if (usual === undefined) delete process.env['TMPDIR']
        else process.env['TMPDIR'] = usual
      },
    )
    onTestFinished(() => server.stop())
    // Switch to a new WAL segment, so that the WAL has free space. A server that cannot write its WAL shuts down, and the queue
    // cannot restart it.
    const admin = new pg.Client(server.url)
    await admin.connect()
    await admin.query('select pg_switch_wal()')
    await admin.end()
    const queue = createQueue({ engine: postgresQueue({ url: server.url }), publishTimeoutMs: 500, onError: () => {} })
    onTestFinished(() => queue.close())
    const topic = await queue.declare('orders', { partitions: 2 })
    const confirmed: string[] = []
    const refused: string[] = []
    let next = 0
    const publish = async (): Promise<void> => {
      const id = `m-${next++}`
      try {
        // The body is random, because PostgreSQL would compress any other data.
        await queue.producer.publish('orders', randomBytes(30_000).toString('base64'), { id, key: `k${next % 4}` })
        confirmed.push(id)
      } catch (error) {
        if (!HeadraceError.is(error)) throw error
        refused.push(error.code)
      }
    }
    while (confirmed.length < 20) await publish()
    const free = fill(folder, 0)
    for (const enough = refused.length + 3; refused.length < enough;) await publish()
    free()
    await expect
      .poll(
        async () => {
          const before = confirmed.length
          await publish()
          return confirmed.length - before
        },
        { timeout: 30_000 },
      )
      .toBe(1)
    const handled = new Set<string>()
    const consumption = await queue.consumer.run('orders', ({ id }) => void handled.add(id))
    await expect.poll(() => confirmed.filter((id) => !handled.has(id)), { timeout: 60_000 }).toEqual([])
    await expect.poll(async () => (await topic.counts()).reduce((sum, { depth }) => sum + depth, 0), { timeout: 60_000 }).toBe(0)
    await consumption.close()
  })
})
