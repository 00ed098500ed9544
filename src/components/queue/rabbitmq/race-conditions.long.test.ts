/** Tests race conditions against a real RabbitMQ broker: late responses, connections that close during a call, and concurrent calls. */
import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { newVirtualHost } from '../../../../test/support/shared-servers.ts'
import { pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { retry, isRetryable } from '../../../std/async/retry.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { type NewMessage, type QueueLease, type QueueMessage, sharedPartition } from '../contract.ts'
import { type Interceptor, interceptedUrl } from '../../../../test/support/queue/protocol-proxy.ts'
import { queueStateOf, withChannel } from './channel-calls.ts'
import { statusOf } from '../status/status.ts'
import { rabbitmqQueue } from './engine.ts'
import { OrderedLease } from './leases/ordered-lease.ts'
import type { RabbitmqQueueOptions } from './options.ts'
import { LeaseToken } from './leases/lease-token.ts'
import type { RabbitmqTopic } from './topic.ts'
import { againQueueName, declareLease, leaseName, partitionQueueName } from './topology.ts'

const missing = serverMissing('rabbitmq')
/**
 * The longest time that a test waits. It is far below the engine's timeout, so a call that wrongly waits for that
 * timeout fails the test.
 */
const maxElapsedMs = 20_000
const never = new Promise<never>(() => {})
const withRetry = <T>(call: () => Promise<T>): Promise<T> =>
  retry(call, { shouldRetry: isRetryable, signal: undefined, baseMs: 10, maxMs: 100 })

/** The class id and method id of each AMQP method that the tests intercept. */
const methods = {
  connectionOpenOk: [10, 41],
  channelOpen: [20, 10],
  channelOpenOk: [20, 11],
  channelClose: [20, 40],
  queueDeclare: [50, 10],
  deliver: [60, 60],
  consumeOk: [60, 21],
  publish: [60, 40],
  confirmSelectOk: [85, 11],
} as const

/** Counts the frames of the given AMQP method in a chunk of TCP data. */
function count(piece: Buffer, method: keyof typeof methods): number {
  const [classId, methodId] = methods[method]
  let found = 0
  for (let at = 0; at + 11 <= piece.length; at += piece.readUInt32BE(at + 3) + 8)
    if (piece[at] === 1 && piece.readUInt16BE(at + 7) === classId && piece.readUInt16BE(at + 9) === methodId) found += 1
  return found
}

/** An AMQP Connection.Close frame with reply code 320, which a broker sends when it shuts down. */
const shutdown = Buffer.from([1, 0, 0, 0, 0, 0, 11, 0, 10, 0, 50, 1, 64, 0, 0, 0, 0, 0, 0xce])

const message = (id: string, partition = 0, availableAt: number | null = null): NewMessage => ({
  partition,
  key: '',
  id,
  headers: {},
  body: '1',
  publishedAt: 1,
  availableAt,
})

/**
 * Creates a proxy interceptor that delays one AMQP method. After `begin()`, it holds back the first chunk with that
 * method, and all later data, until `end()` is called.
 */
function holding(method: keyof typeof methods) {
  const over = Promise.withResolvers<void>()
  let isArmed = false
  const intercept: Interceptor = (piece) => {
    if (!isArmed || count(piece, method) === 0) return piece
    isArmed = false
    return over.promise.then(() => piece)
  }
  const begin = (): void => {
    isArmed = true
  }
  return { meddle: intercept, begin, end: over.resolve }
}

const stateIn = ({ consuming, options }: RabbitmqTopic, queue: string) =>
  withChannel(consuming, options, (channel) => queueStateOf(channel, options, queue))

async function granted(topic: RabbitmqTopic, partition: number): Promise<QueueLease> {
  for (;;) {
    const lease = await topic.lease({ group: 'g', partition, ttlMs: 60_000 })
    if (lease !== null) return lease
  }
}

const take = (lease: QueueLease, messagesMax = 10): Promise<QueueMessage[]> =>
  lease.take({ messagesMax, bytesMax: 1_000, waitMs: maxElapsedMs })

describe.skipIf(missing !== null)(`under race conditions, the RabbitMQ engine${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  beforeAll(async () => {
    url = await newVirtualHost()
  })

  /**
   * Opens an engine and the test topic. All tests share this topic, because creating its queues is slow. Each test
   * expects the topic to be empty and to have no consumer.
   */
  async function opened({
    meddle: intercept,
    messagesMax = 100,
    ...options
  }: RabbitmqQueueOptions & { meddle?: Interceptor; messagesMax?: number } = {}) {
    const engine = rabbitmqQueue({
      url: intercept === undefined ? url : await interceptedUrl(url, intercept),
      timeoutMs: 600_000,
      ...options,
    })
    onTestFinished(() => engine.close())
    const topic = (await withRetry(() => engine.declare({ name: 't', partitions: 1, groups: ['g'], messagesMax }))) as RabbitmqTopic
    return { engine, topic }
  }

  async function emptied() {
    const { engine, topic } = await opened()
    await expect.poll(async () => (await topic.counts('g')).every(({ leases }) => leases === 0)).toBe(true)
    await topic.purge('g')
    return { engine, topic }
  }

  it('leaves no consumer behind if the broker confirms the consumer only after the timeout', async () => {
    const { topic: direct } = await emptied()
    const hold = holding('consumeOk')
    const { topic } = await opened({ meddle: hold.meddle, timeoutMs: 500 })
    hold.begin()
    await expect(granted(topic, sharedPartition)).rejects.toMatchObject({ code: 'engine-timeout' })
    hold.end()
    await expect.poll(() => direct.consumers('g'), { timeout: maxElapsedMs }).toBe(0)
  })

  it('leaves no consumer behind if the lease token is lost while the consumer starts', async () => {
    const { topic } = await emptied()
    await withChannel(topic.consuming, topic.options, (channel) => declareLease(channel, topic.options, leaseName('t', 'g', 0)))
    let token: LeaseToken | null = null
    while (token === null) token = await LeaseToken.claim(topic, leaseName('t', 'g', 0))
    await Promise.allSettled([OrderedLease.open(topic, { group: 'g', partition: 0, ttlMs: 60_000 }, token), token.close()])
    await expect.poll(() => stateIn(topic, partitionQueueName('t', 'g', 0)), { timeout: maxElapsedMs }).toMatchObject({ consumers: 0 })
  })

  it('keeps a partition if flushing the acknowledgements before a refetch times out, and refetches later', async () => {
    await (await emptied()).topic.append([message('done'), message('slow-one')])
    const hold = holding('consumeOk')
    let deliveries = 0
    let isArmed = false
    const intercept: Interceptor = (piece, direction) => {
      if (direction === 'down' && piece.includes('slow-one')) deliveries += 1
      // The lease closes its new channel when it abandons the refetch. Release the delayed response at that point.
      if (isArmed && count(piece, 'channelClose') > 0) hold.end()
      return hold.meddle(piece, direction)
    }
    const { topic } = await opened({ meddle: intercept, timeoutMs: 1_500, consumerTimeoutMs: 3_000 })
    // Claim the lease token on a second connection, which the proxy does not delay.
    const { topic: direct } = await opened()
    await withChannel(direct.consuming, direct.options, (channel) => declareLease(channel, direct.options, leaseName('t', 'g', 0)))
    let token: LeaseToken | null = null
    while (token === null) token = await LeaseToken.claim(direct, leaseName('t', 'g', 0))
    const lease = await OrderedLease.open(topic, { group: 'g', partition: 0, ttlMs: 60_000 }, token)
    await lease.acknowledge(await take(lease, 1))
    hold.begin()
    isArmed = true
    await expect.poll(() => deliveries > 1 || lease.lost.aborted).toBe(true)
    expect(lease.lost.aborted).toBe(false)
    await lease.acknowledge(await take(lease))
    await lease.release()
  })

  it('closes a channel that opens only after the timeout', async () => {
    const hold = holding('channelOpenOk')
    let open = 0
    const intercept: Interceptor = (piece, direction) => {
      if (direction === 'up') open += count(piece, 'channelOpen') - count(piece, 'channelClose')
      return hold.meddle(piece, direction)
    }
    const { topic } = await opened({ meddle: intercept, timeoutMs: 500 })
    open = 0
    hold.begin()
    await expect(topic.consumers('g')).rejects.toMatchObject({ code: 'engine-timeout' })
    hold.end()
    await expect.poll(() => open, { timeout: maxElapsedMs }).toBe(0)
  })

  it('returns messages as not interrupted on release, even if the broker confirmed the consumers too late', async () => {
    const { topic: direct } = await emptied()
    await direct.append([message('a', sharedPartition)])
    let isArmed = false
    const over = Promise.withResolvers<void>()
    const intercept: Interceptor = (piece) =>
      isArmed && piece.includes(partitionQueueName('t', 'g', -1)) ? over.promise.then(() => piece) : piece
    const { topic } = await opened({ meddle: intercept, timeoutMs: 1_500 })
    const lease = await withRetry(() => granted(topic, sharedPartition))
    isArmed = true
    await expect(take(lease)).rejects.toMatchObject({ code: 'engine-timeout' })
    over.resolve()
    expect(await take(lease)).toMatchObject([{ id: 'a' }])
    await lease.release()
    expect(await take(await granted(direct, sharedPartition))).toMatchObject([{ id: 'a', interrupted: false }])
  })

  it('requeues messages only once when a lease is released twice concurrently', async () => {
    const { topic } = await emptied()
    await topic.append([message('a', sharedPartition)])
    const lease = await granted(topic, sharedPartition)
    await take(lease)
    await Promise.all([lease.release(), lease.release()])
    expect(await stateIn(topic, partitionQueueName('t', 'g', sharedPartition))).toMatchObject({ ready: 1 })
  })

  it('recreates a lease queue that has been deleted', async () => {
    const { topic } = await emptied()
    await (await granted(topic, 0)).release()
    await withChannel(topic.consuming, topic.options, (channel) => channel.deleteQueue(leaseName('t', 'g', 0)))
    await expect(granted(topic, 0)).rejects.toMatchObject({ code: 'topic-unknown' })
    await (await granted(topic, 0)).release()
  })

  it('does not mistake a refusal by the broker for a lease that another consumer holds', async () => {
    const { topic } = await opened()
    vi.spyOn(topic.publisher, 'send').mockRejectedValue(new HeadraceError('engine-refused'))
    await expect(topic.lease({ group: 'g', partition: 0, ttlMs: 60_000 })).rejects.toMatchObject({ code: 'engine-refused' })
  })

  it('keeps a lease whose record cannot be renewed while the broker accepts no messages', async () => {
    await emptied()
    const intervals = vi.spyOn(globalThis, 'setInterval')
    onTestFinished(() => intervals.mockRestore())
    const hold = holding('publish')
    const { topic } = await opened({ meddle: hold.meddle, timeoutMs: 1_500 })
    const lease = await withRetry(() => granted(topic, 0))
    const [renew] = intervals.mock.calls.findLast(([, ms]) => ms === 4 * 60_000) as [() => void]
    hold.begin()
    renew()
    await expect(
      topic.publisher.send([{ exchange: '', routingKey: 'none', content: Buffer.alloc(0), properties: { messageId: 'a' } }], 1_600),
    ).rejects.toThrow()
    hold.end()
    expect(lease.lost.aborted).toBe(false)
  })

  it.each(['connectionOpenOk', 'confirmSelectOk'] as const)(
    "publishes again if the broker's shutdown frame arrives in the same chunk as %s",
    async (method) => {
      let isArmed = false
      const intercept: Interceptor = (piece) => {
        if (!isArmed || count(piece, method) === 0) return piece
        isArmed = false
        return Buffer.concat([piece, shutdown])
      }
      const { topic } = await opened({ meddle: intercept })
      isArmed = true
      expect(await withTimeout(topic.append([message('a')]), maxElapsedMs)).toEqual(['kept'])
      expect(isArmed).toBe(false)
    },
  )

  it('does not count messages whose publish has timed out against waitingMax', async () => {
    const { topic } = await opened({ meddle: (piece) => (count(piece, 'publish') > 0 ? never : piece), confirmWindow: 1, waitingMax: 2 })
    const one = { exchange: '', routingKey: 'none', content: Buffer.alloc(0), properties: { messageId: 'a' } }
    await expect(topic.publisher.send([one, one, one], 100)).rejects.toMatchObject({ code: 'engine-timeout' })
    await expect(topic.publisher.send([one], 100)).rejects.toMatchObject({ code: 'engine-timeout' })
  })

  it('does not wait for a channel to close if its connection is lost', async () => {
    let isArmed = false
    const { topic } = await opened({ meddle: (piece) => (isArmed && count(piece, 'channelClose') > 0 ? null : piece) })
    isArmed = true
    expect(await withTimeout(topic.consumers('g'), maxElapsedMs)).toBeTypeOf('number')
  })

  it('fails the calls in flight when it is closed while the broker does not respond', async () => {
    const hold = holding('channelOpen')
    const { engine, topic } = await opened({ meddle: hold.meddle })
    hold.begin()
    const call = topic.consumers('g').catch((error: unknown) => error)
    await new Promise(setImmediate)
    await engine.close()
    expect(await withTimeout(call, maxElapsedMs)).toBeInstanceOf(HeadraceError)
  })

  it('closes a socket that is still connecting when the engine is closed', async () => {
    const silent = createServer().listen(0, '127.0.0.1')
    await once(silent, 'listening')
    onTestFinished(() => void silent.close())
    const engine = rabbitmqQueue({ url: `amqp://127.0.0.1:${(silent.address() as AddressInfo).port}`, connectTimeoutMs: 600_000 })
    const call = engine.declare({ name: 't', partitions: 1, groups: ['g'], messagesMax: 1 }).catch((error: unknown) => error)
    const [socket] = (await once(silent, 'connection')) as [Socket]
    const ended = new Promise((resolve) =>
      socket
        .on('error', () => {})
        .on('close', () => resolve('ended'))
        .resume(),
    )
    await engine.close()
    expect(await call).toMatchObject({ code: 'queue-closed' })
    expect(await withTimeout(ended, maxElapsedMs)).toBe('ended')
  })

  it('does not use the capacity check of one partition for a concurrent append to another partition', async () => {
    const { topic: direct } = await emptied()
    const three = [-1, -2, -3].map((partition) => message('a', partition))
    await direct.append(three)
    const { topic } = await opened({ messagesMax: 1 })
    expect(await Promise.all(three.map((each) => topic.append([each])))).toEqual([['full'], ['full'], ['full']])
  })

  it('cancels a delayed message while another call in the same process holds the delayed messages', async () => {
    const { topic } = await emptied()
    const dueAt = Date.now() + 3_600_000
    await topic.append([message('a', 0, dueAt), message('b', 0, dueAt)])
    const keep = topic.sendConfirmed.bind(topic)
    let cancelled: Promise<number> | undefined
    vi.spyOn(topic, 'sendConfirmed').mockImplementation(async (messages) => {
      if (messages.length > 0) {
        cancelled ??= topic.cancel(['b'])
        await withTimeout(cancelled, 500)
      }
      return keep(messages)
    })
    await topic.reschedule('a', dueAt)
    expect(await cancelled).toBe(1)
  })

  it('does not mistake a connection loss during an inspection for the end of the queue', async () => {
    const { topic: direct } = await emptied()
    await direct.append([message('lost-on-its-way', 0, Date.now() + 3_600_000)])
    let cut = false
    let consumers = 0
    const intercept: Interceptor = (piece) => {
      if (cut) return null
      // Let the first consumer start, because that consumer only acquires the inspection lock.
      consumers += count(piece, 'consumeOk')
      if (consumers < 2) return piece
      cut = true
      return piece.subarray(0, piece.readUInt32BE(3) + 8)
    }
    const { topic } = await opened({ meddle: intercept })
    await expect(topic.delayed('g', 1)).rejects.toMatchObject({ code: 'engine-unavailable' })
  })

  it('declares the status stream only once when several first calls run concurrently', async () => {
    let declared = 0
    const intercept: Interceptor = (piece, direction) => {
      if (direction === 'up') declared += count(piece, 'queueDeclare')
      return piece
    }
    const { topic } = await opened({ meddle: intercept })
    declared = 0
    await Promise.all(['a', 'b', 'c'].map((id) => topic.keepStatus('g', id, 'done')))
    expect(declared).toBe(1)
  })

  it('reports the status of a tracked message right after the append, even if the status stream lags', async () => {
    const intercept: Interceptor = async (piece, direction) => {
      if (direction === 'down' && piece.includes('"queued"')) await pause(300)
      return piece
    }
    const { topic } = await opened({ meddle: intercept })
    expect(await withRetry(() => statusOf(topic, 'g', 'noted', {}))).toMatchObject({ state: 'unknown' })
    await topic.append([{ ...message('noted'), headers: { 'headrace:track': 'true' } }])
    expect(await statusOf(topic, 'g', 'noted', {})).toMatchObject({ state: 'open' })
    await topic.purge('g')
  })

  it('keeps reading the status stream beyond timeoutMs as long as data keeps arriving', async () => {
    const { topic: direct } = await opened()
    await Promise.all(Array.from({ length: 8 }, (_, n) => direct.keepStatus('g', `slow-${n}`, 'x'.repeat(64_000))))
    let isSlow = false
    const intercept: Interceptor = async (piece, direction) => {
      isSlow ||= direction === 'down' && count(piece, 'deliver') > 0
      if (isSlow && direction === 'down') await pause(piece.length / 256)
      return piece
    }
    const { topic } = await opened({ meddle: intercept, timeoutMs: 1_500 })
    await withRetry(() => topic.keepStatus('g', 'last', 'done'))
    expect(await topic.status('g', 'last')).toBe('done')
  })

  it('resets the attempt count of a redriven message, even if the consumer that dead-lettered it was killed', async () => {
    const { engine, topic } = await emptied()
    await topic.append([{ ...message('a'), key: 'k' }])
    const lease = await granted(topic, 0)
    const [first] = (await take(lease)) as [QueueMessage]
    await lease.record([{ message: first, attempts: 5, crashes: 1 }])
    await lease.bury(first, { code: 'handler-failed', message: 'no', attempts: 6 })
    await engine.close()
    const { topic: next } = await emptied()
    await next.redrive({ group: 'g', limit: 1 })
    expect(await take(await granted(next, 0))).toMatchObject([{ id: 'a', redriven: 1, attempts: 0, crashes: 0 }])
  })

  it('counts and purges twice-crashed messages, including those that any consumer in this process holds', async () => {
    const { topic } = await emptied()
    const depth = async (): Promise<number> => (await topic.counts('g')).reduce((sum, each) => sum + each.depth, 0)
    const crashed = (messageId: string) => ({
      exchange: '',
      routingKey: againQueueName('t', 'g'),
      content: Buffer.from('1'),
      properties: { messageId },
    })
    await topic.sendConfirmed(['a', 'b', 'c'].map(crashed))
    for (let consumers = 0; consumers < 2; consumers++) await take(await granted(topic, sharedPartition))
    expect([await depth(), await topic.purge('g')]).toEqual([3, 3])
    await expect.poll(depth).toBe(0)
  })
})
