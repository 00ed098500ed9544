/**
 * Tests the guarantees of the inbox and the outbox on every queue engine. `queueConformance` runs this suite.
 *
 * The inbox and outbox tables are always in a SQLite file here. `testing/inbox-conformance.ts` tests the behaviour that
 * depends on the database.
 */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { sqliteTransactions } from '../../../src/databases/sqlite/transactions.ts'
import type { ConsumerHarness, QueueRunner } from './fixture.ts'
import { until } from '../assertions.ts'
import type { QueueEngine } from '../../../src/components/queue/contract.ts'
import { Unprocessable } from '../../../src/components/queue/consumer/handler-failure.ts'
import { createInbox, inboxSchema, type Transact } from '../../../src/components/queue/outbox/inbox.ts'
import {
  addToOutbox,
  type OutboxRelay,
  outboxSchema,
  type RelayOptions,
  startOutboxRelay,
} from '../../../src/components/queue/outbox/outbox.ts'
import { createQueue } from '../../../src/components/queue/queue.ts'

let names = 0

interface Fixture {
  /** Returns a topic name that is unique to this test and has not been declared yet. */
  readonly name: (what: string) => string
  readonly transact: Transact
  /** Opens another queue client, which simulates a separate process. */
  process(): Promise<{
    readonly engine: QueueEngine
    /** The codes of the errors that this client's outbox relays have reported. */
    readonly errorCodes: string[]
    relay(options?: Partial<RelayOptions>): OutboxRelay
  }>
}

async function declareTopic(engine: QueueEngine, name: string, messagesMax = 1_000): Promise<() => Promise<number>> {
  const topic = await engine.declare({ name, partitions: 1, groups: ['g'], messagesMax })
  return async () => (await topic.counts('g')).reduce((sum, { depth }) => sum + depth, 0)
}

export function outboxConformance({ describe, it }: QueueRunner, name: string, harness: ConsumerHarness): void {
  const withFixture = (run: (fixture: Fixture) => Promise<void>) => async (): Promise<void> => {
    const directory = mkdtempSync(join(tmpdir(), 'headrace-test-outbox-'))
    const { transact, close } = sqliteTransactions({
      file: join(directory, 'shop.sqlite'),
      schema: inboxSchema.sqlite + outboxSchema.sqlite,
    })
    const relays: OutboxRelay[] = []
    const engines: QueueEngine[] = []
    const stamp = `o${process.pid}-${Date.now().toString(36)}-${names++}`
    try {
      await run({
        name: (what) => `${stamp}.${what}`,
        transact,
        async process() {
          const engine = await harness.open()
          engines.push(engine)
          const errorCodes: string[] = []
          const relay = (options: Partial<RelayOptions> = {}): OutboxRelay => {
            const started = startOutboxRelay({ engine, transact, onError: ({ code }) => errorCodes.push(code), ...options })
            relays.push(started)
            return started
          }
          return { engine, errorCodes, relay }
        },
      })
    } finally {
      await Promise.all(relays.map((relay) => relay.close()))
      await Promise.all(engines.map((engine) => engine.close()))
      close()
      rmSync(directory, { recursive: true })
    }
  }

  describe(`inbox and outbox with ${name}`, () => {
    for (const reusesIds of [false, true])
      it(
        reusesIds ? 'handle each job of an id where the topic reuses ids' : 'handle an id once, however often it is published',
        withFixture(async ({ name: topicName, transact, process: startProcess }) => {
          const topic = topicName('assets')
          const queue = createQueue({ engine: (await startProcess()).engine })
          try {
            const admin = await queue.declare(topic, { partitions: 1, reusesIds })
            const relay = (await startProcess()).relay()
            const handled: unknown[] = []
            const consumption = await queue.consumer.run(
              topic,
              createInbox({ engine: 'sqlite', transact }).once(({ value }) => handled.push(value)),
            )
            for (const message of [1, 2, 3, 4]) {
              if (message <= 2) await queue.producer.publish(topic, message, { id: 'asset-7' })
              else await transact((database) => addToOutbox(database, [{ topic, message, id: 'asset-7' }]))
              await until('it is delivered', () => consumption.stats().handled === message && relay.published >= message - 2)
              await until('it has left', async () => (await admin.counts()).every(({ depth }) => depth === 0))
            }
            assert.deepEqual(handled, reusesIds ? [1, 2, 3, 4] : [1])
          } finally {
            await queue.close()
          }
        }),
      )

    it(
      'publishes a message once its topic is declared, even if an older release set it aside, and blocks no other topic',
      withFixture(async ({ name: topicName, transact, process: startProcess }) => {
        const [late, known] = [topicName('late'), topicName('known')]
        await transact(async (database) => {
          await addToOutbox(database, [{ topic: late, message: 1 }])
          await database.updateMany('message_outbox', 'n', [{ n: 1, refused: 'topic-unknown' }])
          await addToOutbox(database, [
            { topic: late, message: 2 },
            { topic: known, message: 3 },
          ])
        })
        const { engine, errorCodes, relay } = await startProcess()
        const depth = await declareTopic(engine, known)
        const started = relay()
        await until('the other topic has its message', async () => (await depth()) === 1 && errorCodes.length > 0)
        assert.deepEqual(errorCodes, ['topic-unknown'])
        const lateDepth = await declareTopic(engine, late)
        await until('both are published', async () => started.published === 3 && (await lateDepth()) === 2)
      }),
    )

    it(
      'publishes a message from any process that knows its topic',
      withFixture(async ({ name: topicName, transact, process: startProcess }) => {
        const [one, two] = [await startProcess(), await startProcess()]
        const topic = topicName('theirs')
        const first = one.relay()
        await until('the first one works', async () => {
          const [row] = await transact((database) => database.selectIn('message_outbox_owner', 'scope', ['relay']))
          return Number(row?.['until_ms'] ?? 0) > 0
        })
        const depth = await declareTopic(two.engine, topic)
        const second = two.relay()
        await transact((database) => addToOutbox(database, [{ topic, message: 1 }]))
        await until('it is published', async () => first.published + second.published === 1 && (await depth()) === 1)
      }),
    )

    it(
      'publishes immediately after a commit, even while a message for an unknown topic is pending',
      withFixture(async ({ name: topicName, transact, process: startProcess }) => {
        const { engine, errorCodes, relay } = await startProcess()
        const topic = topicName('known')
        await declareTopic(engine, topic)
        // The poll interval is longer than the test, so the test fails if a message has to wait for the next poll.
        const started = relay({ pollMs: 60_000 })
        const add = async (to: string): Promise<void> => {
          await transact((database) => addToOutbox(database, [{ topic: to, message: 1, key: 'k' }]))
          started.wake()
        }
        await add(topicName('mistyped'))
        await until('the other one waits', () => errorCodes.length > 0)
        for (let count = 1; count <= 3; count++) {
          await add(topic)
          await until('it is published', () => started.published === count)
        }
      }),
    )

    it(
      'applies a dead letter only once if it is published again, handled, and then redriven',
      withFixture(async ({ name: topicName, transact, process: startProcess }) => {
        const queue = createQueue({ engine: (await startProcess()).engine })
        const name = topicName('again')
        const topic = await queue.declare(name, { partitions: 1 })
        let calls = 0
        const inbox = createInbox({ engine: 'sqlite', transact })
        const handler = inbox.once(() => {
          calls += 1
          if (calls === 1) throw new Unprocessable('not yet')
        })
        const consumption = await queue.consumer.run(name, handler)
        const publish = (): Promise<unknown> => queue.producer.publish(name, 1, { id: 'a', key: 'k' })
        await publish()
        await until('it is a dead letter', async () => (await topic.deadLetters()).length === 1)
        await publish()
        await until('it is done', () => consumption.stats().handled === 1)
        // A redrive adds no second copy of an id that is still in the queue.
        await until('it is acknowledged', async () => (await topic.counts()).every(({ depth }) => depth === 0))
        assert.equal(await topic.redrive(), 1)
        await until('it came again', () => consumption.stats().handled === 2)
        assert.equal(calls, 2)
      }),
    )

    it(
      'does not let a full topic block other topics, however many messages are pending for the full topic',
      withFixture(async ({ name: topicName, transact, process: startProcess }) => {
        const { engine, relay } = await startProcess()
        const [full, open] = [topicName('full'), topicName('open')]
        const fullDepth = await declareTopic(engine, full, 1)
        const depth = await declareTopic(engine, open)
        await transact(async (database) => {
          await addToOutbox(
            database,
            Array.from({ length: 40 }, (_, message) => ({ topic: full, message, key: 'k' })),
          )
          await addToOutbox(database, [{ topic: open, message: 1, key: 'k' }])
        })
        const started = relay({ batch: 10 })
        await until('the other topic has its message', async () => (await depth()) === 1)
        await started.close()
        const left = await transact((database) => database.selectIn('message_outbox', 'topic', [full]))
        assert.ok(left.length > 0)
        assert.equal(left.length + (await fullDepth()), 40)
      }),
    )
  })
}
