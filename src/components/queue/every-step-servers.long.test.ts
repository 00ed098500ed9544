/**
 * Injects a fault at every step of each queue operation, on PostgreSQL and RabbitMQ. The faults are close(), an aborted
 * signal, a lost connection and an unresponsive server.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { randomUUID } from 'node:crypto'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { newDatabase, newVirtualHost } from '../../../test/support/shared-servers.ts'
import { postgresQueue } from '../../entries/postgres.ts'
import { rabbitmqQueue } from '../../entries/rabbitmq.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry, isRetryable } from '../../std/async/retry.ts'
import { injectAtEveryStep, type Fault } from '../../../test/support/every-step.ts'
import { everyPair } from '../../../test/support/every-pair.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { type QueueEngine, sharedPartition } from './contract.ts'
import { createQueue, type Queue } from './queue.ts'
import type { TopicAdmin } from './topic-admin.ts'

interface Engine {
  readonly name: 'postgres' | 'rabbitmq'
  /** The timeout for tests in which the server stops responding. It must exceed the slowest normal response on a busy machine. */
  readonly silenceMs: number
  newUrl(): Promise<string>
  open(url: string, timeoutMs: number): QueueEngine
}

const engines: readonly Engine[] = [
  {
    name: 'postgres',
    silenceMs: 250,
    newUrl: () => newDatabase('postgres'),
    open: (url, timeoutMs) => postgresQueue({ url, timeoutMs }),
  },
  {
    name: 'rabbitmq',
    silenceMs: 1_000,
    newUrl: newVirtualHost,
    open: (url, timeoutMs) => rabbitmqQueue({ url, timeoutMs, connectTimeoutMs: timeoutMs }),
  },
]

/**
 * The context for one run of a scenario. Faults are injected into `queue`, whereas `direct` and `admin` reach the
 * server without faults.
 */
interface Stage {
  readonly queue: Queue
  readonly direct: Queue
  readonly admin: TopicAdmin
  readonly topic: string
  /** The id of the message that this run tests. */
  readonly id: string
  readonly timeoutMs: number
}

interface Play {
  call(signal: AbortSignal): Promise<unknown>
  again?(): Promise<unknown>
  /** Verifies the final state of the queue. `result` is undefined if the call failed. */
  check(result: unknown): Promise<void>
}

interface QueueScene {
  readonly hasSignal?: boolean
  /** True if the tested call is the first call on the queue, and therefore opens the connection. */
  readonly connects?: boolean
  begin(stage: Stage): Play | Promise<Play>
}

/**
 * Runs calls on the fault-free `direct` queue outside the async context of a test run, because all timers in that
 * context must end with the run.
 */
const aside = AsyncLocalStorage.snapshot()
const shape = { partitions: 1 }
/** Consumer options with a short lease. On PostgreSQL, a lease must expire if its release does not reach the server. */
const consuming = { leaseTtlMs: 600, shareEveryMs: 50, retryBaseMs: 10, retryMaxMs: 50, drainTimeoutMs: 1_000, retries: 100 }
const poll = <T>(read: () => T | Promise<T>) => expect.poll(read, { interval: 10, timeout: 20_000 })
const withRetry = <T>(call: () => Promise<T>): Promise<T> =>
  retry(call, { shouldRetry: (error, attempts) => isRetryable(error) && attempts < 100, signal: undefined, baseMs: 10, maxMs: 100 })
const hasNoConsumer = async (admin: TopicAdmin): Promise<boolean> => (await admin.counts()).every(({ leases }) => leases === 0)

/** Returns true if the message is still queued. The check acquires a lease, because RabbitMQ shows messages only to a consumer. */
async function waits({ direct, topic, id }: Stage): Promise<boolean> {
  const lease = await (await direct.engine.open(topic)).lease({ group: 'default', partition: sharedPartition, ttlMs: 60_000 })
  try {
    for (;;) {
      const messages = (await lease?.take({ messagesMax: 100, bytesMax: 100_000, waitMs: 100 })) ?? []
      if (messages.length === 0) return false
      if (messages.some((each) => each.id === id)) return true
    }
  } finally {
    await lease?.release()
  }
}

function publishing(connects: boolean): QueueScene {
  return {
    hasSignal: !connects,
    connects,
    begin: (stage) => ({
      async call(signal) {
        if (connects) await stage.queue.declare(stage.topic, shape)
        return stage.queue.producer.publish(stage.topic, 1, { id: stage.id, signal })
      },
      async check(result) {
        if (result !== undefined) await poll(() => waits(stage)).toBe(true)
      },
    }),
  }
}

function consumingOne(key: string): QueueScene {
  return {
    async begin({ queue, direct, admin, topic, id, timeoutMs }) {
      const handled = new Set<string>()
      /** Consumes until the wanted message has been handled or `ms` milliseconds have passed. Returns true if the message was handled. */
      const consume = async (by: Queue, wanted: string, ms: number): Promise<boolean> => {
        const done = new AbortController()
        const handle = (delivery: { readonly id: string }): void => {
          if (handled.add(delivery.id).has(wanted)) done.abort()
        }
        const consumption = await by.consumer.run(topic, handle, consuming)
        const stop = (): void => done.abort()
        consumption.ended.then(stop, stop)
        if (!handled.has(wanted)) await pause(ms, done.signal)
        await consumption.close()
        return handled.has(wanted)
      }
      await direct.producer.publish(topic, 1, { id, key })
      return {
        call: () => consume(queue, id, timeoutMs * 2),
        async again() {
          const next = await aside(() => direct.producer.publish(topic, 2, { key }))
          expect(await consume(queue, next.id, 10_000)).toBe(true)
          // Check for leaked consumers while the queue's connections are still open. A leaked consumer would withhold partitions
          // from the other consumers.
          await aside(async () => await poll(() => hasNoConsumer(admin)).toBe(true))
        },
        async check() {
          if (!handled.has(id)) expect(await consume(direct, id, 20_000)).toBe(true)
        },
      }
    },
  }
}

const scenes: Readonly<Record<string, QueueScene>> = {
  'the first call': publishing(true),
  'publishing': publishing(false),
  'consuming a message with a key': consumingOne('k'),
  'consuming a message without a key': consumingOne(''),
  'redriving a dead letter': {
    async begin(stage) {
      const { queue, direct, admin, topic, id } = stage
      await direct.producer.publish(topic, 1, { id })
      const lease = await (await direct.engine.open(topic)).lease({ group: 'default', partition: sharedPartition, ttlMs: 60_000 })
      for (let isDeadLettered = false; !isDeadLettered;)
        for (const message of (await lease?.take({ messagesMax: 1, bytesMax: 1_000, waitMs: 1_000 })) ?? []) {
          await lease?.bury(message, { code: 'test', message: '', attempts: 1 })
          isDeadLettered = message.id === id
        }
      await lease?.release()
      await poll(() => hasNoConsumer(admin)).toBe(true)
      const faultyTopic = await queue.topic(topic)
      // Search by id, because the dead letters from earlier runs are still in the topic.
      const isDead = async (): Promise<boolean> => (await admin.deadLetters({ limit: 1_000 })).some(({ message }) => message.id === id)
      return {
        call: () => faultyTopic.redrive(),
        check: (result) => poll(async () => (await waits(stage)) || (result === undefined && (await isDead()))).toBe(true),
      }
    },
  },
  'cancelling a delayed message': {
    async begin({ queue, direct, admin, topic, id }) {
      await direct.producer.publish(topic, 1, { id, delay: 3_600_000 })
      const faultyTopic = await queue.topic(topic)
      return {
        call: () => faultyTopic.cancel([id]),
        again: () => faultyTopic.cancel(['none']),
        async check(result) {
          const left = await admin.cancel([id])
          if (result !== undefined) expect([result, left]).toEqual([1, 0])
        },
      }
    },
  },
  'following a message': {
    hasSignal: true,
    async begin({ queue, direct, topic, id }) {
      await (await direct.engine.open(topic)).keepStatus('default', id, '{"state":"done","result":7}', 60_000)
      const faultyTopic = await queue.topic(topic)
      return {
        call: (signal) => faultyTopic.status(id, { waitMs: 100, signal }),
        async check(result) {
          if (result !== undefined) expect(result).toMatchObject({ state: 'done', result: 7 })
        },
      }
    },
  },
}

const faults: readonly Fault[] = ['close', 'abort', 'cut', 'silence', 'silence-and-close']
const cases = everyPair(
  Object.entries(scenes).flatMap(([name, scene], index) =>
    faults
      .filter((fault) => fault !== 'abort' || scene.hasSignal === true)
      .flatMap((fault) => engines.map((engine) => ({ engine, name, scene, fault, topic: `t${index}` }))),
  ),
  ({ engine, name, fault }) => [engine.name, name, fault],
)

for (const engine of engines) {
  const missing = serverMissing(engine.name)
  describe.skipIf(missing !== null)(`a queue on ${engine.name}${missing === null ? '' : ` (${missing})`}`, () => {
    let url: URL
    let direct: Queue
    beforeAll(async () => {
      url = new URL(await engine.newUrl())
      direct = createQueue({ engine: engine.open(url.href, 30_000) })
    })
    afterAll(() => direct.close())

    for (const { name, scene, fault, topic } of cases.filter((each) => each.engine === engine))
      it(`survives ${fault} at every step of ${name}`, { timeout: 3_600_000 }, async () => {
        const admin = await direct.declare(topic, shape)
        // Only the tests with an unresponsive server need a timeout that is short enough to expire.
        const timeoutMs = fault.startsWith('silence') ? engine.silenceMs : 5_000
        await injectAtEveryStep(fault, {
          port: Number(url.port),
          async open(port) {
            const through = Object.assign(new URL(url), { port: String(port) }).href
            const limits = { publishTimeoutMs: timeoutMs * 2, retryBaseMs: 10, retryMaxMs: 50 }
            const queue = createQueue({ engine: engine.open(through, timeoutMs), onError: () => {}, ...limits })
            await aside(() => admin.purge())
            if (scene.connects !== true) await withRetry(() => queue.declare(topic, shape))
            const play = await aside(() => scene.begin({ queue, direct, admin, topic, id: randomUUID(), timeoutMs }))
            return {
              // On a busy machine, a call can time out even though no fault was injected.
              call: (signal) => play.call(signal).catch((error: unknown) => (isLate(error) ? undefined : Promise.reject(error))),
              again: () => play.again?.() ?? play.call(new AbortController().signal),
              close: () => queue.close(),
              check: (ending) => play.check(ending.status === 'fulfilled' ? ending.value : undefined),
            }
          },
        })
      })
  })
}

const isLate = (error: unknown): boolean => HeadraceError.is(error) && ['engine-timeout', 'engine-unavailable'].includes(error.code)
