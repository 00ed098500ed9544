/**
 * Shared helpers for the RabbitMQ tests: clients that connect through a proxy, and functions that publish numbered
 * messages and check their delivery.
 */
import { connect } from 'amqplib'
import { expect, onTestFinished } from 'vitest'
import type { NewMessage, QueueLease, QueueMessage, QueueTopic } from '../../../src/components/queue/contract.ts'
import { HeadraceError } from '../../../src/std/errors/errors.ts'
import { type RabbitmqQueueEngine, type RabbitmqQueueOptions, rabbitmqQueue } from '../../../src/entries/rabbitmq.ts'
import { partitionOf } from '../../../src/components/queue/partition.ts'
import { intakeOf, queuesOf, delayQueueName } from '../../../src/components/queue/rabbitmq/topology.ts'
import type { Server } from '../dev-servers/servers.ts'
import { TcpProxy } from '../tcp-proxy.ts'

export const group = 'g'
export const partitions = 2
export const keyPartition = partitionOf('k', partitions)
const ttlMs = 60_000

let topics = 0
export const newTopic = (): string => `t${process.pid}-${Date.now().toString(36)}-${topics++}`

export const numberedMessages = (from: number, count: number, fields: Partial<NewMessage> = {}): NewMessage[] =>
  Array.from({ length: count }, (_, index) => ({
    key: 'k',
    partition: keyPartition,
    id: `m-${from + index}`,
    headers: {},
    body: String(from + index),
    publishedAt: Date.now(),
    availableAt: null,
    ...fields,
  }))

export interface Client {
  readonly engine: RabbitmqQueueEngine
  readonly proxy: TcpProxy
}

const open: Client[] = []

/** Creates a client that connects through a proxy, so that a test can break its connections. */
export async function newClient(server: Server, options: RabbitmqQueueOptions = {}): Promise<Client> {
  const proxy = await TcpProxy.to(server.port)
  const client = { proxy, engine: rabbitmqQueue({ url: `amqp://guest:guest@127.0.0.1:${proxy.port}`, ...options }) }
  open.push(client)
  return client
}

export async function closeClients(): Promise<void> {
  for (const { engine, proxy } of open.splice(0)) {
    await engine.close()
    await proxy.close()
  }
}

export const declare = (engine: RabbitmqQueueEngine, name: string, messagesMax = 1_000_000): Promise<QueueTopic> =>
  engine.declare({ name, partitions, groups: [group], messagesMax })

/** Creates the queues of a topic in the format of release 0.2.0. Declaring the topic afterwards adds the remaining queues. */
export async function declareOldQueues(url: string, name: string): Promise<void> {
  const connection = await connect(url)
  const channel = await connection.createChannel()
  for (const queue of [intakeOf(name), ...queuesOf(name, group, partitions)]) {
    const single = queue.isOrdered ? { 'x-single-active-consumer': true } : {}
    await channel.assertQueue(queue.name, { arguments: { 'x-queue-type': 'quorum', 'x-delivery-limit': 2_000_000_000, ...single } })
  }
  const moves = { 'x-dead-letter-strategy': 'at-least-once', 'x-overflow': 'reject-publish', 'x-delivery-limit': 2_000_000_000 }
  // Without this delay queue, the topic would look as if the first release had created it.
  await channel.assertQueue(delayQueueName(name, 100), {
    messageTtl: 100,
    deadLetterExchange: '',
    deadLetterRoutingKey: intakeOf(name).name,
    arguments: { 'x-queue-type': 'quorum', ...moves },
  })
  await connection.close()
}

/** Returns an array that collects the message of every process warning with the given code, until the test ends. */
export function warningsOf(code: string): string[] {
  const warnings: string[] = []
  const onWarning = (warning: Error & { code?: string }): unknown => warning.code === code && warnings.push(warning.message)
  process.on('warning', onWarning)
  onTestFinished(() => {
    process.off('warning', onWarning)
  })
  return warnings
}

/** Requests a partition lease, and retries until the lease is granted. */
export async function acquireLease(topic: QueueTopic, withinMs = 60_000): Promise<QueueLease> {
  const deadline = performance.now() + withinMs
  for (;;) {
    const result = await topic.lease({ group, partition: keyPartition, ttlMs }).catch((error: unknown) => {
      if (!HeadraceError.is(error) || !error.retryable) throw error
      return error
    })
    if (result !== null && !(result instanceof HeadraceError)) return result
    if (performance.now() > deadline) throw new Error(`no lease within ${withinMs} ms: ${result?.message ?? 'somebody has it'}`)
  }
}

/**
 * Takes batches until `count` distinct messages have arrived. With `acknowledging`, each batch is acknowledged, so that
 * more messages than the prefetch limit can arrive.
 */
export async function takeMessages(lease: QueueLease, count: number, acknowledging = false, withinMs = 60_000): Promise<QueueMessage[]> {
  const messages: QueueMessage[] = []
  const ids = new Set<string>()
  const deadline = performance.now() + withinMs
  while (ids.size < count) {
    const batch = await lease.take({ messagesMax: 1_000, bytesMax: 2 ** 30, waitMs: 1_000 })
    for (const message of batch) ids.add(message.id)
    messages.push(...batch)
    const last = batch.at(-1)
    if (acknowledging && last !== undefined) await lease.acknowledge(last.position)
    if (performance.now() > deadline) throw new Error(`${ids.size} of ${count} messages came within ${withinMs} ms`)
  }
  return messages
}

/** Returns the message numbers without duplicates, in order of their first delivery. */
export const distinctNumbers = (messages: readonly QueueMessage[]): number[] => [...new Set(messages.map(({ body }) => Number(body)))]

export const upTo = (count: number): number[] => Array.from({ length: count }, (_, index) => index)

/**
 * Publishes numbered messages in order, one append at a time. Each append is retried until the engine confirms that the
 * messages are stored.
 */
export async function publishNumbered(topic: QueueTopic, from: number, count: number, each = 10): Promise<void> {
  for (let next = from; next < from + count; next += each) {
    const messages = numberedMessages(next, Math.min(each, from + count - next))
    for (;;) {
      const results = await topic.append(messages).catch((error: unknown) => {
        if (!HeadraceError.is(error) || !error.retryable) throw error
        return null
      })
      if (results === null) continue
      expect(new Set(results)).toEqual(new Set(['kept']))
      break
    }
  }
}

/** Returns the code and the message of the `HeadraceError` with which `work` rejects. Throws if `work` succeeds. */
export async function refusal(work: Promise<unknown>): Promise<{ readonly code: string; readonly message: string }> {
  try {
    await work
  } catch (error) {
    if (HeadraceError.is(error)) return { code: error.code, message: error.message }
    throw error
  }
  throw new Error('it was not refused')
}
