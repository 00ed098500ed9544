/** Tests a queue under limits that a RabbitMQ operator can set: policies, a consumer timeout, a channel limit and a memory alarm. */
import { connect, type GetMessage } from 'amqplib'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { type RabbitmqServer, serverMissing, startRabbitmq } from '../../../../test/support/dev-servers/servers.ts'
import { type QueueTopic, sharedPartition } from '../contract.ts'
import { type Consumption, createInbox, createQueue, Unprocessable } from '../index.ts'
import { interceptedUrl } from '../../../../test/support/queue/protocol-proxy.ts'
import {
  closeClients,
  declare,
  distinctNumbers,
  acquireLease,
  group,
  newClient,
  newTopic,
  numberedMessages,
  partitions,
  refusal,
  takeMessages,
  upTo,
  warningsOf,
} from '../../../../test/support/queue/rabbitmq-fixture.ts'
import type { RabbitmqQueueOptions } from './options.ts'
import type { RabbitmqTopic } from './topic.ts'
import { againQueueName, intakeName, partitionQueueName, delayQueueName } from './topology.ts'

const missing = serverMissing('rabbitmq')
const consumerTimeoutMs = 6_000
const keyless = { key: '', partition: sharedPartition }
const reason = { code: 'handler-failed', message: 'no', attempts: 1 }

describe.skipIf(missing !== null)(`RabbitMQ under limits${missing === null ? '' : ` (${missing})`}`, () => {
  let server: RabbitmqServer
  beforeAll(async () => {
    server = await startRabbitmq({ settings: { channel_max: 12 } })
    await server.ctl('set_policy', 'short', '^headrace:short-', '{"max-length":20}', '--apply-to', 'queues')
    await server.ctl('set_policy', 'both', '^headrace:both-', '{"max-length":20,"delivery-limit":2}', '--apply-to', 'queues')
    await server.ctl('set_policy', 'twice', '^headrace:twice-', '{"delivery-limit":2}', '--apply-to', 'queues')
  })
  afterAll(() => server.stop())
  afterEach(closeClients)

  /** Opens a queue with a new topic. `policy` selects the broker policy that applies to the topic. */
  async function opened(policy: 'short' | 'twice' | 'both' | 'none', options: RabbitmqQueueOptions = {}) {
    const { engine, proxy } = await newClient(server, options)
    const errors: HeadraceError[] = []
    const queue = createQueue({ engine, onError: (error) => errors.push(error) })
    onTestFinished(() => queue.close())
    const name = `${policy}-${newTopic()}`
    await queue.declare(name, { partitions, groups: [group] })
    return { engine, proxy, queue, errors, name, topic: await declare(engine, name) }
  }

  /** Appends messages one by one until the broker refuses a message. Returns the number of messages that were stored. */
  async function filled(topic: QueueTopic, fields = {}, from = 0): Promise<number> {
    for (let stored = 0; stored < 100; stored++)
      if ((await topic.append(numberedMessages(from + stored, 1, fields)))[0] === 'full') return stored
    throw new Error('nothing was refused')
  }

  async function rawChannel() {
    const connection = await connect(server.url)
    onTestFinished(() => connection.close())
    return connection.createConfirmChannel()
  }

  /** Makes the topic's one-second delay queue reject every message. */
  async function jam({ name }: QueueTopic): Promise<void> {
    const raw = await rawChannel()
    await raw.deleteQueue(delayQueueName(name, 1_000))
    await raw.assertQueue(delayQueueName(name, 1_000), { maxLength: 0, arguments: { 'x-overflow': 'reject-publish' } })
  }

  const shared = async (topic: QueueTopic) => (await topic.lease({ group, partition: sharedPartition, ttlMs: 60_000 }))!
  const listDeadLetters = (topic: QueueTopic, limit = 1_000) => topic.deadLetters({ group, limit })
  const deadNumbers = async (topic: QueueTopic, limit?: number) =>
    (await listDeadLetters(topic, limit)).map(({ message }) => Number(message.body))

  it('puts many messages back concurrently, without a separate round trip for each message', async () => {
    const url = await interceptedUrl(server.url, (piece) => pause(10).then(() => piece))
    const { topic } = await opened('none', { url, timeoutMs: 5_000 })
    await topic.append(numberedMessages(0, 400, keyless))
    const lease = await shared(topic)
    await Promise.all((await takeMessages(lease, 400)).map((message) => lease.putBack(message, message, 60_000)))
    expect(lease.lost.aborted).toBe(false)
  })

  describe('with a max-length policy, the engine', () => {
    it('refuses messages beyond the limit, and deletes no confirmed message', async () => {
      const { topic } = await opened('short')
      const stored = await filled(topic)
      expect(distinctNumbers(await takeMessages(await acquireLease(topic), stored))).toEqual(upTo(stored))
    })

    it('loses no dead letter, reports that the dead letter queue is full, and continues when it has space again', async () => {
      const { topic, queue, errors, name } = await opened('short')
      const refuse = () => Promise.reject(new Unprocessable('no'))
      const run = await queue.consumer.run(name, refuse, { group, retryMaxMs: 200 })
      await expect.poll(() => run.stats().partitions.length).toBe(partitions + 1)
      await topic.append(numberedMessages(0, 30))
      await expect.poll(() => errors.map(({ message }) => message).join()).toContain(":dead': a policy limits")
      const first = await listDeadLetters(topic, 15)
      expect(distinctNumbers(first.map(({ message }) => message))).toEqual(upTo(15))
      await topic.drop({ group, letters: first.map(({ letter }) => letter) })
      await expect.poll(() => deadNumbers(topic)).toEqual(upTo(30).slice(15))
    })

    it('retries keyless messages even if the queues to which they would return are full', async () => {
      const { topic, proxy } = await opened('short')
      await jam(topic)
      await topic.append(numberedMessages(0, 2, keyless))
      let lease = await shared(topic)
      const take = () => lease.take({ messagesMax: 2, bytesMax: 1, waitMs: 20_000 })
      const [[first]] = [await take(), await take()]
      await filled(topic, keyless, 2)
      const failedAt = Date.now()
      await lease.putBack(first!, { attempts: 1, crashes: 0 }, 2_000)
      await expect.poll(take).toMatchObject([{ id: 'm-0', attempts: 1, interrupted: false }])
      expect(Date.now() - failedAt).toBeGreaterThan(1_900)

      // A crash must be recorded even though the queue is full. Otherwise one message could keep crashing its consumers for as
      // long as the queue stays full.
      proxy.drop()
      await expect.poll(async () => (await topic.counts(group)).at(-1)?.leases).toBe(0)
      lease = await shared(topic)
      const [died] = await take()
      await filled(topic, keyless, 200)
      await lease.record([{ message: died!, attempts: 1, crashes: 1 }])
      proxy.drop()
      const raw = await rawChannel()
      await expect.poll(() => raw.checkQueue(againQueueName(topic.name, group))).toMatchObject({ messageCount: 1 })
    })

    it('does not use up an attempt of a message when its consumer stops while the queue is full', async () => {
      const { topic, name } = await opened('short')
      await topic.append(numberedMessages(0, 1, keyless))
      const lease = await shared(topic)
      await lease.take({ messagesMax: 1, bytesMax: 1, waitMs: 20_000 })
      await filled(topic, keyless, 1)
      await lease.release()
      expect(await (await rawChannel()).get(againQueueName(name, group))).toMatchObject({ fields: { redelivered: false } })
    })

    it('delivers a delayed message whose next delay queue is full, and warns about that queue', async () => {
      const warnings = warningsOf('HEADRACE_QUEUE_FULL')
      const { topic, name } = await opened('none')
      await jam(topic)
      const lease = await acquireLease(topic)
      const raw = await rawChannel()
      const headers = { 'headrace:key': 'k', 'headrace:due': `${Date.now() + 5_000}.1` }
      raw.sendToQueue(intakeName(name), Buffer.from('0'), { messageId: 'm', headers })
      await takeMessages(lease, 1, false, 20_000)
      expect(warnings).toEqual([expect.stringContaining(delayQueueName(name, 1_000))])
    })

    it('removes the dead letters that a redrive has requeued, even if a full queue then fails the redrive', async () => {
      const { topic } = await opened('short')
      await topic.append([...numberedMessages(0, 1), ...numberedMessages(1, 1, keyless)])
      for (const lease of [await acquireLease(topic), await shared(topic)]) {
        await lease.bury((await takeMessages(lease, 1))[0]!, reason)
        await lease.release()
      }
      await filled(topic, {}, 2)
      expect((await refusal(topic.redrive({ group, limit: 10 }))).code).toBe('queue-full')
      expect(await deadNumbers(topic)).toEqual([0])
    })
  })

  describe('with a delivery-limit policy, the engine', () => {
    it('dead-letters messages that were redelivered too often, records the reason, and redrives them in order', async () => {
      const { topic, proxy } = await opened('twice')
      await topic.append(numberedMessages(0, 100))
      for (let from = 0; from < 3; from++) {
        const lease = await acquireLease(topic)
        await lease.bury((await takeMessages(lease, 100 - from))[0]!, reason)
        await (from === 0 ? proxy.drop() : lease.release())
      }
      await expect.poll(() => deadNumbers(topic)).toEqual(upTo(100))
      expect((await listDeadLetters(topic))[3]).toMatchObject({
        reason: { code: 'message-evicted', message: expect.stringContaining('(delivery_limit)') },
        diedAt: expect.closeTo(Date.now(), -6),
      })
      expect(await topic.redrive({ group, limit: 1_000 })).toBe(100)
      expect(distinctNumbers(await takeMessages(await acquireLease(topic), 100))).toEqual(upTo(100))
    })

    it('lists the same dead letters in the same order, however often they are listed', async () => {
      const { topic } = await opened('twice')
      await topic.append(numberedMessages(0, 60))
      const lease = await acquireLease(topic)
      for (const [index, message] of (await takeMessages(lease, 60)).entries()) {
        await lease.bury(message, reason)
        if (index < 52) continue
        expect(await deadNumbers(topic)).toEqual(upTo(index + 1))
        expect(await deadNumbers(topic, 1)).toEqual([0])
      }
    })

    it('keeps the order of messages that the broker dead-lettered within the same second', async () => {
      const { topic, name } = await opened('twice')
      await topic.append(numberedMessages(0, 4, keyless))
      const raw = await rawChannel()
      for (const count of [1, 2, 3, 4]) {
        raw.reject((await raw.get(partitionQueueName(name, group, sharedPartition))) as GetMessage, false)
        await expect.poll(async () => (await listDeadLetters(topic)).length).toBe(count)
      }
      for (const _ of upTo(6)) expect(await deadNumbers(topic)).toEqual(upTo(4))
    })

    it('adds no dead letter while a full dead letter queue is inspected, so that the inspected messages can return', async () => {
      const { topic, queue, errors, name } = await opened('both')
      const run = await queue.consumer.run(name, () => Promise.reject(new Unprocessable('no')), { group, retryBaseMs: 1, retryMaxMs: 2 })
      await expect.poll(() => run.stats().partitions.length).toBe(partitions + 1)
      await topic.append(numberedMessages(0, 60))
      await expect.poll(() => errors.length).toBeGreaterThan(0)
      const { dead } = run.stats()
      for (const _ of upTo(9)) expect(await deadNumbers(topic)).toEqual(upTo(dead))
    })

    it('lets a message expire in the intake queue if its sender has set an expiration', async () => {
      const { topic, name } = await opened('none')
      const raw = await rawChannel()
      raw.sendToQueue(intakeName(name), Buffer.from('0'), { messageId: 'm', expiration: 1 })
      await expect.poll(() => raw.checkQueue(`${intakeName(name)}:evicted`)).toMatchObject({ messageCount: 1 })
      await topic.cancel(['none'])
      expect(await raw.checkQueue(intakeName(name))).toMatchObject({ messageCount: 0 })
    })

    it('loses no message when the intake queue is inspected repeatedly', async () => {
      const { topic } = await opened('twice')
      await topic.append(numberedMessages(0, 5, { availableAt: Date.now() + 300 }))
      for (const _ of upTo(7)) expect(await topic.cancel(['none'])).toBe(0)
      expect(distinctNumbers(await takeMessages(await acquireLease(topic), 5))).toEqual(upTo(5))
    })
  })

  describe('with a channel limit, the engine', () => {
    it('opens additional connections to consume all partitions, and closes them when the queue is closed', async () => {
      const { queue, errors, proxy } = await opened('none')
      await queue.declare('wide', { partitions: 12 })
      const handled = new Set<unknown>()
      const run = await queue.consumer.run('wide', ({ value }) => void handled.add(value))
      await expect.poll(() => run.stats().partitions.length).toBe(13)
      await queue.counts()
      expect(errors).toEqual([])
      proxy.drop()
      await Promise.all(upTo(200).map((number) => queue.producer.publish('wide', number, { key: `k${number}` })))
      await expect.poll(() => handled.size).toBe(200)
      await queue.close()
      await queue.engine.close()
      await expect.poll(() => server.ctl('list_connections', 'user')).not.toContain('guest')
    })

    it('warns about a per-user channel limit, which additional connections cannot avoid', async () => {
      const warnings = warningsOf('HEADRACE_CHANNEL_LIMIT')
      const { queue, name } = await opened('none')
      await server.ctl('set_user_limits', 'guest', '{"max-channels":3}')
      onTestFinished(async () => void (await server.ctl('clear_user_limits', 'guest', 'all')))
      await queue.consumer.run(name, () => {}, { group })
      await expect.poll(() => warnings.join()).toContain('allows no more channels')
    })
  })

  describe('with a consumer timeout, the engine', () => {
    beforeAll(() =>
      server.ctl(
        'eval',
        `application:set_env(rabbit, channel_tick_interval, 200), application:set_env(rabbit, consumer_timeout, ${consumerTimeoutMs}).`,
      ),
    )

    /**
     * Pauses a new consumer, and waits until it has all partitions. A consumer returns no overdue messages while it
     * requests partitions. On a busy broker that takes seconds, which is most of the short timeout of these tests.
     */
    async function pauseUntilAssigned(run: Consumption): Promise<void> {
      run.pause()
      await expect.poll(() => run.stats().partitions.length).toBe(partitions + 1)
    }

    it('handles each message of a key once, however long it waits or runs, while other keys continue', async () => {
      const { queue, name } = await opened('none', { consumerTimeoutMs })
      const shares = [0.4, 1.2, 0, 0]
      for (const number of upTo(4)) await queue.producer.publish(name, number, { key: 'slow' })
      const begun: Record<string, number[]> = {}
      const run = await queue.consumer.run<number>(
        name,
        async ({ value, key }) => {
          begun[key] = [...(begun[key] ?? []), value]
          await pause(key === 'slow' ? consumerTimeoutMs * shares[value]! : 5)
        },
        { group },
      )
      const keys = ['a', 'b', 'c', 'd', 'e', 'f']
      let rounds = 0
      for (; (begun['slow']?.length ?? 0) < 4; rounds++)
        await Promise.all([pause(10), ...keys.map((key) => queue.producer.publish(name, rounds, { key }))])
      await expect.poll(() => begun).toEqual({ slow: upTo(4), ...Object.fromEntries(keys.map((key) => [key, upTo(rounds)])) })
      expect(run.stats().lost).toBe(0)
    })

    it('does not start a keyless message that has already used up much of its consumer timeout', async () => {
      const { queue, name } = await opened('none', { consumerTimeoutMs })
      for (const priority of ['high', 'high', 'normal', 'low'] as const) await queue.producer.publish(name, null, { priority })
      const attempts: number[] = []
      const handle = ({ attempt }: { attempt: number }) => pause(attempts.push(attempt) && consumerTimeoutMs * 0.4)
      // With this prefetch, some messages wait in the consumer's buffer and others in the lease's buffer.
      const run = await queue.consumer.run(name, handle, { group, concurrency: 1, prefetch: 3, shareEveryMs: 100 })
      await pauseUntilAssigned(run)
      run.resume()
      await expect.poll(() => run.stats().handled).toBe(4)
      expect([attempts, run.stats().lost]).toEqual([[1, 1, 1, 1], 0])
    })

    it('keeps handling and retrying keyless messages during a memory alarm that outlasts the timeout', async () => {
      const { queue, name } = await opened('none', { consumerTimeoutMs })
      for (const number of upTo(4)) await queue.producer.publish(name, number)
      const attempts: string[] = []
      const run = await queue.consumer.run<number>(
        name,
        async ({ value, attempt }) => {
          attempts.push(`${value}:${attempt}`)
          if (value === 3 && attempt === 1) throw new Error('once')
          if (value < 3) await pause(consumerTimeoutMs * 0.4)
        },
        { group, concurrency: 1, prefetch: 4, shareEveryMs: 100, retryMaxMs: 100 },
      )
      await pauseUntilAssigned(run)
      await server.ctl('set_vm_memory_high_watermark', 'absolute', '1MB')
      try {
        run.resume()
        await expect.poll(() => run.stats().handled).toBe(4)
        expect([attempts.sort(), run.stats().lost]).toEqual([['0:1', '1:1', '2:1', '3:1', '3:2'], 0])
      } finally {
        await server.ctl('set_vm_memory_high_watermark', 'absolute', '1GB')
      }
    })

    it('withholds a message whose crash cannot be recorded in an alarm, and lets others pass it and a delayed retry', async () => {
      const { topic, proxy } = await opened('twice', { consumerTimeoutMs })
      await topic.append(numberedMessages(0, 3, keyless))
      let lease = await shared(topic)
      const next = async (waitMs = 20_000) => (await lease.take({ messagesMax: 1, bytesMax: 1, waitMs }))[0]!
      await next()
      proxy.drop()
      await server.ctl('set_vm_memory_high_watermark', 'absolute', '1MB')
      const alarmAt = performance.now()
      try {
        await expect.poll(() => (topic as RabbitmqTopic).publisher.probeAlarm()).not.toBeNull()
        lease = await shared(topic)
        await lease.record([{ message: await next(), attempts: 1, crashes: 1 }])
        const failing = await next()
        await lease.putBack(failing, { attempts: 1, crashes: 0 }, 3_600_000)
        const healthy = await next()
        expect([failing.id, healthy.id]).toEqual(['m-1', 'm-2'])
        await lease.acknowledge([healthy])
        // This wait would exceed the delivery-limit if the withheld messages were requeued as often as messages that are about to start.
        expect(await next(consumerTimeoutMs / 2)).toBeUndefined()
      } finally {
        await server.ctl('set_vm_memory_high_watermark', 'absolute', '1GB')
      }
      // On a busy machine, the alarm may last long enough for two requeues, which exceeds the delivery-limit. The message then
      // becomes a dead letter.
      const wasLong = performance.now() - alarmAt > consumerTimeoutMs * 1.25
      const back = await next()
      if (back !== undefined || !wasLong) expect(back).toMatchObject({ id: 'm-0', crashes: 1, interrupted: false })
      else expect((await topic.deadLetters({ group, limit: 3 })).map(({ message }) => message.id)).toContain('m-0')
    })

    it('keeps a keyless message while the inbox database is unavailable for longer than the timeout', async () => {
      const { queue, name } = await opened('none', { consumerTimeoutMs })
      await queue.producer.publish(name, null)
      const inbox = createInbox({
        engine: 'postgres',
        transact: () => Promise.reject(new HeadraceError('engine-unavailable', 'It is away.')),
      })
      const run = await queue.consumer.run(
        name,
        inbox.once(() => {}),
        { group, retries: 0, retryMaxMs: 200 },
      )
      await pause(consumerTimeoutMs * 1.2)
      expect(run.stats()).toMatchObject({ lost: 0, dead: 0 })
    })

    it('keeps a lease, its messages and attempt counts through a long alarm, and warns if consumerTimeoutMs is unset', async () => {
      const warnings = warningsOf('HEADRACE_CONSUMER_TIMEOUT')
      const { topic, proxy } = await opened('none', { consumerTimeoutMs })
      await topic.append(numberedMessages(0, 3))
      const lease = await acquireLease(topic)
      const [first, second] = await takeMessages(lease, 3)
      await lease.record([{ message: second!, attempts: 2, crashes: 0 }])
      await acquireLease((await opened('none')).topic)
      await server.ctl('set_vm_memory_high_watermark', 'absolute', '1MB')
      try {
        await pause(consumerTimeoutMs * 1.5)
        // Confirm the lease with an empty record, as a consumer does after its process was paused.
        await lease.record([])
        await lease.acknowledge([first!])
        proxy.drop()
      } finally {
        await server.ctl('set_vm_memory_high_watermark', 'absolute', '1GB')
      }
      expect(await takeMessages(await acquireLease(topic), 2)).toMatchObject([{ id: 'm-1', attempts: 2 }, { id: 'm-2' }])
      expect(warnings).toEqual([expect.stringContaining(`consumerTimeoutMs: ${consumerTimeoutMs}`)])
    })

    it("gives up a lease immediately if the broker has evicted the lease's unacknowledged messages", async () => {
      const { topic } = await opened('twice', { consumerTimeoutMs: 1_000, timeoutMs: 600_000 })
      await topic.append(numberedMessages(0, 2))
      const lease = await acquireLease(topic)
      await expect.poll(() => lease.lost.aborted).toBe(true)
    })

    it('gives up a lease if a refetch returns different messages, and acknowledges none of them', async () => {
      const { topic } = await opened('twice', { consumerTimeoutMs: 1_000, prefetch: 2 })
      await topic.append(numberedMessages(0, 4))
      const lease = await acquireLease(topic)
      await expect.poll(() => lease.lost.aborted).toBe(true)
      await expect.poll(() => deadNumbers(topic)).toEqual([0, 1])
      expect(distinctNumbers(await takeMessages(await acquireLease(topic), 2))).toEqual([2, 3])
    })
  })
})
