/**
 * The fixture that the consumer and status test suites share. Each test gets its own topic, and clients that simulate
 * separate processes using that topic.
 */
import type { QueueEngine } from '../../../src/components/queue/contract.ts'
import type { Delivery } from '../../../src/components/queue/message.ts'
import { type Consumer, createQueue, type Queue, type RunOptions } from '../../../src/components/queue/queue.ts'

/**
 * Consumer options for tests. The lease is long enough to survive a pause of the whole process. Tests do not have to
 * wait for it, because `crash` frees the leases of a crashed consumer immediately.
 */
const fastOptions = { retryBaseMs: 1, retryMaxMs: 20, leaseTtlMs: 4_000, shareEveryMs: 50, drainTimeoutMs: 50 } as const

/** The `describe` and `it` functions of the test runner. */
export interface QueueRunner {
  readonly describe: (name: string, define: () => void) => void
  readonly it: { (name: string, run: () => Promise<void>): void; skip(name: string, run: () => Promise<void>): void }
  /** If `it` runs tests concurrently, this runs a test alone, such as a test that changes the clock or freezes the process. Default: `it`. */
  readonly itAlone?: ((name: string, run: () => Promise<void>) => void) | undefined
}

export interface ConsumerHarness {
  /** Opens another client on the same store, as a separate process would. The suite closes the client. */
  open(): Promise<QueueEngine>
  /**
   * Terminates a client abruptly, like `kill -9`, without releasing anything. The client's leases have either expired
   * when this call resolves, or they end when its connection closes.
   */
  crash(engine: QueueEngine): Promise<void>
}

let names = 0

export interface Member {
  readonly engine: QueueEngine
  readonly queue: Queue
  run(handler: (delivery: Delivery<number>) => unknown, options?: RunOptions): ReturnType<Consumer['run']>
}

interface Fixture {
  readonly topic: string
  readonly queue: Queue
  /** Opens another queue client, which simulates a separate process that can run consumers. */
  member(): Promise<Member>
  publish(count: number, keyOf: (index: number) => string | undefined): Promise<void>
  /** Terminates the client of a simulated process abruptly, like `kill -9`. */
  kill(member: Member): Promise<void>
  dead(): Promise<number[]>
  depth(): Promise<number>
}

export const fixtureFor =
  (harness: ConsumerHarness) =>
  (run: (fixture: Fixture) => Promise<void>, partitions = 4) =>
  async (): Promise<void> => {
    const topic = `c${process.pid}-${Date.now().toString(36)}-${names++}`
    const open: Queue[] = []
    const member = async (): Promise<Member> => {
      const engine = await harness.open()
      const queue = createQueue({ engine, onError: () => {} })
      open.push(queue)
      await queue.declare(topic, { partitions })
      return { engine, queue, run: (handler, options) => queue.consumer.run(topic, handler, { ...fastOptions, ...options }) }
    }
    try {
      const { queue } = await member()
      const admin = await queue.topic(topic)
      await run({
        topic,
        queue,
        member,
        publish: async (count, keyOf) => {
          const publish = (index: number): Promise<unknown> => {
            const key = keyOf(index)
            return queue.producer.publish(topic, index, key === undefined ? {} : { key })
          }
          await Promise.all(Array.from({ length: count }, (_, index) => publish(index)))
        },
        kill: ({ engine }) => harness.crash(engine),
        dead: async () => (await admin.deadLetters()).map(({ message }) => Number(message.body)).sort((a, b) => a - b),
        depth: async () => (await admin.counts()).reduce((sum, { depth }) => sum + depth, 0),
      })
    } finally {
      await Promise.all(open.map((queue) => queue.close()))
    }
  }
