/**
 * Checks that inspecting a real RabbitMQ broker returns correct results and changes nothing, even during other
 * inspections or while a queue is busy.
 */
import { connect } from 'amqplib'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { pause } from '../../../../std/async/backoff.ts'
import { withTimeout } from '../../../../std/async/timeout.ts'
import { type RabbitmqServer, serverMissing, startRabbitmq } from '../../../../../test/support/dev-servers/servers.ts'
import { type QueueTopic, sharedPartition } from '../../contract.ts'
import { trackHeader } from '../../partition.ts'
import { interceptedUrl } from '../../../../../test/support/queue/protocol-proxy.ts'
import {
  closeClients,
  declare,
  acquireLease,
  group,
  keyPartition,
  newClient,
  newTopic,
  numberedMessages,
  refusal,
  takeMessages,
  upTo,
} from '../../../../../test/support/queue/rabbitmq-fixture.ts'
import { statusOf } from '../../status/status.ts'
import { browse, browseMax } from './browse.ts'
import { queueStateOf, withChannel } from '../channel-calls.ts'
import type { RabbitmqQueueOptions } from '../options.ts'
import type { RabbitmqTopic } from '../topic.ts'
import { againQueueName, deadLetterQueueName, intakeName, partitionQueueName, statusStreamName } from '../topology.ts'

const missing = serverMissing('rabbitmq')
const keyless = { key: '', partition: sharedPartition }

describe.skipIf(missing !== null)(`the operator API on RabbitMQ${missing === null ? '' : ` (${missing})`}`, () => {
  let server: RabbitmqServer
  beforeAll(async () => {
    server = await startRabbitmq()
  })
  afterAll(() => server.stop())
  afterEach(closeClients)

  const opened = async (name = newTopic(), options: RabbitmqQueueOptions = {}) =>
    (await declare((await newClient(server, options)).engine, name)) as RabbitmqTopic
  const put = (topic: RabbitmqTopic, routingKey: string, count: number) =>
    topic.sendConfirmed(
      upTo(count).map((n) => ({ exchange: '', routingKey, content: Buffer.from(String(n)), properties: { messageId: `m-${n}` } })),
    )
  const total = async (topic: QueueTopic, what: 'dead' | 'delayed') =>
    (await topic.counts(group)).reduce((sum, each) => sum + each[what], 0)
  const dead = async (topic: QueueTopic) => (await topic.deadLetters({ group, limit: 1_000 })).map(({ message }) => Number(message.body))

  async function rawChannel() {
    const connection = await connect(server.url)
    onTestFinished(() => connection.close())
    return connection.createChannel()
  }

  it('causes no delivery for a peek or a count, and none from the intake queue when listing delayed messages', async () => {
    const topic = await opened(newTopic(), { prefetch: 2 })
    const { name } = topic
    const queues = [
      partitionQueueName(name, group, keyPartition),
      partitionQueueName(name, group, sharedPartition),
      deadLetterQueueName(name, group),
      intakeName(name),
    ]
    for (const queue of queues) await put(topic, queue, 3)
    await Promise.allSettled([
      topic.peek(group, keyPartition, 1),
      topic.peek(group, sharedPartition, 1),
      topic.counts(group),
      topic.delayed(group, 1),
    ])
    const raw = await rawChannel()
    for (const queue of queues) {
      const first = await new Promise((resolve) => void raw.consume(queue, resolve))
      expect.soft(first, queue).toMatchObject({ fields: { redelivered: false }, properties: { messageId: 'm-0' } })
    }
  })

  const tracked = (id: string, availableAt: number | null = null) => ({
    ...keyless,
    id,
    headers: { [trackHeader]: 'true' },
    body: '1',
    publishedAt: Date.now(),
    availableAt,
  })

  it('finds a delayed message that another process is rescheduling at that moment', async () => {
    const one = await opened()
    const other = await opened(one.name)
    for (const id of upTo(10).map(String)) {
      await one.append([tracked(id, Date.now() + 50_000)])
      expect((await Promise.all([one.reschedule(id, Date.now() + 86_400_000), other.cancel([id])]))[1]).toBe(1)
    }
  })

  it('stores a tracked message exactly once, even if the status stream is deleted or has the wrong type', async () => {
    const [topic, raw] = [await opened(), await rawChannel()]
    await raw.assertQueue(statusStreamName(topic.name))
    expect(await topic.append([tracked('a')])).toEqual(['kept'])
    for (const id of ['b', 'c']) {
      await raw.deleteQueue(statusStreamName(topic.name))
      expect(await topic.append([tracked(id)])).toEqual(['kept'])
    }
    expect(await statusOf(topic, group, 'c', {})).toMatchObject({ state: 'open' })
    expect(await topic.purge(group)).toBe(3)
  })

  it('sets the status to cancelled when a message that the broker dead-lettered is dropped', async () => {
    const [topic, raw] = [await opened(), await rawChannel()]
    await topic.append([tracked('a')])
    await raw.consume(partitionQueueName(topic.name, group, sharedPartition), (message) => message && raw.reject(message, false))
    await expect.poll(() => total(topic, 'dead')).toBe(1)
    await topic.drop({ group, letters: (await topic.deadLetters({ group, limit: 1 })).map(({ letter }) => letter) })
    expect(await statusOf(topic, group, 'a', {})).toMatchObject({ state: 'cancelled' })
  })

  it('reports the number of waiting messages if it cannot list them', async () => {
    const topic = await opened()
    expect([await topic.peek(group, keyPartition, 1), await topic.delayed(group, 1)]).toEqual([[], []])
    await put(topic, againQueueName(topic.name, group), 2)
    await expect(topic.peek(group, sharedPartition, 1)).rejects.toMatchObject({
      code: 'queue-unsupported',
      details: { depth: 2, consumers: 0 },
    })
    await put(topic, intakeName(topic.name), 3)
    await expect(topic.peek(group, keyPartition, 1)).rejects.toMatchObject({ details: { depth: 0, intake: 3 } })
    await expect(topic.delayed(group, 1)).rejects.toMatchObject({ code: 'queue-unsupported', details: { intake: 3 } })
    expect(await total(topic, 'delayed')).toBe(3)
  })

  it('lists messages held by any local consumer, and does not infer an empty queue from an idle consumer', async () => {
    const topic = await opened()
    const other = await opened(topic.name)
    const shared = async (of: QueueTopic) => (await of.lease({ group, partition: sharedPartition, ttlMs: 60_000 }))!
    await shared(topic)
    expect(await topic.peek(group, sharedPartition, 1)).toEqual([])
    await shared(other)
    await topic.append(numberedMessages(0, 2, keyless))
    await takeMessages(await shared(topic), 2)
    expect(await topic.peek(group, sharedPartition, 1)).toMatchObject([{ id: 'm-0' }])
    await expect(other.peek(group, sharedPartition, 1)).rejects.toMatchObject({ details: { depth: 0, consumers: 2 } })
  })

  it('lists all messages in order for several processes that inspect concurrently', async () => {
    const topic = await opened()
    await put(topic, deadLetterQueueName(topic.name, group), 200)
    await topic.append(numberedMessages(0, 200, { availableAt: Date.now() + 3_600_000 }))
    const inspect = async (by: QueueTopic): Promise<void> => {
      for (const _ of upTo(2)) {
        expect(await dead(by)).toEqual(upTo(200))
        expect(await by.delayed(group, 1_000)).toHaveLength(200)
        expect([await total(by, 'dead'), await total(by, 'delayed')]).toEqual([200, 200])
      }
    }
    await Promise.all([topic, await opened(topic.name), await opened(topic.name)].map(inspect))
  })

  it('still counts while another process hangs in an inspection, and lists everything once that process is killed', async () => {
    const topic = await opened(newTopic(), { timeoutMs: 3_000 })
    await put(topic, deadLetterQueueName(topic.name, group), 100)
    expect(await total(topic, 'dead')).toBe(100)
    const holds = Promise.withResolvers<void>()
    const url = await interceptedUrl(server.url, (piece) => (piece.includes('m-0') ? new Promise(() => holds.resolve()) : piece))
    const { engine, proxy } = await newClient({ ...server, port: Number(new URL(url).port) }, { timeoutMs: 600_000 })
    const killed = refusal(dead(await declare(engine, topic.name)))
    await holds.promise
    await expect(dead(topic)).rejects.toMatchObject({ code: 'engine-timeout' })
    expect(await total(topic, 'dead')).toBe(100)
    proxy.drop()
    await killed
    expect(await dead(topic)).toEqual(upTo(100))
  })

  it('does not report an empty queue while a cancel holds the messages of the intake queue', async () => {
    const topic = await opened()
    await put(topic, intakeName(topic.name), 1)
    let results: Promise<unknown> | undefined
    await browse(topic, intakeName(topic.name), async () => {
      results = Promise.allSettled([topic.peek(group, keyPartition, 1), topic.delayed(group, 1)])
      await withTimeout(results, 1_000)
    })
    expect(await results).toMatchObject([{ reason: { details: { intake: 1 } } }, { reason: { details: { intake: 1 } } }])
  })

  it('refuses to list dead letters that another program is consuming, and counts the remaining dead letters', async () => {
    const topic = await opened()
    await put(topic, deadLetterQueueName(topic.name, group), 3)
    const raw = await rawChannel()
    await raw.prefetch(1)
    await raw.consume(deadLetterQueueName(topic.name, group), () => {})
    await expect(dead(topic)).rejects.toMatchObject({ code: 'engine-unavailable', details: { depth: 2, consumers: 1 } })
    expect(await total(topic, 'dead')).toBe(2)
  })

  it('refuses to list delayed messages if there are so many that the inspection would delay their delivery', async () => {
    const topic = await opened(newTopic(), { timeoutMs: 60_000 })
    await topic.append(numberedMessages(0, browseMax + 1, { availableAt: Date.now() + 3_600_000 }))
    await expect(topic.delayed(group, 1)).rejects.toMatchObject({ code: 'queue-unsupported', details: { delayed: browseMax + 1 } })
  })

  it('does not mistake an unresponsive queue for an empty queue', async () => {
    const topic = await opened(newTopic(), { timeoutMs: 2_000 })
    await topic.append(numberedMessages(0, 1))
    const queueProcess = `'%2F_${partitionQueueName(topic.name, group, keyPartition)}'`
    await server.ctl('eval', `sys:suspend(${queueProcess}).`)
    const results = await Promise.allSettled([topic.peek(group, keyPartition, 1), topic.counts(group)])
    await server.ctl('eval', `sys:resume(${queueProcess}).`)
    expect(results).toMatchObject([{ reason: { code: 'engine-timeout' } }, { reason: { code: 'engine-timeout' } }])
    await takeMessages(await acquireLease(topic), 1)
  })

  it('does not mistake an empty queue for an unresponsive queue when the network latency is high', async () => {
    let latencyMs = 0
    const url = await interceptedUrl(server.url, (piece) => pause(latencyMs).then(() => piece))
    const { consuming, options, name } = await opened(newTopic(), { url })
    latencyMs = 150
    expect(await withChannel(consuming, options, (channel) => queueStateOf(channel, options, intakeName(name)))).toEqual({
      ready: 0,
      consumers: 0,
    })
    latencyMs = 0
  })
})
