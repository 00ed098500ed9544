import { getEventListeners } from 'node:events'
import pg from 'pg'
import { beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { queueConformance } from '../../../../test/support/queue/conformance.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../../test/support/tcp-proxy.ts'
import { type NewMessage, sharedPartition } from '../contract.ts'
import { type DeadLease, crashableClients } from '../../../../test/support/queue/crash-harness.ts'
import { createQueue, type Delivery } from '../index.ts'
import { postgresQueue, postgresQueueCapabilities } from './engine.ts'
import { PostgresLease } from './lease.ts'
import { Poller } from './poller.ts'

const missing = serverMissing('postgres')
/** The timeout must be long enough for a busy machine, even when a hundred calls wait for a pooled connection. */
const timeoutMs = 60_000

/** Stops the polling until the test ends, so that a waiting `take` depends on notifications. Only for tests that run alone. */
function stopPolling(): void {
  const watch = vi.spyOn(Poller.prototype, 'watch').mockReturnValue(() => {})
  onTestFinished(() => watch.mockRestore())
}

describe.skipIf(missing !== null)(`queues on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  beforeAll(async () => {
    url = await newDatabase('postgres')
  })

  async function runOut(leases: readonly DeadLease[]): Promise<void> {
    const client = new pg.Client(url)
    await client.connect()
    for (const table of ['place', 'member'])
      for (const { topic, group, epoch } of leases)
        await client.query(
          `update headrace_queue_${table} set ends = '-infinity' where topic = (select n from headrace_queue_topic where name = $1) and name = $2 and epoch = $3`,
          [topic, group, epoch],
        )
    await client.end()
  }

  queueConformance({ describe, it: it.concurrent, itAlone: it }, 'postgres', {
    capabilities: postgresQueueCapabilities,
    stopPolling,
    ...crashableClients(() => postgresQueue({ url, timeoutMs }), runOut),
  })

  it('wakes a consumer promptly if a message is put back just as the consumer begins to wait', async () => {
    // A consumer that misses the notification finds the message neither by polling, nor when its `take` ends.
    stopPolling()
    const { take } = PostgresLease.prototype
    const longTake = vi.spyOn(PostgresLease.prototype, 'take').mockImplementation(function (this: PostgresLease, options) {
      return take.call(this, { ...options, waitMs: options.waitMs === 0 ? 0 : 3_600_000 })
    })
    onTestFinished(() => longTake.mockRestore())
    const engine = postgresQueue({ url, timeoutMs })
    const queue = createQueue({ engine })
    try {
      await queue.declare('again')
      let again = (): void => {}
      const fails = ({ attempt }: Delivery): void => {
        if (attempt === 1) throw new Error('once')
        again()
      }
      await queue.consumer.run('again', fails, { retryBaseMs: 1 })
      for (let round = 0; round < 40; round++) {
        const isAgain = new Promise<void>((resolve) => {
          again = resolve
        })
        await queue.producer.publish('again', round)
        await isAgain
      }
    } finally {
      await queue.close()
    }
  })

  it('redelivers keyless messages if the response to a fetch was lost, but not messages that did arrive', async () => {
    const { proxy, address } = await proxied(url)
    const near = postgresQueue({ url, timeoutMs })
    const far = postgresQueue({ url: address, timeoutMs })
    const admin = new pg.Client(url)
    try {
      await admin.connect()
      const definition = { name: 'unheard', partitions: 1, groups: ['g'], messagesMax: 100 }
      const [here, there] = [await near.declare(definition), await far.declare(definition)]
      const publish = (id: string): Promise<unknown> => here.append([{ ...plain, id }])
      const lease = await there.lease({ group: 'g', partition: sharedPartition, ttlMs: 600_000 })
      const take = async (): Promise<string[] | undefined> =>
        (await lease?.take({ messagesMax: 10, bytesMax: 1_000, waitMs: 0 }))?.map(({ id }) => id)
      await publish('a')
      expect(await take()).toEqual(['a'])
      await publish('b')
      proxy.hold('down')
      const lostTake = take().catch((error: unknown) => error)
      const held = async (): Promise<unknown> =>
        (await admin.query("select from headrace_queue_message where id = 'b' and holder is not null")).rows
      await expect.poll(held).toHaveLength(1)
      proxy.drop()
      proxy.heal()
      expect(await lostTake).toMatchObject({ code: 'engine-unavailable' })
      expect(await take()).toEqual(['b'])
      // Simulate a delayed duplicate of an earlier fetch, which reaches the database from a connection that was cut.
      await publish('c')
      const late =
        "select id from headrace_queue_take((select n from headrace_queue_topic where name = 'unheard'), '{-1}', 'g', $1, 0, 10, 1000, 1)"
      expect((await admin.query(late, [lease?.epoch])).rows).toEqual([])
      expect(await take()).toEqual(['c'])
    } finally {
      await Promise.all([near.close(), far.close(), admin.end()])
      await proxy.close()
    }
  })

  it('leaves no abort listener on the signal of a take() that fails to connect', async () => {
    const { proxy, address } = await proxied(url)
    const engine = postgresQueue({ url: address, timeoutMs })
    try {
      const topic = await engine.declare({ name: 'cut', partitions: 1, groups: ['g'], messagesMax: 100 })
      const lease = await topic.lease({ group: 'g', partition: sharedPartition, ttlMs: 600_000 })
      proxy.cut()
      const { signal } = new AbortController()
      await expect(lease?.take({ messagesMax: 10, bytesMax: 1_000, waitMs: 0, signal })).rejects.toMatchObject({
        code: 'engine-unavailable',
      })
      expect(getEventListeners(signal, 'abort')).toEqual([])
    } finally {
      await engine.close()
      await proxy.close()
    }
  })

  it('cancels a delayed message that another transaction is moving into its partition at that moment', async () => {
    const engine = postgresQueue({ url, timeoutMs })
    const pool = new pg.Pool({ connectionString: url })
    const promoting = await pool.connect()
    try {
      const topic = await engine.declare({ name: 'cancelled', partitions: 1, groups: ['g'], messagesMax: 100 })
      await topic.append([{ ...plain, id: 'late', availableAt: Date.now() + 3_600_000 }])
      await topic.reschedule('late', 1)
      await promoting.query("begin; select headrace_queue_promote(n, -1, 'g') from headrace_queue_topic where name = 'cancelled'")
      const cancelled = topic.cancel(['late'])
      const blocked = "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
      await expect.poll(async () => (await pool.query(blocked)).rowCount).toBe(1)
      await promoting.query('commit')
      expect(await cancelled).toBe(1)
      expect((await topic.counts('g')).map(({ depth, delayed }) => depth + delayed)).toEqual([0, 0, 0, 0])
    } finally {
      promoting.release()
      await Promise.all([engine.close(), pool.end()])
    }
  })
})

const plain: NewMessage = { partition: sharedPartition, key: '', id: '', headers: {}, body: '1', publishedAt: 1, availableAt: null }

async function proxied(url: string): Promise<{ readonly proxy: TcpProxy; readonly address: string }> {
  const address = new URL(url)
  const proxy = await TcpProxy.to(Number(address.port))
  address.port = String(proxy.port)
  return { proxy, address: address.href }
}
