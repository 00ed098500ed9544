/** Checks that inspecting the queues of a real RabbitMQ broker does not lose or reorder messages. */
import { beforeAll, describe, it } from 'vitest'
import { newVirtualHost } from '../../../../../test/support/shared-servers.ts'
import { rabbitmqQueue } from '../../../../entries/rabbitmq.ts'
import { pause } from '../../../../std/async/backoff.ts'
import { serverMissing } from '../../../../../test/support/dev-servers/servers.ts'
import type { NewMessage, QueueLease, QueueTopic } from '../../contract.ts'
import { browse } from './browse.ts'
import { withChannel } from '../channel-calls.ts'
import type { DeadLettersHost } from '../dead-letters.ts'
import { intakeName, delayQueueName } from '../topology.ts'
import { idOf } from '../message-format.ts'

const missing = serverMissing('rabbitmq')
const idsUpTo = (count: number): string[] => Array.from({ length: count }, (_, index) => String(index))
const message = (id: string, availableAt: number | null = null): NewMessage => ({
  partition: 0,
  key: 'k',
  id,
  headers: {},
  body: '1',
  publishedAt: 1,
  availableAt,
})

describe.skipIf(missing !== null)(`inspecting RabbitMQ queues${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  beforeAll(async () => {
    url = await newVirtualHost()
  })

  const withTopic = async (name: string, run: (topic: QueueTopic & DeadLettersHost) => Promise<void>): Promise<void> => {
    const engine = rabbitmqQueue({ url, prefetch: 50 })
    try {
      const topic = await engine.declare({ name, partitions: 1, groups: ['g'], messagesMax: 10_000 })
      await run(topic as QueueTopic & DeadLettersHost)
    } finally {
      await engine.close()
    }
  }

  /** Acquires the lease of partition 0. Retries while the broker still counts the previous holder as a consumer. */
  async function leased(topic: QueueTopic): Promise<QueueLease> {
    for (;;) {
      const lease = await topic.lease({ group: 'g', partition: 0, ttlMs: 60_000 })
      if (lease !== null) return lease
      await pause(20)
    }
  }

  async function taken(topic: QueueTopic, count: number): Promise<string[]> {
    const lease = await leased(topic)
    const ids: string[] = []
    while (ids.length < count) {
      const messages = await lease.take({ messagesMax: 1_000, bytesMax: 1_000_000, waitMs: 5_000 })
      if (messages.length === 0) break
      ids.push(...messages.map(({ id }) => id))
      await lease.acknowledge(messages)
    }
    return ids
  }

  it('preserves the order across a consumer change, even if more messages are queued than a consumer prefetches', ({ expect }) =>
    withTopic('partition', async (topic) => {
      const ids = idsUpTo(120)
      await topic.append(ids.map((id) => message(id)))
      await expect(topic.peek('g', 0, 10)).rejects.toMatchObject({ details: { depth: 120 } })
      const first = await leased(topic)
      await first.take({ messagesMax: 1, bytesMax: 1_000_000, waitMs: 5_000 })
      await first.release()
      expect(await taken(topic, ids.length)).toEqual(ids)
    }))

  it('preserves the order of the intake queue, even if a consumer then stops before it has routed any message', ({ expect }) =>
    withTopic('intake', async (topic) => {
      const ids = idsUpTo(1_100)
      await topic.sendConfirmed(
        ids.map((messageId) => ({
          exchange: '',
          routingKey: intakeName('intake'),
          content: Buffer.from('1'),
          properties: { persistent: true, mandatory: true, messageId, headers: { 'headrace:key': 'k' } },
        })),
      )
      await topic.append([message('later', Date.now() + 3_600_000)])
      expect(await topic.cancel(['later'])).toBe(1)
      await withChannel(topic.consuming, topic.options, async (channel) => {
        await channel.prefetch(1_000)
        await new Promise<unknown>((resolve) => void channel.consume(intakeName('intake'), resolve))
      })
      expect(await taken(topic, ids.length)).toEqual(ids)
    }))

  it('permanently removes cancelled delayed messages, and keeps the rest in the order in which they will expire', ({ expect }) =>
    withTopic('delayed', async (topic) => {
      const ids = idsUpTo(600)
      const isGone = (id: string): boolean => Number(id) % 3 === 1
      const dueAt = Date.now() + 60_000
      await topic.append(ids.map((id) => message(id, dueAt)))
      expect(await topic.cancel(ids.filter(isGone))).toBe(200)
      const waiting = await browse(topic, delayQueueName('delayed', 10_000), async (messages) => messages.map((raw) => idOf(raw)))
      expect(waiting).toEqual(ids.filter((id) => !isGone(id)))
    }))
})
