/**
 * The conformance suite that the inbox and the outbox must pass on every database. The harness provides a database that
 * contains the inbox tables, the outbox tables, and a table `ledger (id text primary key, n integer)`.
 */
import assert from 'node:assert/strict'
import { HeadraceError } from '../../../src/std/errors/errors.ts'
import { type QueueEngine, sharedPartition } from '../../../src/components/queue/contract.ts'
import { createInbox, type InboxEngine, type Transact } from '../../../src/components/queue/outbox/inbox.ts'
import { jobHeader } from '../../../src/components/queue/reused-message-ids.ts'
import type { Delivery } from '../../../src/components/queue/message.ts'
import { addToOutbox, startOutboxRelay } from '../../../src/components/queue/outbox/outbox.ts'
import { createQueue } from '../../../src/components/queue/queue.ts'
import { timedOut, withTimeout } from '../../../src/std/async/timeout.ts'
import { waitMs, until } from '../assertions.ts'
import type { TestRunner } from '../lock/lock-conformance.ts'

export interface InboxHarness {
  readonly engine: InboxEngine
  /** Returns a database client, in the form of a function that runs a transaction. */
  transact(): Transact
  queue(): Promise<QueueEngine>
  /** True if one client can run several transactions concurrently. */
  readonly concurrent: boolean
}

let nameCount = 0
const newName = (): string => `inbox-${process.pid}-${Date.now().toString(36)}-${nameCount++}`

const delivery = (fields: Partial<Delivery>): Delivery => ({
  topic: 't',
  group: 'g',
  partition: 0,
  position: 1,
  epoch: 1,
  id: 'id',
  key: 'k',
  headers: {},
  value: 1,
  body: '1',
  publishedAt: 0,
  attempt: 1,
  redriven: 0,
  progress: () => {},
  signal: new AbortController().signal,
  ...fields,
})

const isFenced = (error: unknown): boolean => HeadraceError.is(error) && error.code === 'fenced'

export function inboxConformance({ describe, it }: TestRunner, name: string, harness: InboxHarness): void {
  const { engine } = harness
  const count = async (transact: Transact, id: string): Promise<number> => {
    const [row] = await transact((database) => database.selectIn('ledger', 'id', [id]))
    return Number(row?.['n'] ?? 0)
  }

  describe(`the inbox on ${name}`, () => {
    it('processes a message once, however often it is delivered', async () => {
      const transact = harness.transact()
      const topic = newName()
      const handle = createInbox({ engine, transact }).once(async ({ id }, database) => {
        await database.upsertMany('ledger', 'id', [{ id: `${topic}:${id}`, n: 1 }], { add: ['n'] })
      })
      for (const epoch of [5, 5, 6]) for (const id of ['a', 'b']) await handle(delivery({ topic, id, epoch }))
      // Simulate a redelivery to another process, under a newer epoch.
      await createInbox({ engine, transact: harness.transact() }).once(() => assert.fail('done already'))(
        delivery({ topic, id: 'a', epoch: 7 }),
      )
      assert.equal(await count(transact, `${topic}:a`), 1)
      assert.equal(await count(transact, `${topic}:b`), 1)
    })

    it('processes each job with the same message id once, even with names of the maximum length', async () => {
      const [topic, group, id] = [newName().padEnd(64, 't'), 'g'.repeat(64), 'i'.repeat(128)]
      const done: unknown[] = []
      const handle = createInbox({ engine, transact: harness.transact() }).once(({ value }) => done.push(value))
      for (const value of ['1', '2', '1', '3', '2'])
        await handle(delivery({ topic, group, id, value, partition: 1_023, headers: { [jobHeader]: value.padStart(48, '0') } }))
      assert.deepEqual(done, ['1', '2', '3'])
    })

    it('does not record a message as processed if its handler failed', async () => {
      const transact = harness.transact()
      const topic = newName()
      let fails = true
      const handle = createInbox({ engine, transact }).once(async ({ id }, database) => {
        await database.upsertMany('ledger', 'id', [{ id: `${topic}:${id}`, n: 1 }], { add: ['n'] })
        if (fails) throw new Error('not yet')
      })
      await assert.rejects(handle(delivery({ topic })), /not yet/)
      assert.equal(await count(transact, `${topic}:id`), 0)
      fails = false
      await handle(delivery({ topic }))
      assert.equal(await count(transact, `${topic}:id`), 1)
    })

    it('fences a consumer with an older epoch in the database, even in the middle of its batch', async () => {
      const [mine, theirs] = [harness.transact(), harness.transact()]
      const topic = newName()
      const old = createInbox({ engine, transact: mine })
      const add = (id: string) => async (_: Delivery, database: Parameters<Parameters<Transact>[0]>[0]) => {
        await database.upsertMany('ledger', 'id', [{ id: `${topic}:${id}`, n: 1 }], { add: ['n'] })
      }
      await old.once(add('1'))(delivery({ topic, id: '1', epoch: 10 }))
      await createInbox({ engine, transact: theirs }).once(add('2'))(delivery({ topic, id: '2', epoch: 11 }))
      await assert.rejects(old.once(add('3'))(delivery({ topic, id: '3', epoch: 10 })), isFenced)
      assert.equal(await count(theirs, `${topic}:3`), 0)
      // An old epoch must be refused even by a new inbox, which has not yet handled any message of the partition.
      await assert.rejects(createInbox({ engine, transact: mine }).once(add('4'))(delivery({ topic, id: '4', epoch: 9 })), isFenced)
      assert.equal(await count(theirs, `${topic}:4`), 0)
    })

    it("deduplicates and fences in the caller's own transactions, however many begin concurrently", async () => {
      const transact = harness.transact()
      const inbox = createInbox({ engine, transact })
      const topic = newName()
      const ids = ['a', 'b', 'c', 'd']
      const fresh = (epoch: number) => (id: string) => transact((database) => inbox.fresh(database, [delivery({ topic, id, epoch })]))
      for (const [epoch, count] of [
        [5, 1],
        [6, 0],
      ] as const)
        assert.deepEqual(
          (await Promise.all(ids.map(fresh(epoch)))).map(({ length }) => length),
          ids.map(() => count),
        )
      await assert.rejects(fresh(5)('e'), isFenced)
      assert.equal((await fresh(6)('e')).length, 1)
    })

    it('never waits for one transaction from inside another transaction', async () => {
      const transact = harness.transact()
      const inbox = createInbox({ engine, transact })
      const topic = newName()
      const done: string[] = []
      const once = inbox.once(({ id }) => void done.push(id))
      await once(delivery({ topic, id: 'a', epoch: 1 }))
      const gate = Promise.withResolvers<void>()
      const ownTransaction = transact(async (database) => {
        await gate.promise
        return inbox.fresh(database, [delivery({ topic, partition: 1, id: 'b', epoch: 1 })])
      })
      // If the database runs one write transaction at a time, these calls run in order. Otherwise the call with epoch 2
      // may run first, and the call with epoch 1 is then refused.
      const last = once(delivery({ topic, id: 'c', epoch: 1 })).catch((error: unknown) => assert.ok(isFenced(error)))
      await new Promise(setImmediate)
      const others = [once(delivery({ topic, partition: 1, id: 'd', epoch: 1 })), once(delivery({ topic, id: 'e', epoch: 2 }))]
      await new Promise(setImmediate)
      gate.resolve()
      await Promise.all([ownTransaction, last, ...others])
      assert.deepEqual(done.filter((id) => id !== 'c').sort(), ['a', 'd', 'e'])
    })

    it('processes a message without a key once, and does not fence the consumers that share such messages', async () => {
      const topic = newName()
      const [one, two] = [harness.transact(), harness.transact()].map((transact) =>
        createInbox({ engine, transact }).once(async (_, database) => {
          await database.upsertMany('ledger', 'id', [{ id: topic, n: 1 }], { add: ['n'] })
        }),
      ) as [(one: Delivery) => Promise<void>, (one: Delivery) => Promise<void>]
      const shared = { topic, key: '', partition: sharedPartition }
      await one(delivery({ ...shared, id: 'a', epoch: 8 }))
      await two(delivery({ ...shared, id: 'b', epoch: 9 }))
      await one(delivery({ ...shared, id: 'c', epoch: 8 }))
      await two(delivery({ ...shared, id: 'a', epoch: 9 }))
      assert.equal(await count(harness.transact(), topic), 3)
    })

    if (harness.concurrent) {
      it('runs the handler once, and fails neither consumer, when two consumers receive the same message concurrently', async () => {
        const topic = newName()
        const both = Promise.withResolvers<void>()
        let begun = 0
        let calls = 0
        const consumers = [harness.transact(), harness.transact()].map((transact) =>
          createInbox({
            engine,
            // Delay the inserts, so that both consumers check the inbox before either of them records the message.
            transact: (run) =>
              transact(async (database) => {
                const insertMany: typeof database.insertMany = async (...args) => {
                  if (++begun === 2) both.resolve()
                  await both.promise
                  return database.insertMany(...args)
                }
                return run({ ...database, insertMany })
              }),
          }).once(() => {
            calls += 1
          }),
        )
        const shared = delivery({ topic, key: '', partition: sharedPartition })
        await Promise.all(consumers.map((consume) => consume(shared)))
        assert.equal(calls, 1)
      })

      it('makes a consumer that takes over wait for a running handler, and then skips the processed message', async () => {
        const [mine, theirs] = [harness.transact(), harness.transact()]
        const topic = newName()
        const begun = Promise.withResolvers<void>()
        const gate = Promise.withResolvers<void>()
        const slow = createInbox({ engine, transact: mine }).once(async (_, database) => {
          begun.resolve()
          await gate.promise
          await database.upsertMany('ledger', 'id', [{ id: topic, n: 1 }], { add: ['n'] })
        })(delivery({ topic, epoch: 20 }))
        await begun.promise
        const next = createInbox({ engine, transact: theirs }).once(() => assert.fail('done already'))(delivery({ topic, epoch: 21 }))
        setTimeout(() => gate.resolve(), 50)
        await slow
        await next
        assert.equal(await count(theirs, topic), 1)
      })

      it('runs the handlers of one consumer concurrently', async () => {
        const transact = harness.transact()
        const topic = newName()
        const both = Promise.withResolvers<void>()
        let running = 0
        const handle = createInbox({ engine, transact }).once(async () => {
          if (++running === 2) both.resolve()
          await both.promise
        })
        const handled = Promise.all(['a', 'b'].map((id) => handle(delivery({ topic, id, epoch: 3 }))))
        const ended = await withTimeout(handled, waitMs)
        both.resolve()
        assert.notEqual(ended, timedOut, 'the second handler waits for the first')
      })
    }

    it("continues when the database has lost the consumer's epoch, as after a failover to a lagging standby", async () => {
      const errors: string[] = []
      const queue = createQueue({ engine: await harness.queue(), onError: ({ code }) => errors.push(code) })
      const [transact, topic] = [harness.transact(), newName()]
      try {
        await queue.declare(topic, { partitions: 1 })
        const handled: unknown[] = []
        const once = createInbox({ engine: harness.engine, transact }).once(({ value }) => void handled.push(value))
        await queue.consumer.run(topic, once, { shareEveryMs: 50, retryBaseMs: 5 })
        await queue.producer.publish(topic, 'before', { key: 'k' })
        await until('a message is handled', () => handled.length >= 1)
        await transact(async (database) => {
          const owners = await database.sql<{ scope: string; epoch: number }>`select scope, epoch from message_inbox_owner`
          const ownRows = owners.filter(({ scope }) => scope.includes(topic))
          assert.equal(ownRows.length, 1)
          const older = ownRows.map(({ scope, epoch }) => ({ scope, epoch: Number(epoch) - 1 }))
          await database.updateMany('message_inbox_owner', 'scope', older)
        })
        await queue.producer.publish(topic, 'after', { key: 'k' })
        await until('both messages are handled', () => handled.length >= 2)
        assert.deepEqual(handled, ['before', 'after'])
        assert.ok(errors.includes('fenced'), `onError received [${errors.join(', ')}]`)
      } finally {
        await queue.close()
      }
    })

    it('passes only unprocessed messages to a batch handler, and prunes its records after the retention period', async () => {
      const transact = harness.transact()
      const topic = newName()
      const inbox = createInbox({ engine, transact, retentionMs: 1_000 })
      const seen: string[][] = []
      const handle = inbox.onceBatch((fresh) => void seen.push(fresh.map(({ id }) => id)))
      await handle(['a', 'b'].map((id) => delivery({ topic, id })))
      await handle(['b', 'c', 'c'].map((id) => delivery({ topic, id })))
      await handle([delivery({ topic, id: 'a' })])
      assert.deepEqual(seen, [['a', 'b'], ['c']])
      await transact((database) => database.updateMany('message_inbox', 'mark', [{ mark: `${topic}/g/0/a`, at: 1 }]))
      assert.ok((await inbox.prune()) >= 1)
      await handle([delivery({ topic, id: 'a' })])
      assert.deepEqual(seen.at(-1), ['a'])
    })
  })

  describe(`the outbox on ${name}`, () => {
    const withTopic = async (run: (topic: string, queueEngine: QueueEngine, transact: Transact) => Promise<void>): Promise<void> => {
      const queueEngine = await harness.queue()
      const topic = newName()
      await queueEngine.declare({ name: topic, partitions: 2, groups: ['default'], messagesMax: 100_000 })
      try {
        await run(topic, queueEngine, harness.transact())
      } finally {
        await queueEngine.close()
      }
    }
    const depth = async (queueEngine: QueueEngine, topic: string): Promise<number> =>
      (await (await queueEngine.open(topic)).counts('default')).reduce((sum, each) => sum + each.depth, 0)
    const countRows = (transact: Transact, topic: string): Promise<number> =>
      transact(async (database) => (await database.selectIn('message_outbox', 'topic', [topic])).length)

    it('publishes committed messages in order per key, and no messages that were rolled back', () =>
      withTopic(async (topic, queueEngine, transact) => {
        for (let value = 0; value < 20; value++) {
          const key = `k${value % 2}`
          const adding = transact(async (database) => {
            await addToOutbox(database, [{ topic, message: value, key, headers: { type: 'x' } }])
            if (value % 5 === 4) throw new Error('changed my mind')
          })
          if (value % 5 === 4) await assert.rejects(adding, /changed my mind/)
          else await adding
        }
        const queue = createQueue({ engine: queueEngine })
        const seen: Delivery<number>[] = []
        const all = Promise.withResolvers<void>()
        await queue.consumer.run<number>(topic, (one) => {
          seen.push(one)
          if (seen.length === 16) all.resolve()
        })
        await using relay = startOutboxRelay({ engine: queueEngine, transact, batch: 3 })
        await all.promise
        const committedValues = Array.from({ length: 20 }, (_, value) => value).filter((value) => value % 5 !== 4)
        for (const odd of [0, 1])
          assert.deepEqual(
            seen.filter(({ key }) => key === `k${odd}`).map(({ value }) => value),
            committedValues.filter((value) => value % 2 === odd),
          )
        assert.deepEqual(seen[0]?.headers, { type: 'x' })
        await relay.close()
        assert.equal(await countRows(transact, topic), 0)
        await queue.close()
      }))

    it('holds a delayed message until its delay has elapsed, and a message for an unknown topic indefinitely', () =>
      withTopic(async (topic, queueEngine, transact) => {
        const missing = newName()
        const start = Date.now()
        await transact((database) =>
          addToOutbox(database, [
            { topic: missing, message: 0 },
            { topic, message: 'later', delay: 150 },
            { topic, message: 'now' },
          ]),
        )
        const reportedCode = Promise.withResolvers<string>()
        await using relay = startOutboxRelay({ engine: queueEngine, transact, onError: (error) => reportedCode.resolve(error.code) })
        assert.equal(await reportedCode.promise, 'topic-unknown')
        await until('both messages are published', () => relay.published >= 2)
        assert.ok(Date.now() - start >= 150, 'too early')
        assert.equal(await depth(queueEngine, topic), 2)
        assert.equal(await countRows(transact, missing), 1)
        assert.equal(await countRows(transact, topic), 0)
        await relay.close()
        await transact((database) => database.deleteIn('message_outbox', 'topic', [missing]))
      }))

    it('stores a message that can never be published as a dead letter, until it is redriven or dropped', () =>
      withTopic(async (topic, queueEngine, transact) => {
        const ids = await transact((database) =>
          addToOutbox(
            database,
            [1, 2].map((message) => ({ topic: 'Not Valid', message, key: 'k' })),
          ),
        )
        const reportedCode = Promise.withResolvers<string>()
        await using relay = startOutboxRelay({ engine: queueEngine, transact, onError: (error) => reportedCode.resolve(error.code) })
        assert.equal(await reportedCode.promise, 'topic-invalid')
        const dead = await relay.deadLetters()
        assert.deepEqual(
          dead.map(({ id, key, code }) => [id, key, code]),
          ids.map((id) => [id, 'k', 'topic-invalid']),
        )
        const [wanted = 0, unwanted = 0] = dead.map(({ position }) => position)
        await transact((database) => database.updateMany('message_outbox', 'n', [{ n: wanted, topic }]))
        assert.deepEqual([await relay.drop(unwanted), await relay.drop(unwanted), await relay.redrive(wanted)], [true, false, true])
        await until('a message is published', () => relay.published >= 1)
        assert.deepEqual([await depth(queueEngine, topic), await relay.deadLetters()], [1, []])
      }))

    it('republishes a message with the same id if a relay died after publishing it but before deleting its row', () =>
      withTopic(async (topic, queueEngine, transact) => {
        const [id] = await transact((database) => addToOutbox(database, [{ topic, message: 1, key: 'k' }]))
        const row = await transact((database) => database.selectIn('message_outbox', 'topic', [topic]))
        {
          await using relay = startOutboxRelay({ engine: queueEngine, transact })
          await until('a message is published', () => relay.published >= 1)
        }
        // Restore the outbox row, to simulate a crash after the message was published but before its row was deleted.
        const [{ n: _, ...restoredRow } = {}] = row
        await transact((database) => database.insertMany('message_outbox', [restoredRow]))
        await using relay = startOutboxRelay({ engine: queueEngine, transact })
        await until('a message is published', () => relay.published >= 1)
        const queueTopic = await queueEngine.open(topic)
        const both = (await Promise.all([0, 1].map((partition) => queueTopic.peek('default', partition, 10)))).flat()
        assert.ok(both.length >= 1 && both.every((one) => one.id === id))
      }))

    it('takes over immediately from a relay whose lease has expired according to the clock of the database', () =>
      withTopic(async (topic, queueEngine, transact) => {
        await transact(async (database) => {
          await database.upsertMany('message_outbox_owner', 'scope', [{ scope: 'relay', owner: 'killed', until_ms: Date.now() - 600_000 }])
          await addToOutbox(database, [{ topic, message: 1 }])
        })
        await using relay = startOutboxRelay({ engine: queueEngine, transact, leaseTtlMs: 3_600_000 })
        await until('a message is published', () => relay.published >= 1)
      }))

    it('lets only one relay publish at a time, and lets the next relay take over when the first is closed', () =>
      withTopic(async (topic, queueEngine, transact) => {
        const first = startOutboxRelay({ engine: queueEngine, transact })
        await transact((database) => addToOutbox(database, [{ topic, message: 1 }]))
        await until('a message is published', () => first.published >= 1)
        await using second = startOutboxRelay({ engine: queueEngine, transact: harness.transact() })
        // Spread the messages over time, so that both relays poll the outbox several times.
        for (let value = 2; value <= 20; value++) {
          await transact((database) => addToOutbox(database, [{ topic, message: value }]))
          await new Promise((resolve) => setTimeout(resolve, 10))
        }
        await until('all messages are published', () => first.published + second.published >= 20)
        assert.equal(second.published, 0)
        await first.close()
        await transact((database) => addToOutbox(database, [{ topic, message: 21 }]))
        await until('a message is published', () => second.published >= 1)
        assert.equal(await depth(queueEngine, topic), 21)
      }))
  })
}
