/**
 * Runs the conformance suite for queue engines, and RabbitMQ-specific tests, against a real broker. The consumer suites
 * are in `consumers.long.test.ts`.
 */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { afterAll, beforeAll, describe, it } from 'vitest'
import { pause } from '../../../std/async/backoff.ts'
import { engineConformance } from '../../../../test/support/queue/conformance.ts'
import { newVirtualHost } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { type RabbitmqQueueEngine, rabbitmqQueue } from '../../../entries/rabbitmq.ts'
import { type QueueLease, type QueueTopic, sharedPartition, type TopicOptions } from '../contract.ts'
import type { DeadLettersHost } from './dead-letters.ts'
import { rabbitmqHarness } from '../../../../test/support/queue/rabbitmq/harness.ts'
import { LeaseToken, type BrokerContext } from './leases/lease-token.ts'
import { queueStateOf, withChannel } from './channel-calls.ts'
import {
  deadLetterQueueName,
  declareDefinition,
  definitionName,
  intakeName,
  leaseName,
  partitionQueueName,
  scheduleName,
} from './topology.ts'

const missing = serverMissing('rabbitmq')

/** Returns the ids of the next messages in partition 0. Fails if fewer than `count` messages arrive. */
async function taken(topic: QueueTopic, count: number): Promise<string[]> {
  const lease = await topic.lease({ group: 'g', partition: 0, ttlMs: 60_000 })
  const ids: string[] = []
  while (ids.length < count) {
    const messages = (await lease?.take({ messagesMax: 1_000, bytesMax: 1_000_000, waitMs: 10_000 })) ?? []
    assert.ok(messages.length > 0, `only ${ids.length} of ${count} messages came`)
    ids.push(...messages.map(({ id }) => id))
  }
  return ids
}

const topicOf = (name: string, groups: readonly string[]): TopicOptions => ({ name, partitions: 2, groups, messagesMax: 1_000 })

describe.skipIf(missing !== null)(`RabbitMQ${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  const harness = rabbitmqHarness(() => url)

  beforeAll(async () => {
    url = await newVirtualHost()
  })
  afterAll(() => harness.close())

  engineConformance({ describe, it }, 'RabbitMQ', harness)

  it('does not use up message positions by acquiring a lease, which a schedule does each time it fires', async ({ expect }) => {
    const engine = rabbitmqQueue({ url })
    try {
      const topic = await engine.declare({ name: 'positions', partitions: 1, groups: ['g'], messagesMax: 1_000 })
      const message = { partition: 0, key: 'k', headers: {}, body: '{}', publishedAt: 1, availableAt: null }
      for (const at of [1, 2]) await topic.appendDue('tick', at, { ...message, id: `at-${at}` })
      const token = await LeaseToken.claim(topic as unknown as BrokerContext, scheduleName('tick'))
      expect(token?.base).toBe(0)
      const positions: number[] = []
      while (positions.length < 2) {
        // The lease is null while the broker still counts the previous holder as a consumer.
        const lease = await topic.lease({ group: 'g', partition: 0, ttlMs: 60_000 })
        const taken = await lease?.take({ messagesMax: 1, bytesMax: 1_000, waitMs: 10_000 })
        for (const { position } of taken ?? []) positions.push(position)
        await lease?.release()
      }
      // The same message was delivered twice, and each delivery got the next position.
      expect(positions).toEqual([1, 2])
    } finally {
      await engine.close()
    }
  })

  it('uses the lease record of the newest holder, even if the record of an earlier holder arrives late', async ({ expect }) => {
    const engine = rabbitmqQueue({ url })
    try {
      const topic = await engine.declare(topicOf('late', ['g']))
      const host = topic as unknown as BrokerContext & DeadLettersHost
      const queue = leaseName('late', 'g', 0)
      const claimed = async (): Promise<LeaseToken> => (await LeaseToken.claim(host, queue)) ?? claimed()
      await (await topic.lease({ group: 'g', partition: 0, ttlMs: 60_000 }))?.release()
      const [holder, attemptCounts] = [await claimed(), { attempts: 3, crashes: 2 }]
      await holder.recordAttempts([['m', attemptCounts]])
      await holder.release(70)
      const stale = { kind: 'lease', epoch: 1, reserved: 7, isHeld: true, tries: {}, nonce: 'n' }
      const properties = { messageId: 'lease-n', persistent: true, mandatory: true }
      await host.sendConfirmed([{ exchange: '', routingKey: queue, content: Buffer.from(JSON.stringify(stale)), properties }])
      const next = await claimed()
      expect(next.attemptCountsOf('m')).toEqual(attemptCounts)
      expect(next.previousDied).toBe(false)
      expect(next.base).toBe(70)
      // The lease queue must end up with exactly one record, despite updates by the holder and claims by other consumers.
      await next.recordAttempts([['m', attemptCounts]])
      expect(await LeaseToken.claim(host, queue)).toBeNull()
      await next.release(80)
      const state = () => withChannel(host.consuming, host.options, (channel) => queueStateOf(channel, host.options, queue))
      await expect.poll(state).toEqual({ ready: 1, consumers: 0 })
    } finally {
      await engine.close()
    }
  })

  it('does not find a partly declared topic, because the undeclared groups would miss published messages', async ({ expect }) => {
    const [engine, another] = [rabbitmqQueue({ url }), rabbitmqQueue({ url })]
    try {
      const { consuming, options } = (await engine.declare(topicOf('other', ['g']))) as unknown as BrokerContext
      const half = topicOf('half', ['mail', 'stock'])
      // A conflicting queue makes the declaration fail halfway, which simulates a crash.
      const conflictingQueue = partitionQueueName(half.name, 'stock', 1)
      await withChannel(consuming, options, (channel) => channel.assertQueue(conflictingQueue))
      await expect(engine.declare(half)).rejects.toMatchObject({ code: 'topic-differs' })
      for (const groups of [[], ['stock']]) await expect(another.find?.(half.name, groups)).rejects.toMatchObject({ code: 'topic-unknown' })
      await withChannel(consuming, options, (channel) => channel.deleteQueue(conflictingQueue))
      await engine.declare(half)
      for (const groups of [[], ['stock']]) expect(await another.find?.(half.name, groups)).toMatchObject({ partitions: half.partitions })
      // Looking up a topic must not create its definition queue, even if that queue has been deleted.
      await withChannel(consuming, options, (channel) => channel.deleteQueue(definitionName(half.name)))
      await expect(another.find?.(half.name, [])).rejects.toMatchObject({ code: 'topic-unknown' })
      await expect(withChannel(consuming, options, (channel) => declareDefinition(channel, options, half.name, -1))).rejects.toThrow()
      await engine.declare(half)
    } finally {
      await Promise.all([engine.close(), another.close()])
    }
  })

  it('fails only the right message when the same id is published to several topics concurrently', async ({ expect }) => {
    const engine = rabbitmqQueue({ url })
    try {
      const declare = (name: string) => engine.declare({ name, partitions: 1, groups: ['g'], messagesMax: 1_000 })
      const [there, gone] = [await declare('there'), await declare('gone')]
      const message = { partition: 0, key: 'k', id: 'a', headers: {}, body: '1', publishedAt: 1, availableAt: null }
      // After this first append, both topics have cached their free capacity, so they send the next message immediately.
      for (const topic of [there, gone]) await topic.append([{ ...message, id: 'first' }])
      const { consuming, options } = gone as unknown as BrokerContext
      await withChannel(consuming, options, (channel) => channel.deleteQueue(partitionQueueName('gone', 'g', 0)))
      const results = await Promise.allSettled([there.append([message]), gone.append([message])])
      expect(results).toMatchObject([{ value: ['kept'] }, { reason: { code: 'topic-unknown' } }])
    } finally {
      await engine.close()
    }
  })

  it('drops and redrives dead letters in separate calls using one listing, even if they have no unique name', async ({ expect }) => {
    const engine = rabbitmqQueue({ url })
    try {
      const topic = await engine.declare(topicOf('alike', ['g']))
      // Versions 0.1.0 and 0.2.0 may have given several dead letters the same name. Dead letters from other programs have no name.
      const deadLetterOf = (messageId: string, headers: Record<string, string>) => ({
        exchange: '',
        routingKey: deadLetterQueueName('alike', 'g'),
        content: Buffer.from('1'),
        properties: { persistent: true, mandatory: true, messageId, headers },
      })
      const ids = ['a', 'b', 'c', 'd', 'e', 'f', 'f']
      await (topic as unknown as DeadLettersHost).sendConfirmed(
        ids.map((id, index) => deadLetterOf(id, { z: '1', ...(index < 4 ? { 'headrace:letter': '-1-1766534400000001' } : {}), a: '1' })),
      )
      const deadLetters = await topic.deadLetters({ group: 'g', limit: 10 })
      expect(new Set(deadLetters.map(({ letter }) => letter)).size).toBe(ids.length)
      const named = (id: string) => deadLetters.filter(({ message }) => message.id === id).map(({ letter }) => letter)
      for (const id of ['a', 'b', 'e']) expect(await topic.drop({ group: 'g', letters: named(id) })).toBe(1)
      expect(await topic.redrive({ group: 'g', letters: named('c'), limit: 10 })).toBe(1)
      expect((await topic.deadLetters({ group: 'g', limit: 10 })).map(({ message }) => message.id)).toEqual(['d', 'f', 'f'])
    } finally {
      await engine.close()
    }
  })

  it('routes external and due delayed messages from the intake queue, even if a target queue is full or missing', async ({ expect }) => {
    const [engine, another] = [rabbitmqQueue({ url }), rabbitmqQueue({ url })]
    try {
      const topic = await engine.declare({ name: 'moved', partitions: 1, groups: ['g'], messagesMax: 3 })
      const { consuming, options, sendConfirmed } = topic as unknown as DeadLettersHost
      const full = partitionQueueName('moved', 'full', 0)
      const bound = { 'x-queue-type': 'quorum', 'x-max-length': 1, 'x-overflow': 'reject-publish' }
      await withChannel(consuming, options, (channel) => channel.assertQueue(full, { arguments: bound }))
      const ids = Array.from({ length: 10 }, (_, index) => String(index))
      const sent = (messageId: string, headers = {}) => ({
        exchange: '',
        routingKey: intakeName('moved'),
        content: Buffer.from('1'),
        properties: { persistent: true, mandatory: true, messageId, headers: { 'headrace:key': 'k', ...headers } },
      })
      const toGone = sent('gone', { 'headrace:to': partitionQueueName('moved', 'gone', 0) })
      const toFull = ['a', 'b', 'c', 'd'].map((id) => sent(id, { 'headrace:to': full }))
      await sendConfirmed.call(topic, [toGone, ...toFull, ...ids.map((id) => sent(id))])
      const late = { partition: 0, key: 'k', id: 'late', headers: {}, body: '1', publishedAt: 1, availableAt: Date.now() + 500 }
      expect(await topic.append([late])).toEqual(['kept'])
      expect(await taken(topic, ids.length + 1)).toEqual([...ids, 'late'])
      await engine.close()
      // The message whose target queue does not exist is discarded. The messages for the full queue are still waiting.
      const waiting = (queue: string) => withChannel(next.consuming, next.options, (channel) => queueStateOf(channel, next.options, queue))
      const next = (await another.declare({ name: 'moved', partitions: 1, groups: ['g'], messagesMax: 3 })) as unknown as BrokerContext
      await expect.poll(async () => (await waiting(full)).ready + (await waiting(intakeName('moved'))).ready).toBe(toFull.length)
    } finally {
      await Promise.all([engine.close(), another.close()])
    }
  })

  it('keeps messages with the same due time in order across a restart, even if no consumer ran at that time', async ({ expect }) => {
    const engine = rabbitmqQueue({ url })
    try {
      const topic = await engine.declare({ name: 'moment', partitions: 1, groups: ['g'], messagesMax: 1_000 })
      const dueAt = Date.now() + 1_300
      const properties = (messageId: string) => ({ messageId, headers: { 'headrace:key': 'k' } })
      const ids = Array.from({ length: 12 }, (_, index) => String(index))
      for (const id of ids) {
        // A second copy of the module simulates a new process that sends the remaining messages.
        const copy = `./delay-queues.ts?process=${Number(id) < 6 ? 1 : 2}`
        const { toDelayed } = (await import(copy)) as typeof import('./delay-queues.ts')
        await (topic as unknown as DeadLettersHost).sendConfirmed([toDelayed('moment', Buffer.from('1'), properties(id), dueAt)])
        await pause(20)
      }
      await pause(dueAt - Date.now() + 100)
      expect(await taken(topic, ids.length)).toEqual(ids)
    } finally {
      await engine.close()
    }
  })

  it('routes each message from the intake queue exactly once when the engine is closed halfway', async ({ expect }) => {
    const [closing, next] = [rabbitmqQueue({ url }), rabbitmqQueue({ url })]
    try {
      const declared = { name: 'closing', partitions: 1, groups: ['g'], messagesMax: 10_000 }
      const topic = await closing.declare(declared)
      const again = await next.declare(declared)
      const ids = Array.from({ length: 5_000 }, (_, index) => String(index))
      await (topic as unknown as DeadLettersHost).sendConfirmed(
        ids.map((messageId) => ({
          exchange: '',
          routingKey: intakeName('closing'),
          content: Buffer.from('1'),
          properties: { persistent: true, mandatory: true, messageId, headers: { 'headrace:key': 'k' } },
        })),
      )
      await topic.lease({ group: 'g', partition: -1, ttlMs: 60_000 })
      while ((await again.counts('g'))[0]?.depth === 0);
      await closing.close()
      expect(await taken(again, ids.length)).toEqual(ids)
    } finally {
      await Promise.all([closing.close(), next.close()])
    }
  })

  it('reports and cancels delayed messages that are waiting in the intake queue for a process to route them', async ({ expect }) => {
    const engine = rabbitmqQueue({ url })
    try {
      const topic = await engine.declare({ name: 'unmoved', partitions: 1, groups: ['g'], messagesMax: 1_000 })
      const message = { partition: 0, key: 'k', id: 'a', headers: {}, body: '1', publishedAt: 1, availableAt: Date.now() + 1_500 }
      await topic.append([message])
      await expect.poll(() => topic.delayed('g', 10).catch((error: unknown) => error)).toMatchObject({ details: { intake: 1 } })
      expect(await topic.cancel(['a'])).toBe(1)
      expect(await topic.delayed('g', 10)).toEqual([])
    } finally {
      await engine.close()
    }
  })

  it('gives each consumer only one twice-crashed message at a time, so that it cannot affect other messages', async ({ expect }) => {
    const engine = rabbitmqQueue({ url })
    try {
      const topic = await engine.declare({ name: 'deadly', partitions: 1, groups: ['g'], messagesMax: 1_000 })
      const message = { partition: sharedPartition, key: '', headers: {}, body: '1', publishedAt: 1, availableAt: null }
      await topic.append(['a', 'b'].map((id) => ({ ...message, id })))
      const shared = { group: 'g', partition: sharedPartition, ttlMs: 60_000 }
      const [one, two] = [await topic.lease(shared), await topic.lease(shared)]
      const next = async (lease: QueueLease | null) => (await lease?.take({ messagesMax: 10, bytesMax: 1_000, waitMs: 10_000 })) ?? []
      for (let back = 0; back < 2;)
        for (const deadly of await next(one)) {
          await one?.putBack(deadly, { attempts: 2, crashes: 2 }, 0)
          back += 1
        }
      const batches = await Promise.all([next(one), next(two)])
      expect(batches.map((messages) => messages.map(({ crashes }) => crashes))).toEqual([[2], [2]])
    } finally {
      await engine.close()
    }
  })

  it('delivers nothing to the consumers in this process while their group is paused', async ({ expect }) => {
    const engine = rabbitmqQueue({ url })
    try {
      const topic = await engine.declare({ name: 'paused', partitions: 1, groups: ['g'], messagesMax: 1_000 })
      const lease = await topic.lease({ group: 'g', partition: 0, ttlMs: 60_000 })
      const take = (waitMs: number) => lease?.take({ messagesMax: 10, bytesMax: 1_000, waitMs })
      await topic.setPaused('g', true)
      expect(await topic.isPaused('g')).toBe(true)
      await topic.append([{ partition: 0, key: 'k', id: 'a', headers: {}, body: '1', publishedAt: 1, availableAt: null }])
      await expect.poll(() => topic.peek('g', 0, 1)).toHaveLength(1)
      expect(await take(0)).toEqual([])
      const waiting = take(10_000)
      await topic.setPaused('g', false)
      expect(await waiting).toHaveLength(1)
    } finally {
      await engine.close()
    }
  })

  /** Appends `count` messages. Returns the highest number of unconfirmed messages, and the confirm window sizes that were seen. */
  async function appended(engine: RabbitmqQueueEngine, topic: QueueTopic, count: number, body: string) {
    const windows = new Set<number>()
    let most = 0
    const message = { key: '', headers: {}, body, publishedAt: 1, availableAt: null }
    const ids = Array.from({ length: count }, () => randomUUID())
    let over = false
    const appending = topic.append(ids.map((id, index) => ({ ...message, partition: index % 4, id }))).finally(() => {
      over = true
    })
    while (!over) {
      const { unconfirmed, confirmWindow } = engine.status()
      most = Math.max(most, unconfirmed)
      windows.add(confirmWindow)
      await new Promise((resolve) => setImmediate(resolve))
    }
    assert.ok((await appending).every((result) => result === 'kept'))
    return { most, windows: [...windows] }
  }

  it('never has more unconfirmed messages than the confirm window allows, and keeps the window within its limits', async ({ expect }) => {
    const confirmWindowMax = 64
    const engine = rabbitmqQueue({ url, confirmWindowMax })
    const small = rabbitmqQueue({ url, confirmWindowBytes: 10_000 })
    const definition = { name: 'window', partitions: 4, groups: ['g'], messagesMax: 100_000 }
    try {
      const topic = await engine.declare(definition)
      let unconfirmed = 0
      for (let call = 0; call < 10; call++) {
        const { most, windows } = await appended(engine, topic, 1_000, '{}')
        unconfirmed = Math.max(unconfirmed, most)
        for (const size of windows) expect(size >= 32 && size <= confirmWindowMax).toBe(true)
      }
      expect(unconfirmed).toBe(confirmWindowMax)
      expect((await appended(small, await small.declare(definition), 20, 'x'.repeat(4_000))).most).toBe(2)
    } finally {
      await Promise.all([engine.close(), small.close()])
    }
  })
})
