/**
 * Calls `close()` or aborts the signal at every step of each queue operation, on SQLite. Lost connections and
 * unresponsive servers are tested separately for each engine.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, expect, test } from 'vitest'
import { sqliteTransactions } from '../../databases/sqlite/transactions.ts'
import { pause } from '../../std/async/backoff.ts'
import { injectAtEveryStep, type Scenario, type Fault } from '../../../test/support/every-step.ts'
import { addToOutbox, createInbox, createQueue, inboxSchema, outboxSchema, type Queue, startOutboxRelay } from './index.ts'
import { sqliteQueue } from './sqlite/engine.ts'

const directory = mkdtempSync(join(tmpdir(), 'headrace-test-every-step-'))
const openEngine = () => sqliteQueue({ file: join(directory, 'queue.sqlite') })
/** A second queue client that represents another process. No faults are injected into this client. */
const witness = createQueue({ engine: openEngine() })
const shop = sqliteTransactions({
  file: join(directory, 'shop.sqlite'),
  schema: `create table ledger (topic text primary key not null, n integer not null) strict; ${inboxSchema.sqlite} ${outboxSchema.sqlite}`,
})
const consuming = { leaseTtlMs: 600_000, retryBaseMs: 1, retryMaxMs: 2 }
let names = 0

afterAll(async () => {
  await witness.close()
  shop.close()
  rmSync(directory, { recursive: true })
})

async function newTopic() {
  const name = `topic-${names++}`
  const admin = await witness.declare(name, { partitions: 1 })
  const values = async () => (await admin.peek({ partition: 0, limit: 100 })).map(({ body }) => JSON.parse(body) as unknown)
  const leases = async () => (await admin.counts()).reduce((sum, each) => sum + each.leases, 0)
  return { name, admin, values, leases }
}

/**
 * Returns a `close` function and a `closed` promise for the queue. The promise lets a test stop waiting for handlers
 * that will never run.
 */
function closable(queue: Queue) {
  const closed = Promise.withResolvers<void>()
  return { closed: closed.promise, close: () => queue.close().finally(closed.resolve) }
}

/**
 * Publishes three messages with the same key, of which only one may be in flight at a time. Unless `isOpen` is true,
 * the first call also opens the topic.
 */
const publishing = (isOpen: boolean): Scenario => ({
  async open() {
    const { name, values } = await newTopic()
    const queue = createQueue({ engine: openEngine(), onFull: 'wait', inFlightMax: 1 })
    if (isOpen) await queue.topic(name)
    const confirmed: number[] = []
    return {
      async call(signal) {
        const publish = (value: number) => queue.producer.publish(name, value, { key: 'k', signal }).then(() => confirmed.push(value))
        for (const end of await Promise.allSettled([1, 2, 3].map(publish))) if (end.status === 'rejected') throw end.reason
      },
      again: () => queue.producer.publish(name, 4, { key: 'k' }),
      close: () => queue.close(),
      async check() {
        const there = (await values()) as number[]
        expect(there).toEqual(expect.arrayContaining(confirmed))
        expect(there).toEqual([...new Set(there)].sort((a, b) => a - b))
      },
    }
  },
})

const declaring: Scenario = {
  open() {
    const queue = createQueue({ engine: openEngine() })
    const name = `topic-${names++}`
    return { call: () => queue.declare(name).then(() => queue.producer.publish(name, 1)), close: () => queue.close() }
  },
}

/**
 * Consumes two messages that each fail at their first attempt. With an inbox, each message must be counted exactly once
 * in the `ledger` table.
 */
const handling = (key: string, hasInbox: boolean): Scenario => ({
  async open() {
    const { name, admin, leases } = await newTopic()
    await Promise.all([1, 2].map((value) => witness.producer.publish(name, value, { key, track: true })))
    const queue = createQueue({ engine: openEngine() })
    const { closed, close } = closable(queue)
    const done: unknown[] = []
    let [isClosing, beganLate] = [false, false]
    const count = createInbox({ engine: 'sqlite', transact: shop.transact }).once((_, database) =>
      database.upsertMany('ledger', 'topic', [{ topic: name, n: 1 }], { add: ['n'] }),
    )
    return {
      async call() {
        const both = Promise.withResolvers<void>()
        await queue.consumer.run(
          name,
          async (delivery) => {
            beganLate ||= isClosing
            if (hasInbox) await count(delivery)
            if (delivery.attempt === 1) throw new Error('not yet')
            if (done.push(delivery.value) === 2) both.resolve()
          },
          consuming,
        )
        await Promise.any([both.promise, closed])
      },
      close() {
        isClosing = true
        return close()
      },
      async check() {
        expect({ beganLate, leases: await leases() }).toEqual({ beganLate: false, leases: 0 })
        const left = (await admin.counts()).reduce((sum, { depth, delayed }) => sum + depth + delayed, 0)
        expect(left + done.length).toBe(2)
        if (key !== '') expect(done).toEqual([1, 2].slice(0, done.length))
        if (!hasInbox) return
        await using rest = await witness.consumer.run(name, count, consuming)
        await expect.poll(() => rest.stats().handled, { interval: 1 }).toBe(left)
        expect(await shop.transact((database) => database.selectIn('ledger', 'topic', [name]))).toMatchObject([{ n: 2 }])
      },
    }
  },
})

const scheduling: Scenario = {
  async open() {
    const { name, admin } = await newTopic()
    const queue = createQueue({ engine: openEngine() })
    return {
      call: () => queue.schedule(name, { topic: name, cron: '0 0 1 1 *', message: 1 }),
      close: () => queue.close(),
      check: async () => expect(await admin.peek()).toEqual([]),
    }
  },
}

/** Waits for the status of a message while another client marks the message as done. The injected fault may end the wait first. */
const following: Scenario = {
  async open() {
    const { name } = await newTopic()
    const queue = createQueue({ engine: openEngine() })
    const [admin, topic] = [await queue.topic(name), await witness.engine.open(name)]
    return {
      async call(signal) {
        const ends = await Promise.allSettled([
          admin.status('a', { waitMs: 600_000, signal }),
          topic.keepStatus('default', 'a', '{"state":"done"}', 60_000),
        ])
        if (ends[0].status === 'rejected') throw ends[0].reason
        if (!signal.aborted) expect(ends[0].value.state).toBe('done')
      },
      close: () => queue.close(),
    }
  },
}

const relaying: Scenario = {
  // Only the relay is closed, and the call merely waits for the relay. So a call after close() does not fail.
  servesWhenClosed: true,
  async open() {
    const { name, values } = await newTopic()
    const messages = [1, 2, 3].map((message) => ({ topic: name, message, key: 'k' }))
    await shop.transact((database) => addToOutbox(database, messages))
    const engine = openEngine()
    let relay: ReturnType<typeof startOutboxRelay> | undefined
    let isClosed = false
    return {
      async call() {
        if (isClosed) return
        relay = startOutboxRelay({ engine, transact: shop.transact, batch: 2, leaseTtlMs: 600_000 })
        while (relay.published < 3 && !isClosed) await pause(1)
      },
      async close() {
        isClosed = true
        await relay?.close()
        await engine.close()
      },
      async check() {
        // The next relay must start without waiting for the old lease to expire, and must publish exactly the remaining messages.
        const left = 3 - (await values()).length
        await using next = startOutboxRelay({ engine: witness.engine, transact: shop.transact })
        await expect.poll(() => next.published, { interval: 1 }).toBe(left)
        expect(await values()).toEqual([1, 2, 3])
      },
    }
  },
}

const cases: readonly (readonly [string, Fault, Scenario])[] = [
  ['the first publish', 'close', publishing(false)],
  ['the first publish', 'abort', publishing(false)],
  ['publish', 'close', publishing(true)],
  ['publish', 'abort', publishing(true)],
  ['declare', 'close', declaring],
  ['a consumer of a key', 'close', handling('k', false)],
  ['a consumer without keys', 'close', handling('', false)],
  ['a consumer with an inbox', 'close', handling('k', true)],
  ['schedule', 'close', scheduling],
  ['status', 'close', following],
  ['status', 'abort', following],
  ['the relay of an outbox', 'close', relaying],
]

test.each(cases)('%s survives %s at every step', async (_, fault, scene) => {
  expect(await injectAtEveryStep(fault, scene)).toBeGreaterThan(0)
})
