import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { type Server, serverMissing, startPostgres } from '../../../../test/support/dev-servers/servers.ts'
import { type NewMessage, type QueueLease, type QueueMessage, type QueueTopic, sharedPartition } from '../contract.ts'
import { TcpProxy } from '../../../../test/support/tcp-proxy.ts'
import { createQueue } from '../index.ts'
import { postgresQueue } from './engine.ts'

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`a crash of PostgreSQL under a queue${missing === null ? '' : ` (${missing})`}`, () => {
  const limits = { messagesMax: 10, bytesMax: 1_000, waitMs: 0 }
  let server: Server
  let topic: QueueTopic
  const closing: (() => Promise<unknown>)[] = []
  beforeEach(async () => {
    // Delay the WAL writer, so that asynchronous commits do not reach the disk during a test.
    server = await startPostgres({ args: ['-c', 'wal_writer_delay=10s'] })
    const engine = postgresQueue({ url: server.url })
    closing.push(
      () => engine.close(),
      () => server.stop(),
    )
    topic = await engine.declare({ name: 'crashed', partitions: 1, groups: ['g'], messagesMax: 100 })
  })
  afterEach(async () => {
    for (const close of closing.splice(0)) await close()
  })
  const leaseOn = async (partition: number): Promise<QueueLease> =>
    (await topic.lease({ group: 'g', partition, ttlMs: 600_000 })) as QueueLease

  it.each([
    ['with keys', 0],
    ['without a key', sharedPartition],
  ])('loses no acknowledgement of messages %s, and ends no lease', async (_, partition) => {
    await topic.append(['a', 'b', 'c'].map((id) => ({ ...plain, partition, id })))
    const lease = await leaseOn(partition)
    const taken = await lease.take(limits)
    await lease.acknowledge(taken.filter(({ id }) => id !== 'b'))
    await server.restart({ hard: true })
    await expect.poll(() => lease.extend().catch(() => null)).toBe(true)
    expect((await topic.peek('g', partition, 10)).map(({ id }) => id)).toEqual(['b'])
    await lease.acknowledge(taken)
    expect((await topic.counts('g')).map(({ depth }) => depth)).toEqual([0, 0, 0, 0])
  })

  it('does not undo dead-lettering a message or putting it back with a delay', async () => {
    await topic.append(['bad', 'again'].map((id) => ({ ...plain, id })))
    const lease = await leaseOn(sharedPartition)
    const [bad, again] = (await lease.take(limits)) as [QueueMessage, QueueMessage]
    await lease.bury(bad, { code: 'broken', message: '', attempts: 1 })
    await server.restart({ hard: true })
    await expect.poll(async () => (await topic.deadLetters({ group: 'g', limit: 10 }).catch(() => [])).length).toBe(1)
    await lease.putBack(again, { attempts: 1, crashes: 0 }, 600_000)
    await server.restart({ hard: true })
    await expect.poll(async () => (await topic.delayed('g', 10).catch(() => [])).map(({ id }) => id)).toEqual(['again'])
  })

  it('does not keep a consumer from regaining all partitions, even while a handler from before the outage runs', async () => {
    const address = new URL(server.url)
    const proxy = await TcpProxy.to(Number(address.port))
    address.port = String(proxy.port)
    const queue = createQueue({ engine: postgresQueue({ url: address.href }), onError: () => {} })
    closing.unshift(
      () => queue.close(),
      () => proxy.close(),
    )
    await queue.declare('keys', { partitions: 4 })
    const handled = new Set<string>()
    let end = (): void => {}
    const long = new Promise<void>((resolve) => {
      end = resolve
    })
    const options = { leaseTtlMs: 500, shareEveryMs: 50 }
    const consumption = await queue.consumer.run('keys', ({ key }) => (key === '' ? long : void handled.add(key)), options)
    const leases = (): number => consumption.stats().partitions.length
    try {
      await queue.producer.publish('keys', 'long')
      await expect.poll(leases).toBe(5)
      proxy.cut()
      await new Promise((resolve) => setTimeout(resolve, 1_500))
      proxy.heal()
      await new Promise((resolve) => setTimeout(resolve, 1_500))
      const keys = Array.from({ length: 40 }, (_, n) => `k${n}`)
      await Promise.all(keys.map((key) => queue.producer.publish('keys', 1, { key })))
      await expect.poll(() => handled.size).toBe(40)
    } finally {
      end()
    }
  })
})

const plain: NewMessage = { partition: sharedPartition, key: '', id: '', headers: {}, body: '1', publishedAt: 1, availableAt: null }
