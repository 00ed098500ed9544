/**
 * The test suite that every queue engine must pass. An engine's test file supplies the test runner, and a harness that
 * opens clients on one shared store:
 *
 *   queueConformance({ describe, it }, 'postgres', { capabilities, open, crash })
 *
 * A test that needs a capability which the engine lacks is reported as skipped.
 */
import assert from 'node:assert/strict'
import type { ErrorCode } from '../../../src/std/errors/error-table.ts'
import { HeadraceError } from '../../../src/std/errors/errors.ts'
import {
  type DeadMessage,
  type LeaseOptions,
  type NewMessage,
  type Priority,
  type QueueCapabilities,
  type QueueEngine,
  type QueueLease,
  type QueueMessage,
  type QueueTopic,
  reasonCharactersMax,
  sharedPartition,
  type TakeOptions,
} from '../../../src/components/queue/contract.ts'
import { consumerConformance } from './consumer-conformance.ts'
import type { ConsumerHarness, QueueRunner } from './fixture.ts'
import { statusConformance } from './status-conformance.ts'
import { outboxConformance } from './outbox-conformance.ts'
import { allPartitions, partitionOf, partitionOfMessage, priorityHeader } from '../../../src/components/queue/partition.ts'
import { pause } from '../../../src/std/async/backoff.ts'

export interface QueueHarness extends ConsumerHarness {
  readonly capabilities: QueueCapabilities
  /**
   * True if the engine can read a message only by consuming it. In that case `peek` fails if messages are waiting, and
   * all dead letters are counted under the shared partition.
   */
  readonly isOpaque?: boolean | undefined
  /**
   * True if a lease chooses only among the messages that a broker has delivered to it since its first `take`. `counts`
   * must then report `oldestPublishedAt` for exactly the partitions that have such a message.
   */
  readonly prefetches?: boolean | undefined
  /** Stops, until the test ends, any polling with which the engine makes up for lost notifications. */
  stopPolling?(): void
}

const partitions = 4
const longTtlMs = 600_000
/** How long a test waits for a message to arrive, in milliseconds. This is a test timeout, not a guarantee of the engine. */
const waitMs = 30_000
const takeAll: TakeOptions = { messagesMax: 1_000, bytesMax: 64 * 1024 ** 2, waitMs }
const takeNow: TakeOptions = { ...takeAll, waitMs: 0 }

let names = 0
const newTopicName = (): string => `t${process.pid}-${Date.now().toString(36)}-${names++}`

let ids = 0
function message(fields: Partial<NewMessage> = {}): NewMessage {
  const key = fields.key ?? 'k'
  return {
    key,
    partition: partitionOf(key, partitions),
    id: `m-${process.pid}-${ids++}`,
    headers: {},
    body: '{}',
    publishedAt: Date.now(),
    availableAt: null,
    ...fields,
  }
}

const numberedMessages = (count: number, fields: Partial<NewMessage> = {}): NewMessage[] =>
  Array.from({ length: count }, (_, index) => message({ body: String(index), ...fields }))
const bodies = (messages: readonly NewMessage[]): string[] => messages.map(({ body }) => body)
const idsOf = (messages: readonly NewMessage[]): string[] => messages.map(({ id }) => id)
const codeIs =
  (...codes: readonly ErrorCode[]) =>
  (error: unknown) => {
    assert.ok(HeadraceError.is(error), String(error))
    assert.ok(codes.includes(error.code), `${error.code}: ${error.message}`)
    return true
  }
const keyPartition = partitionOf('k', partitions)
/** A message key that maps to a different partition than the default key `k`. */
const otherKey = Array.from({ length: 50 }, (_, index) => `o${index}`).find(
  (key) => partitionOf(key, partitions) !== keyPartition,
) as string
const otherPartition = partitionOf(otherKey, partitions)

/** Calls `run` with `Date.now` fixed at `time`, and returns the result. */
async function atTime<T>(time: number, run: () => Promise<T>): Promise<T> {
  const clock = Date.now
  Date.now = () => time
  try {
    return await run()
  } finally {
    Date.now = clock
  }
}

const reason = { code: 'handler-failed', message: 'it did not work', attempts: 3 }

/** Registers all queue conformance suites for one engine. */
export function queueConformance(runner: QueueRunner, name: string, harness: QueueHarness): void {
  engineConformance(runner, name, harness)
  consumerConformance(runner, name, harness)
  statusConformance(runner, name, harness)
  outboxConformance(runner, name, harness)
}

/** Registers the tests that call the queue engine directly, without a producer or a consumer. */
export function engineConformance(runner: QueueRunner, name: string, harness: QueueHarness): void {
  const { describe } = runner
  const { capabilities, isOpaque = false, prefetches = false } = harness

  const deadOf = async (topic: QueueTopic, partition: number): Promise<number | undefined> =>
    (await topic.counts('g')).find((each) => each.partition === (isOpaque ? sharedPartition : partition))?.dead

  async function checkPeek(topic: QueueTopic, partition: number, limit: number, waiting: readonly NewMessage[]): Promise<void> {
    const peeked = topic.peek('g', partition, limit)
    if (isOpaque) await assert.rejects(peeked, { code: 'queue-unsupported', message: new RegExp(` ${waiting.length} waiting`) })
    else assert.deepEqual(idsOf(await peeked), idsOf(waiting.slice(0, limit)))
  }

  interface Fixture {
    readonly engine: QueueEngine
    readonly topic: QueueTopic
    /** Opens another client of the engine. The suite closes the client. */
    openEngine(): Promise<QueueEngine>
    /** Returns the test's topic as the given client sees it. */
    topicOn(engine: QueueEngine): Promise<QueueTopic>
    /** Requests a partition lease, and retries until the lease is granted. */
    lease(options?: Partial<LeaseOptions> & { readonly topic?: QueueTopic }): Promise<QueueLease>
  }

  const withFixture =
    (groups: readonly string[], run: (fixture: Fixture) => Promise<void>, messagesMax = 1_000_000) =>
    async (): Promise<void> => {
      const opened: QueueEngine[] = []
      const openEngine = async (): Promise<QueueEngine> => {
        const engine = await harness.open()
        opened.push(engine)
        return engine
      }
      try {
        const engine = await openEngine()
        const definition = { name: newTopicName(), partitions, groups, messagesMax }
        const topic = await engine.declare(definition)
        await run({
          engine,
          topic,
          openEngine,
          topicOn: (client) => client.declare(definition),
          lease: ({ topic: from = topic, ...options } = {}) => acquireLease(from, options),
        })
      } finally {
        await Promise.all(opened.map((engine) => engine.close()))
      }
    }

  async function acquireLease(topic: QueueTopic, options: Partial<LeaseOptions> = {}): Promise<QueueLease> {
    const deadline = performance.now() + waitMs
    for (;;) {
      const lease = await topic.lease({ group: 'g', partition: keyPartition, ttlMs: longTtlMs, ...options })
      if (lease !== null) return lease
      assert.ok(performance.now() < deadline, `the lease was not granted within ${waitMs} ms`)
      await pause(20)
    }
  }

  /** Takes batches from the lease until at least `count` messages have arrived. */
  async function takeMessages(lease: QueueLease, count: number): Promise<QueueMessage[]> {
    const messages: QueueMessage[] = []
    while (messages.length < count) {
      const batch = await lease.take(takeAll)
      assert.ok(batch.length > 0, `only ${messages.length} of ${count} messages came within ${waitMs} ms`)
      messages.push(...batch)
    }
    return messages
  }

  async function eventually(holds: () => Promise<boolean>): Promise<void> {
    for (const deadline = performance.now() + waitMs; !(await holds()); await pause(10))
      assert.ok(performance.now() < deadline, `not within ${waitMs} ms`)
  }

  const it = (title: string, run: (fixture: Fixture) => Promise<void>, messagesMax?: number): void =>
    runner.it(title, withFixture(['g'], run, messagesMax))
  const itIf = (can: boolean, title: string, run: (fixture: Fixture) => Promise<void>, messagesMax?: number): void =>
    can
      ? it(title, run, messagesMax)
      : runner.it.skip(`${title} (not applicable: not among the capabilities of ${name})`, withFixture(['g'], run, messagesMax))
  const itAlone = (title: string, run: (fixture: Fixture) => Promise<void>): void =>
    (runner.itAlone ?? runner.it)(title, withFixture(['g'], run))
  const itAloneIf = (can: boolean, title: string, run: (fixture: Fixture) => Promise<void>): void =>
    can ? itAlone(title, run) : itIf(false, title, run)

  describe(`the queue engine ${name}`, () => {
    it('delivers the messages of a partition in append order, with increasing positions', async ({ topic, lease }) => {
      const sent = numberedMessages(80)
      assert.deepEqual(new Set(await topic.append(sent.slice(0, 10))), new Set(['kept']))
      for (const one of sent.slice(10, 20)) await topic.append([one])
      // Concurrent appends are stored in call order, whether they start in the same turn of the event loop or in separate turns.
      const calls = sent.slice(20, 30).map((one) => topic.append([one]))
      for (const one of sent.slice(30)) {
        await new Promise((resolve) => setImmediate(resolve))
        calls.push(topic.append([one]))
      }
      await Promise.all(calls)
      const got = await takeMessages(await lease(), sent.length)
      assert.deepEqual(bodies(got), bodies(sent))
      const positions = got.map(({ position }) => position)
      assert.deepEqual(
        positions,
        [...new Set(positions)].sort((a, b) => a - b),
      )
    })

    it('delivers the key, id, headers, body and timestamps of a message unchanged', async ({ topic, lease }) => {
      const odd = 'käse "\'\\ \n\t\r 😀 \u2028 {}$1 %s'
      const sent = [
        message({
          body: JSON.stringify({ odd }),
          headers: { type: 'order.placed', traceparent: '00-ab', subject: odd },
          publishedAt: 1_700_000_000_123,
        }),
        message({ body: '' }),
        message({ body: 'x'.repeat(300_000) }),
        message({ id: '!"#$%&()*+,-./:;<=>?@[]^_`{|}~' }),
      ]
      await topic.append(sent)
      const reader = await lease()
      const got = await takeMessages(reader, sent.length)
      await reader.acknowledge(got.at(-1)?.position ?? 0)
      await reader.release()
      for (const [index, { position, ...fields }] of got.entries()) {
        assert.deepEqual(fields, { ...sent[index], attempts: 0, crashes: 0, interrupted: false, redriven: 0, malformed: null })
        assert.ok(position > 0)
      }
      // Keys that differ only in case, whitespace or Unicode normalization are distinct keys.
      for (const key of ['', ' ', 'Ä', 'A\u0308', 'a', 'A', 'k'.repeat(500)]) {
        const partition = partitionOf(key, partitions)
        await topic.append([message({ key })])
        const own = await lease({ partition })
        const [first] = await takeMessages(own, 1)
        assert.equal(first?.key, key)
        await own.acknowledge(first?.position ?? 0)
        await own.release()
      }
    })

    it('delivers each message only through its own partition', async ({ topic, lease }) => {
      const sent = [message({ key: 'k' }), message({ key: otherKey }), message({ key: 'k' })]
      await topic.append(sent)
      assert.deepEqual(idsOf(await takeMessages(await lease(), 2)), [sent[0]?.id, sent[2]?.id])
      assert.deepEqual(idsOf(await takeMessages(await lease({ partition: otherPartition }), 1)), [sent[1]?.id])
    })

    it('limits a batch by message count and by bytes, but delivers at least one message', async ({ topic, lease }) => {
      await topic.append(numberedMessages(10, { body: 'x'.repeat(1_000) }))
      const own = await lease()
      // An engine whose server pushes messages to the client may return fewer messages than are available.
      const few = (await own.take({ ...takeAll, messagesMax: 3 })).length
      assert.ok(few >= 1 && few <= 3, `${few} messages`)
      const some = await own.take({ ...takeAll, bytesMax: 2_500 })
      assert.ok(some.length >= 1 && some.length <= 2, `${some.length} messages`)
      assert.equal((await own.take({ ...takeAll, bytesMax: 1 })).length, 1)
      const rest = await takeMessages(own, 10 - few - some.length - 1)
      assert.equal(rest.length, 10 - few - some.length - 1)
    })

    it('continues after the last message taken, even if nothing has been acknowledged', async ({ topic, lease }) => {
      const sent = numberedMessages(6)
      await topic.append(sent)
      const own = await lease()
      const got: QueueMessage[] = []
      while (got.length < 6) got.push(...(await own.take({ ...takeAll, messagesMax: 2 })))
      assert.deepEqual(bodies(got), bodies(sent))
      assert.deepEqual(await own.take(takeNow), [])
    })

    it('blocks `take` until any client appends a message, the wait times out, or the signal is aborted', async ({
      topic,
      lease,
      openEngine,
      topicOn,
    }) => {
      const own = await lease()
      const first = message()
      const waiting = own.take(takeAll)
      await topic.append([first])
      assert.deepEqual(idsOf(await waiting), [first.id])
      const remote = await topicOn(await openEngine())
      const second = message()
      const again = own.take(takeAll)
      await remote.append([second])
      assert.deepEqual(idsOf(await again), [second.id])
      assert.deepEqual(await own.take({ ...takeAll, waitMs: 30 }), [])
      const stop = new AbortController()
      const stopped = own.take({ ...takeAll, signal: stop.signal })
      stop.abort()
      assert.deepEqual(await stopped, [])
      assert.deepEqual(await own.take({ ...takeAll, signal: stop.signal }), [])
      // An aborted `take` call must not cause the next message to be lost.
      const third = message()
      await topic.append([third])
      assert.deepEqual(idsOf(await takeMessages(own, 1)), [third.id])
    })

    runner.it(
      'delivers every message to each group, and only later messages to a new group',
      withFixture(['g', 'h'], async ({ engine, topic, lease }) => {
        const sent = numberedMessages(5)
        await topic.append(sent)
        const [g, h] = [await lease({ group: 'g' }), await lease({ group: 'h' })]
        assert.deepEqual(bodies(await takeMessages(g, 5)), bodies(sent))
        const seen = await takeMessages(h, 5)
        assert.deepEqual(bodies(seen), bodies(sent))
        await h.acknowledge(seen[4]?.position ?? 0)
        const wider = await engine.declare({ name: topic.name, partitions, groups: ['late'], messagesMax: 1_000 })
        assert.deepEqual(
          (await wider.groups()).filter((group) => group === 'late'),
          ['late'],
        )
        const next = message()
        await topic.append([next])
        assert.deepEqual(idsOf(await takeMessages(await lease({ group: 'late' }), 1)), [next.id])
        assert.deepEqual(idsOf(await takeMessages(h, 1)), [next.id])
        assert.deepEqual(idsOf(await takeMessages(g, 1)), [next.id])
      }),
    )

    it('starts a new lease after the last acknowledged position, and redelivers the rest in order', async ({ topic, lease }) => {
      const sent = numberedMessages(10)
      await topic.append(sent)
      const first = await lease()
      const got = await takeMessages(first, 10)
      await first.acknowledge(got[3]?.position ?? 0)
      // Acknowledging a lower position does not undo the earlier acknowledgement.
      await first.acknowledge(got[1]?.position ?? 0)
      await first.release()
      const second = await lease()
      const again = await takeMessages(second, 6)
      assert.deepEqual(idsOf(again), idsOf(sent.slice(4)))
      assert.ok((again[0]?.position ?? 0) > (got[3]?.position ?? 0))
      await second.acknowledge(again[5]?.position ?? 0)
      await second.release()
      assert.deepEqual(await (await lease()).take(takeNow), [])
    })

    it('redelivers only unacknowledged messages, in order, after a crash as well as after a release', async ({
      topic,
      lease,
      openEngine,
      topicOn,
    }) => {
      await topic.append(numberedMessages(12))
      const crashing = await openEngine()
      const first = await lease({ topic: await topicOn(crashing) })
      const got = await takeMessages(first, 12)
      const at = (...indexes: readonly number[]): QueueMessage[] => indexes.map((index) => got[index] as QueueMessage)
      await first.acknowledge(at(0, 1, 7, 3))
      await first.acknowledge(at(6, 7))
      await harness.crash(crashing)
      const second = await lease()
      const again = await takeMessages(second, 7)
      assert.deepEqual(bodies(again), ['2', '4', '5', '8', '9', '10', '11'])
      assert.equal((await topic.counts('g'))[keyPartition]?.depth, 7)
      await second.acknowledge(again[1]?.position ?? 0)
      await second.acknowledge([again[3] as QueueMessage])
      await second.release()
      const third = await lease()
      const rest = await takeMessages(third, 4)
      assert.deepEqual(bodies(rest), ['5', '9', '10', '11'])
      await third.acknowledge(rest[3]?.position ?? 0)
      await third.release()
      assert.deepEqual(await (await lease()).take(takeNow), [])
      assert.equal((await topic.counts('g'))[keyPartition]?.depth, 0)
    })

    it('marks the messages of a crashed consumer as interrupted, and persists their recorded attempts', async ({
      topic,
      lease,
      openEngine,
      topicOn,
    }) => {
      await topic.append(numberedMessages(3))
      const crashing = await openEngine()
      const first = await lease({ topic: await topicOn(crashing) })
      const [a] = await takeMessages(first, 3)
      assert.equal(await first.record([{ message: a as QueueMessage, attempts: 2, crashes: 1 }]), true)
      await harness.crash(crashing)
      const summarize = (messages: readonly QueueMessage[]): unknown[] =>
        messages.map(({ body, attempts, crashes, interrupted }) => [body, attempts, crashes, interrupted])
      const second = await lease()
      await topic.append(numberedMessages(1, { body: 'new' }))
      const again = await takeMessages(second, 4)
      assert.deepEqual(summarize(again), [
        ['0', 2, 1, true],
        ['1', 0, 0, true],
        ['2', 0, 0, true],
        ['new', 0, 0, false],
      ])
      await second.record(again.slice(0, 3).map((each) => ({ message: each, attempts: each.attempts + 1, crashes: each.crashes + 1 })))
      await second.release()
      const third = await lease()
      const last = await takeMessages(third, 4)
      assert.deepEqual(summarize(last), [
        ['0', 3, 2, false],
        ['1', 1, 1, false],
        ['2', 1, 1, false],
        ['new', 0, 0, false],
      ])
      await third.acknowledge(last[3]?.position ?? 0)
      // The recorded attempts of a message are deleted when the message is acknowledged.
      await topic.append([message({ id: a?.id as string })])
      assert.deepEqual(summarize(await takeMessages(third, 1)), [['{}', 0, 0, false]])
    })

    it('delivers each message without a key to one of the consumers, and counts the consumers', async ({
      topic,
      lease,
      openEngine,
      topicOn,
    }) => {
      const free = { partition: sharedPartition }
      const crashing = await openEngine()
      const remote = await topicOn(crashing)
      const [one, two] = [await lease(free), await lease({ ...free, topic: remote })]
      await eventually(async () => (await topic.consumers('g')) === 2)
      const renewTimer = setInterval(() => void one.extend().catch(() => {}), 80)
      try {
        const sent = numberedMessages(8, { key: '', partition: sharedPartition })
        await topic.append(sent)
        const four = { ...takeAll, messagesMax: 4 }
        const mine: QueueMessage[] = []
        const theirs: QueueMessage[] = []
        while (mine.length < 4) mine.push(...(await one.take({ ...four, messagesMax: 4 - mine.length })))
        while (theirs.length < 4) theirs.push(...(await two.take({ ...four, messagesMax: 4 - theirs.length })))
        assert.deepEqual(new Set(idsOf([...mine, ...theirs])), new Set(idsOf(sent)))
        await one.acknowledge(mine)
        await two.acknowledge(theirs.slice(1, 2))
        await harness.crash(crashing)
        const left: QueueMessage[] = []
        while (left.length < 3) {
          for (const each of await one.take(takeAll)) {
            left.push(each)
            // Record the attempt, as a consumer does before it calls the handler. An engine that has to requeue the message to
            // record an attempt delivers the message again.
            if (each.interrupted) await one.record([{ message: each, attempts: 1, crashes: 1 }])
          }
        }
        assert.deepEqual(new Set(bodies(left)), new Set(bodies([theirs[0], theirs[2], theirs[3]] as QueueMessage[])))
        await eventually(async () => (await topic.consumers('g')) === 1)
      } finally {
        clearInterval(renewTimer)
      }
    })

    it('does not mark released messages as interrupted, but preserves that mark on the messages of a crashed consumer', async ({
      topic,
      lease,
      openEngine,
      topicOn,
    }) => {
      const shared = { key: '', partition: sharedPartition }
      await topic.append([message(shared)])
      const crashing = await openEngine()
      await takeMessages(await lease({ topic: await topicOn(crashing), partition: sharedPartition, ttlMs: 200 }), 1)
      await harness.crash(crashing)
      for (const isDone of [false, true]) {
        const own = await lease({ partition: sharedPartition })
        let left: QueueMessage | undefined
        await eventually(async () => {
          // A live consumer takes over the messages of the crashed consumer.
          await own.extend()
          ;[left] = await own.take({ ...takeAll, waitMs: 50 })
          return left !== undefined
        })
        assert.equal(left?.interrupted, true)
        if (isDone) await own.acknowledge([left])
        await own.release()
      }
      await topic.append(Array.from({ length: 60 }, () => message(shared)))
      for (let left = 60; left > 54; left--) {
        const own = await lease({ partition: sharedPartition })
        const got = await own.take({ ...takeAll, messagesMax: 10 })
        assert.deepEqual(
          got.filter(({ interrupted }) => interrupted),
          [],
          `with ${left} left`,
        )
        await own.acknowledge(got.slice(3, 4))
        await own.release()
      }
    })

    runner.it(
      'requeues a message without a key for its own group only, with its attempts and a delay that can be changed',
      withFixture(['g', 'h'], async ({ topic, lease }) => {
        const shared = { key: '', partition: sharedPartition }
        await topic.append([message({ ...shared, body: 'fails' })])
        const own = await lease({ partition: sharedPartition })
        const [first] = (await takeMessages(own, 1)) as [QueueMessage]
        await own.putBack(first, { attempts: 3, crashes: 0 }, 60_000)
        assert.deepEqual([idsOf(await topic.delayed('g', 10)), idsOf(await topic.delayed('h', 10))], [[first.id], []])
        const start = performance.now()
        assert.equal(await topic.reschedule(first.id, Date.now() + 400), true)
        const [again] = (await takeMessages(own, 1)) as [QueueMessage]
        assert.ok(performance.now() - start >= 350, `after ${performance.now() - start} ms`)
        assert.deepEqual([again.id, again.body, again.attempts, again.interrupted], [first.id, 'fails', 3, false])
        await own.acknowledge([again])
        await eventually(async () => (await topic.counts('g')).every(({ depth, delayed }) => depth + delayed === 0))
        const last = message(shared)
        await topic.append([last])
        const theirs = await takeMessages(await lease({ group: 'h', partition: sharedPartition }), 2)
        assert.deepEqual(idsOf(theirs), [first.id, last.id])
      }),
    )

    it('delivers high-priority messages first, but does not starve the lower priorities', async ({ topic, lease }) => {
      const of = (priority: Priority, count: number): NewMessage[] => {
        const headers = { [priorityHeader]: priority }
        return numberedMessages(count, { key: '', body: priority, headers, partition: partitionOfMessage('', { partitions }, headers) })
      }
      const own = await lease({ partition: sharedPartition })
      // A busy broker delivers late. So start the deliveries, and wait for each priority during the 16 turns that are counted.
      if (prefetches) await own.take({ ...takeNow, messagesMax: 1 })
      const hasEachPriority = async (): Promise<boolean> =>
        (await topic.counts('g')).filter(({ oldestPublishedAt }) => oldestPublishedAt !== null).length === 3
      await topic.append([...of('low', 2), ...of('normal', 6), ...of('high', 30)])
      const order: string[] = []
      // Take one message at a time, as a consumer with slow handlers does, and acknowledge each message immediately.
      for (const enough = { ...takeAll, messagesMax: 1 }; order.length < 38;) {
        if (prefetches && order.length < 16) await eventually(hasEachPriority)
        const [next] = await own.take(enough)
        assert.ok(next !== undefined, `only ${order.length} came`)
        order.push(next.body)
        await own.acknowledge([next])
      }
      assert.equal(order[0], 'high')
      for (const [priority, share] of [
        ['high', 12],
        ['normal', 3],
        ['low', 1],
      ] as const)
        assert.equal(order.slice(0, 16).filter((each) => each === priority).length, share, order.join(' '))
      assert.ok((await topic.counts('g')).every(({ depth }) => depth === 0))
    })

    it('preserves the priority of a message that is delayed, fails, or is redriven', async ({ topic, lease }) => {
      const headers = { [priorityHeader]: 'high' }
      const partition = partitionOfMessage('', { partitions }, headers)
      const urgent = message({ key: '', headers, partition, availableAt: Date.now() + 300 })
      await topic.append([urgent])
      const own = await lease({ partition: sharedPartition })
      const next = async (): Promise<QueueMessage> => (await takeMessages(own, 1))[0] as QueueMessage
      await own.putBack(await next(), { attempts: 1, crashes: 0 }, 200)
      await own.bury(await next(), reason)
      assert.equal(await deadOf(topic, partition), 1)
      assert.equal(await topic.redrive({ group: 'g', limit: 1 }), 1)
      const again = await next()
      assert.deepEqual([again.id, again.partition, again.headers, again.redriven], [urgent.id, partition, headers, 1])
      await own.acknowledge([again])
    })

    it('resets the attempt count of a message on every redrive', async ({ topic, lease }) => {
      await topic.append([message({ key: '', partition: sharedPartition })])
      const own = await lease({ partition: sharedPartition })
      const next = async (): Promise<QueueMessage> => (await takeMessages(own, 1))[0] as QueueMessage
      for (const times of [0, 1, 2]) {
        const fresh = await next()
        assert.deepEqual([fresh.attempts, fresh.crashes, fresh.redriven], [0, 0, times])
        await own.putBack(fresh, { attempts: 1, crashes: 1 }, 0)
        await own.bury(await next(), reason)
        assert.equal(await topic.redrive({ group: 'g', limit: 1 }), 1)
      }
    })

    itIf(
      capabilities.expires,
      'lets a lease expire, and refuses all later calls of its holder',
      async ({ topic, lease, openEngine, topicOn }) => {
        const sent = numberedMessages(4)
        await topic.append(sent)
        const old = await lease({ ttlMs: 150 })
        const got = await takeMessages(old, 4)
        const remote = await topicOn(await openEngine())
        const next = await lease({ topic: remote })
        assert.ok(next.epoch > old.epoch)
        await assert.rejects(old.acknowledge(got[3]?.position ?? 0), codeIs('lease-lost'))
        await assert.rejects(old.take(takeNow), codeIs('lease-lost'))
        await assert.rejects(old.bury(got[0] as QueueMessage, reason), codeIs('lease-lost'))
        assert.equal(await old.extend(), false)
        await old.release()
        assert.deepEqual(idsOf(await takeMessages(next, 4)), idsOf(sent))
        assert.equal((await topic.deadLetters({ group: 'g', limit: 10 })).length, 0)
      },
    )

    itIf(capabilities.expires, 'keeps a lease that is extended', async ({ lease, topic, openEngine, topicOn }) => {
      const remote = await topicOn(await openEngine())
      const ttlMs = 3_000
      /** Returns false if the machine was so slow that the lease may have expired. Such an attempt proves nothing. */
      const outlastsTtl = async (own: QueueLease, requestedAt: number): Promise<boolean> => {
        for (let since = requestedAt, end = performance.now() + ttlMs * 1.1; performance.now() < end;) {
          await pause(ttlMs / 5)
          const extendedAt = performance.now()
          const isHeld = await own.extend()
          const other = await remote.lease({ group: 'g', partition: keyPartition, ttlMs })
          await other?.release()
          if (performance.now() - since >= ttlMs) return false
          assert.deepEqual([isHeld, other], [true, null])
          since = extendedAt
        }
        return true
      }
      await topic.append([message()])
      for (;;) {
        const requestedAt = performance.now()
        const own = await lease({ ttlMs })
        if (await outlastsTtl(own, requestedAt)) return assert.equal((await takeMessages(own, 1)).length, 1)
        await own.release()
      }
    })

    it('redelivers all unacknowledged messages under a higher epoch after a consumer crashes', async ({
      topic,
      openEngine,
      topicOn,
      lease,
    }) => {
      const sent = numberedMessages(5)
      await topic.append(sent)
      const crashingEngine = await openEngine()
      const crashing = await lease({ topic: await topicOn(crashingEngine) })
      const got = await takeMessages(crashing, 5)
      await crashing.acknowledge(got[1]?.position ?? 0)
      await harness.crash(crashingEngine)
      const next = await lease()
      assert.ok(next.epoch > crashing.epoch)
      assert.deepEqual(idsOf(await takeMessages(next, 3)), idsOf(sent.slice(2)))
    })

    it('persists messages, groups and positions after all clients have closed', async ({ engine, topic, lease }) => {
      const sent = numberedMessages(6)
      await topic.append(sent)
      const first = await lease()
      const got = await takeMessages(first, 6)
      await first.bury(got[0] as QueueMessage, reason)
      await first.acknowledge(got[2]?.position ?? 0)
      await first.release()
      await engine.close()
      const later = await harness.open()
      try {
        const again = capabilities.remembersTopics
          ? await later.open(topic.name)
          : await later.declare({ name: topic.name, partitions, groups: ['g'], messagesMax: 1_000_000 })
        assert.equal(again.partitions, partitions)
        assert.deepEqual(await again.groups(), ['g'])
        const next = await acquireLease(again)
        assert.ok(next.epoch > first.epoch)
        assert.deepEqual(idsOf(await takeMessages(next, 3)), idsOf(sent.slice(3)))
        assert.equal((await again.deadLetters({ group: 'g', limit: 10 })).length, 1)
      } finally {
        await later.close()
      }
    })

    it('preserves the order of each client under concurrent appends, and neither loses nor duplicates messages', async ({
      topic,
      openEngine,
      topicOn,
      lease,
    }) => {
      const clients = [topic, ...(await Promise.all([0, 1].map(async () => topicOn(await openEngine()))))]
      await Promise.all(
        clients.map(async (client, number) => {
          for (let round = 0; round < 20; round++)
            await client.append(
              Array.from({ length: 5 }, (_, index) => message({ headers: { client: String(number) }, body: String(round * 5 + index) })),
            )
        }),
      )
      const got = await takeMessages(await lease(), 300)
      assert.equal(new Set(idsOf(got)).size, 300)
      for (const [number] of clients.entries()) {
        const own = got.filter(({ headers }) => headers['client'] === String(number)).map(({ body }) => Number(body))
        assert.deepEqual(
          own,
          Array.from({ length: 100 }, (_, index) => index),
        )
      }
    })

    it('stores each dead letter once with its reason, and lists dead letters in pages', async ({ topic, lease }) => {
      const sent = numberedMessages(4, { headers: { type: 'x' } })
      await topic.append(sent)
      const own = await lease()
      const got = await takeMessages(own, 4)
      for (const one of got.slice(0, 2)) await own.bury(one, reason)
      await own.bury(got[2] as QueueMessage, { ...reason, message: 'x'.repeat(2 * reasonCharactersMax) })
      await own.bury(got[1] as QueueMessage, reason)
      await own.acknowledge(got[3]?.position ?? 0)
      const first = await topic.deadLetters({ group: 'g', limit: 2 })
      const rest = await topic.deadLetters({ group: 'g', limit: 10, ...(first[1] === undefined ? {} : { after: first[1].letter }) })
      const deadLetters = [...first, ...rest]
      assert.deepEqual(idsOf(deadLetters.map((deadLetter) => deadLetter.message)), idsOf(sent.slice(0, 3)))
      assert.deepEqual(deadLetters[0]?.reason, reason)
      assert.equal(deadLetters[2]?.reason.message, 'x'.repeat(reasonCharactersMax))
      assert.equal(deadLetters[0]?.message.body, '0')
      assert.deepEqual(deadLetters[0]?.message.headers, { type: 'x' })
      assert.ok(Math.abs((deadLetters[0]?.diedAt ?? 0) - Date.now()) < 60_000)
      assert.deepEqual(await own.take(takeNow), [])
    })

    runner.it(
      'redrives dead letters in their original append order and only to their own group, and drops them on request',
      withFixture(['g', 'h'], async ({ topic, lease }) => {
        const sent = numberedMessages(6)
        await topic.append(sent)
        const [g, h] = [await lease(), await lease({ group: 'h' })]
        const got = await takeMessages(g, 6)
        const seen = await takeMessages(h, 6)
        await h.acknowledge(seen[5]?.position ?? 0)
        for (const index of [3, 0, 5, 4, 1]) await g.bury(got[index] as QueueMessage, reason)
        await g.acknowledge(got[5]?.position ?? 0)
        assert.equal((await topic.deadLetters({ group: 'h', limit: 10 })).length, 0)
        const deadLetters = await topic.deadLetters({ group: 'g', limit: 10 })
        const deadLetterNameOf = (body: string): string =>
          deadLetters.find((deadLetter) => deadLetter.message.body === body)?.letter as string
        assert.equal(await topic.drop({ group: 'g', letters: [deadLetterNameOf('4')] }), 1)
        // Message 3 became a dead letter before message 1 did, but message 1 was appended first.
        assert.equal(await topic.redrive({ group: 'g', letters: [deadLetterNameOf('3'), deadLetterNameOf('1')], limit: 1 }), 1)
        assert.equal(await topic.redrive({ group: 'g', letters: [deadLetterNameOf('3'), deadLetterNameOf('1')], limit: 10 }), 1)
        const again = await takeMessages(g, 2)
        assert.deepEqual(bodies(again), ['1', '3'])
        assert.deepEqual(
          again.map(({ redriven, id }) => ({ redriven, id })),
          [1, 3].map((index) => ({ redriven: 1, id: sent[index]?.id })),
        )
        assert.ok((again[0]?.position ?? 0) > (got[5]?.position ?? 0))
        await g.bury(again[0] as QueueMessage, reason)
        assert.equal(await topic.redrive({ group: 'g', limit: 10 }), 3)
        const third = await takeMessages(g, 3)
        assert.deepEqual(bodies(third), ['0', '1', '5'])
        assert.deepEqual(
          third.map(({ redriven }) => redriven),
          [1, 2, 1],
        )
        assert.equal((await topic.deadLetters({ group: 'g', limit: 10 })).length, 0)
        assert.equal(await topic.redrive({ group: 'g', limit: 10 }), 0)
        const last = message()
        await topic.append([last])
        assert.deepEqual(idsOf(await takeMessages(h, 1)), [last.id])
      }),
    )

    it('redrives each dead letter once and returns an exact count, even for concurrent calls', async ({
      topic,
      lease,
      openEngine,
      topicOn,
    }) => {
      await topic.append(numberedMessages(100))
      const own = await lease()
      const got = await takeMessages(own, 100)
      await Promise.all(got.map((one) => own.bury(one, reason)))
      const remote = await topicOn(await openEngine())
      const [first] = await topic.deadLetters({ group: 'g', limit: 1 })
      const [here, elsewhere, dropped] = await Promise.all([
        topic.redrive({ group: 'g', limit: 100 }),
        remote.redrive({ group: 'g', limit: 100 }),
        remote.drop({ group: 'g', letters: [first?.letter as string] }),
      ])
      const left = (await topic.deadLetters({ group: 'g', limit: 100 })).length
      assert.equal(here + elsewhere + dropped + left, 100, `${here}, ${elsewhere}, ${dropped} dropped, ${left} left`)
      assert.equal((await topic.counts('g'))[keyPartition]?.depth, here + elsewhere)
    })

    it('withholds a delayed message until its delivery time, and then delivers it in order of that time', async ({ topic, lease }) => {
      const dueAt = Date.now() + 3_000
      const late = [message({ body: 'late 1', availableAt: dueAt }), message({ body: 'late 2', availableAt: dueAt })]
      const sooner = message({ body: 'sooner', availableAt: dueAt - 200 })
      const past = message({ body: 'past', availableAt: 1 })
      const results = await topic.append([...late, sooner, past])
      assert.deepEqual(results, ['kept', 'kept', 'kept', 'kept'])
      const delayed = async (): Promise<number> => (await topic.counts('g')).reduce((sum, each) => sum + each.delayed, 0)
      const counted = await delayed()
      // Skip the check if the machine was paused for so long that some delays have already elapsed.
      if (Date.now() < dueAt - 200) assert.equal(counted, 3)
      const own = await lease()
      const got: QueueMessage[] = []
      while (got.length < 4) {
        const batch = await takeMessages(own, 1)
        const early = Math.max(...batch.map(({ availableAt }) => availableAt ?? 0)) - Date.now()
        assert.ok(early <= 5, `${early} ms early`)
        got.push(...batch)
      }
      assert.deepEqual(bodies(got), ['past', 'sooner', 'late 1', 'late 2'])
      assert.equal(got[2]?.availableAt, dueAt)
      assert.equal(await delayed(), 0)
    })

    it('preserves the order of messages with the same delivery time, however far in advance each was appended', async ({
      topic,
      lease,
    }) => {
      const dueAt = Date.now() + 1_100
      const sent: string[] = []
      while (Date.now() < dueAt - 900) {
        sent.push(String(sent.length))
        await topic.append([message({ body: sent.at(-1) as string, availableAt: dueAt })])
      }
      const got = bodies(await takeMessages(await lease(), sent.length))
      // Ignore the last message. Its append may have been in flight until the delivery time, and then the message was never delayed.
      const last = sent.pop()
      assert.deepEqual(
        got.filter((body) => body !== last),
        sent,
      )
    })

    it('lists, reschedules and cancels delayed messages', async ({ topic, lease }) => {
      const dueAt = Date.now() + 60_000
      const [a, b, c] = [3, 1, 2].map((minutes) => message({ body: String(minutes), availableAt: dueAt + minutes * 60_000 }))
      const shared = message({ key: '', partition: sharedPartition, availableAt: dueAt })
      await topic.append([a, b, c, shared] as NewMessage[])
      assert.deepEqual(idsOf(await topic.delayed('g', 10)), idsOf([shared, b, c, a] as NewMessage[]))
      assert.deepEqual(
        (await topic.delayed('g', 1)).map(({ availableAt }) => availableAt),
        [dueAt],
      )
      assert.equal(await topic.cancel([b?.id ?? '', shared.id, 'nobody']), 2)
      assert.equal(await topic.reschedule('nobody', dueAt), false)
      assert.equal(await topic.reschedule(a?.id ?? '', Date.now() + 150), true)
      assert.deepEqual(idsOf(await takeMessages(await lease(), 1)), [a?.id])
      assert.deepEqual(idsOf(await topic.delayed('g', 10)), [c?.id])
      assert.deepEqual(
        (await topic.counts('g')).map(({ delayed }) => delayed).reduce((sum, each) => sum + each),
        1,
      )
    })

    itIf(capabilities.remembersTopics, 'cancels waiting messages, but not messages that a consumer has taken', async ({ topic, lease }) => {
      const sent = numberedMessages(3)
      await topic.append(sent)
      const own = await lease()
      const [first] = await own.take({ ...takeAll, messagesMax: 1 })
      assert.equal(await topic.cancel(idsOf(sent.slice(0, 2))), 1)
      assert.deepEqual(bodies(await takeMessages(own, 1)), ['2'])
      assert.equal((await topic.counts('g'))[keyPartition]?.depth, 2)
      await own.acknowledge(first?.position ?? 0)
      assert.equal((await topic.counts('g'))[keyPartition]?.depth, 1)
    })

    it("preserves append order regardless of the publishers' clocks", async ({ topic, lease }) => {
      const years = 10 * 365 * 86_400_000
      const wrong = [Date.now() + years, 0, Date.now() - years, Date.now()]
      const sent = wrong.map((publishedAt, index) => message({ publishedAt, availableAt: index === 1 ? 1 : null }))
      assert.deepEqual(new Set(await topic.append(sent)), new Set(['kept']))
      const own = await lease()
      const got = await takeMessages(own, sent.length)
      assert.deepEqual(idsOf(got), idsOf(sent))
      assert.deepEqual(
        got.map(({ publishedAt }) => publishedAt),
        wrong,
      )
      assert.equal((await topic.counts('g'))[keyPartition]?.oldestPublishedAt, wrong[0])
    })

    itIf(
      capabilities.dedupes,
      'does not append an id again while its message is waiting',
      async ({ topic, lease, openEngine, topicOn }) => {
        const [a, b] = numberedMessages(2) as [NewMessage, NewMessage]
        assert.deepEqual(await topic.append([a, a]), ['kept', 'duplicate'])
        const remote = await topicOn(await openEngine())
        assert.deepEqual(await remote.append([a, b]), ['duplicate', 'kept'])
        const own = await lease()
        const got = await takeMessages(own, 2)
        assert.deepEqual(idsOf(got), [a.id, b.id])
        assert.deepEqual(await own.take(takeNow), [])
        const held = message({ availableAt: Date.now() + 60_000 })
        assert.deepEqual(await topic.append([held, held, { ...held, availableAt: null }]), ['kept', 'duplicate', 'duplicate'])
      },
    )

    it('refuses messages beyond the capacity of a partition, and accepts messages again after acknowledgements', async ({
      topic,
      lease,
    }) => {
      const sent = numberedMessages(14)
      const results = await topic.append(sent)
      const stored = results.filter((result) => result === 'kept').length
      assert.ok(results.every((result) => result !== 'duplicate'))
      if (capabilities.exactBounds)
        assert.deepEqual(
          results,
          sent.map((_, index) => (index < 10 ? 'kept' : 'full')),
        )
      else assert.ok(stored >= 10 && stored < 14, `${stored} kept of a bound of 10`)
      // A different partition still has free capacity.
      assert.deepEqual(await topic.append([message({ key: otherKey })]), ['kept'])
      const own = await lease()
      const got = await takeMessages(own, stored)
      await own.acknowledge(got[stored - 1]?.position ?? 0)
      assert.deepEqual(await topic.append([message(), message()]), ['kept', 'kept'])
      await own.acknowledge((await takeMessages(own, 2))[1]?.position ?? 0)
      // Two concurrent appends must stay in order, even if only the first append has to check for free capacity.
      const next = numberedMessages(10)
      await Promise.all([topic.append(next.slice(0, 9)), topic.append(next.slice(9))])
      assert.deepEqual(idsOf(await takeMessages(own, next.length)), idsOf(next))
    }, 10)

    it('appends a scheduled message exactly once, even if its partition is full at first', async ({ topic, lease }) => {
      const schedule = `${topic.name}.nightly`
      await topic.appendDue(schedule, 1, message())
      assert.equal((await topic.counts('g'))[keyPartition]?.depth, 0)
      const stored = (await topic.append(numberedMessages(14))).filter((result) => result === 'kept').length
      const due = message()
      for (let attempt = 0; attempt < 2; attempt++) await assert.rejects(topic.appendDue(schedule, 2, due), codeIs('queue-full'))
      const own = await lease()
      await own.acknowledge((await takeMessages(own, stored)).at(-1)?.position ?? 0)
      for (let attempt = 0; attempt < 2; attempt++) await topic.appendDue(schedule, 2, due)
      const [first] = await takeMessages(own, 1)
      assert.equal(first?.id, due.id)
      await own.acknowledge(first?.position ?? 0)
      // The message has been acknowledged, so only the schedule's own record can prevent a duplicate.
      await topic.appendDue(schedule, 2, due)
      const last = message()
      await topic.append([last])
      assert.deepEqual(idsOf(await takeMessages(own, 1)), [last.id])
    }, 10)

    it('reports the depth, the number of dead letters and the age of the oldest message', async ({ topic, lease, engine }) => {
      const empty = await topic.counts('g')
      assert.deepEqual(
        empty.map(({ partition }) => partition),
        allPartitions(partitions),
      )
      assert.ok(empty.every(({ depth, dead, delayed, leases }) => depth + dead + delayed + leases === 0))
      await topic.append([...numberedMessages(3, { publishedAt: 1_700_000_000_000 }), message()])
      const own = await lease()
      const got = await takeMessages(own, 4)
      await own.bury(got[0] as QueueMessage, reason)
      await own.acknowledge(got[2]?.position ?? 0)
      const counts = (await topic.counts('g'))[keyPartition]
      assert.equal(counts?.depth, 1)
      assert.equal(await deadOf(topic, keyPartition), 1)
      assert.equal(counts?.leases, 1)
      assert.equal(counts?.epoch, own.epoch)
      assert.ok([3, null].includes(counts?.acknowledged ?? null))
      assert.ok(counts?.oldestPublishedAt === null || (counts?.oldestPublishedAt ?? 0) > 1_700_000_000_000)
      if (capabilities.remembersTopics) assert.ok((await engine.topics()).includes(topic.name))
    })

    it('updates the dead letter count of each partition when any client adds, drops or redrives a dead letter', async ({
      topic,
      lease,
      topicOn,
      openEngine,
    }) => {
      await topic.append([message(), message({ key: otherKey })])
      const [own, its] = [await lease(), await lease({ partition: otherPartition, topic: await topicOn(await openEngine()) })]
      const dead = async () => [await deadOf(topic, keyPartition), await deadOf(topic, otherPartition)]
      await own.bury((await takeMessages(own, 1))[0] as QueueMessage, reason)
      assert.deepEqual(await dead(), isOpaque ? [1, 1] : [1, 0])
      const [deadLetter] = await topic.deadLetters({ group: 'g', limit: 1 })
      assert.equal(await topic.drop({ group: 'g', letters: [deadLetter?.letter as string] }), 1)
      await its.bury((await takeMessages(its, 1))[0] as QueueMessage, reason)
      assert.deepEqual(await dead(), isOpaque ? [1, 1] : [0, 1])
      assert.equal(await topic.redrive({ group: 'g', limit: 10 }), 1)
      assert.deepEqual(await dead(), [0, 0])
    })

    itIf(
      !capabilities.remembersTopics,
      'finds a topic that another process declared, without creating anything',
      async ({ topic, openEngine }) => {
        await topic.append([message()])
        const remote = await openEngine()
        assert.ok(remote.find !== undefined)
        const found = await remote.find(topic.name, ['g'])
        assert.equal(found.partitions, partitions)
        assert.deepEqual(await found.groups(), ['g'])
        assert.equal((await found.counts('g'))[keyPartition]?.depth, 1)
        const toPublish = await (await openEngine()).find?.(topic.name, [])
        assert.equal(toPublish?.partitions, partitions)
        assert.deepEqual(await toPublish.append([message()]), ['kept'])
        assert.equal((await found.counts('g'))[keyPartition]?.depth, 2)
        await assert.rejects(remote.find(topic.name, ['g', 'nobody']), codeIs('topic-unknown'))
        const unknown = newTopicName()
        for (let attempt = 0; attempt < 2; attempt++)
          for (const groups of [['g'], []]) await assert.rejects(remote.find(unknown, groups), codeIs('topic-unknown'))
      },
    )

    it('shows the latest status of a message to every client, and notifies watchers of each change', async ({
      topic,
      openEngine,
      topicOn,
    }) => {
      const remote = await topicOn(await openEngine())
      assert.equal(await remote.status('g', 'a'), null)
      let calls = 0
      const stop = await remote.watchStatus('g', 'a', () => {
        calls += 1
      })
      await topic.keepStatus('g', 'a', '1', longTtlMs)
      await topic.keepStatus('g', 'b', 'other', longTtlMs)
      await eventually(async () => calls > 0 && (await remote.status('g', 'a')) === '1')
      const before = calls
      await topic.keepStatus('g', 'a', 'ü 2', longTtlMs)
      await eventually(async () => calls > before && (await remote.status('g', 'a')) === 'ü 2')
      stop()
      const late = await topicOn(await openEngine())
      assert.deepEqual([await late.status('g', 'a'), await late.status('g', 'b'), await late.status('h', 'a')], ['ü 2', 'other', null])
      if (!capabilities.expires) return
      await topic.keepStatus('g', 'a', 'short', 1)
      await pause(5)
      await topic.keepStatus('g', 'b', 'again', longTtlMs)
      assert.deepEqual([await late.status('g', 'a'), await late.status('g', 'b')], [null, 'again'])
    })

    it('peeks at the next messages without consuming them', async ({ topic, lease }) => {
      const sent = numberedMessages(3)
      await topic.append(sent)
      await checkPeek(topic, keyPartition, 2, sent)
      assert.deepEqual(await topic.peek('g', otherPartition, 2), [])
      assert.deepEqual(idsOf(await takeMessages(await lease(), 3)), idsOf(sent))
    })

    it('does not mark messages without a key as interrupted after a peek', async ({ topic, lease }) => {
      const sent = numberedMessages(40, { key: '', partition: sharedPartition })
      await topic.append(sent)
      for (const limit of [1, 3]) await checkPeek(topic, sharedPartition, limit, sent)
      assert.equal((await topic.counts('g')).find(({ partition }) => partition === sharedPartition)?.depth, sent.length)
      const got = await takeMessages(await lease({ partition: sharedPartition }), sent.length)
      assert.deepEqual(idsOf(got.filter(({ interrupted }) => !interrupted)), idsOf(sent))
    })

    it('preserves message order after repeated peeks with different limits', async ({ topic, lease }) => {
      const sent = numberedMessages(100)
      await topic.append(sent)
      for (const limit of [100, 2, 50, 1, 100]) await checkPeek(topic, keyPartition, limit, sent)
      assert.deepEqual(idsOf(await takeMessages(await lease(), sent.length)), idsOf(sent))
    })

    it('returns each dead letter once and in order when the list is read in pages', async ({ topic, lease }) => {
      const sent = numberedMessages(100)
      await topic.append(sent)
      const own = await lease()
      for (const one of await takeMessages(own, sent.length)) await own.bury(one, reason)
      const seen: DeadMessage[] = []
      for (const limit of [10, 20, 30, 40, 50]) {
        const after = seen.at(-1)?.letter
        seen.push(...(await topic.deadLetters({ group: 'g', limit, ...(after === undefined ? {} : { after }) })))
      }
      assert.deepEqual(idsOf(seen.map((deadLetter) => deadLetter.message)), idsOf(sent))
      const gone = seen.slice(10, 20).map(({ letter }) => letter)
      await topic.drop({ group: 'g', letters: gone })
      const behind = await topic.deadLetters({ group: 'g', limit: 5, after: gone.at(-1) as string })
      assert.deepEqual(idsOf(behind.map((deadLetter) => deadLetter.message)), idsOf(sent.slice(20, 25)))
      const last = seen.at(-1)?.letter as string
      await topic.drop({ group: 'g', letters: [last] })
      assert.deepEqual(await topic.deadLetters({ group: 'g', limit: 10, after: last }), [])
    })

    runner.it(
      'is full when the slowest group is at capacity, and purges the messages of that group only',
      withFixture(
        ['g', 'h'],
        async ({ topic, lease }) => {
          await topic.append([...numberedMessages(10), message({ key: otherKey })])
          const h = await lease({ group: 'h' })
          await h.acknowledge((await takeMessages(h, 10))[9]?.position ?? 0)
          assert.deepEqual(await topic.append([message()]), ['full'])
          const g = await lease()
          await takeMessages(g, 10)
          assert.equal(await topic.purge('g'), 11)
          const next = message()
          assert.deepEqual(await topic.append([next]), ['kept'])
          for (const own of [g, h]) assert.deepEqual(idsOf(await takeMessages(own, 1)), [next.id])
          assert.equal((await takeMessages(await lease({ group: 'h', partition: otherPartition }), 1)).length, 1)
        },
        10,
      ),
    )

    itIf(capabilities.pauses, 'delivers nothing to a paused group until it is resumed', async ({ topic, lease, openEngine, topicOn }) => {
      const own = await lease()
      const remote = await topicOn(await openEngine())
      await remote.setPaused('g', true)
      assert.equal(await topic.isPaused('g'), true)
      await topic.append([message()])
      assert.deepEqual(await own.take({ ...takeAll, waitMs: 50 }), [])
      const waiting = own.take(takeAll)
      await remote.setPaused('g', false)
      assert.equal((await waiting).length, 1)
    })

    it('refuses a changed number of partitions, and undeclared topics and groups', async ({ engine, topic }) => {
      await assert.rejects(
        engine.declare({ name: topic.name, partitions: partitions + 1, groups: ['g'], messagesMax: 10 }),
        codeIs('topic-differs'),
      )
      await assert.rejects(engine.open(newTopicName()), codeIs('topic-unknown', 'queue-unsupported'))
      await assert.rejects(acquireLease(topic, { group: 'nobody' }), codeIs('topic-unknown'))
      await assert.rejects(topic.counts('nobody'), codeIs('topic-unknown'))
      for (const bad of ['', 'UPPER', 'a b', '-a', `x${'y'.repeat(64)}`])
        await assert.rejects(engine.declare({ name: bad, partitions, groups: ['g'], messagesMax: 10 }), codeIs('topic-invalid'))
      await assert.rejects(engine.declare({ name: newTopicName(), partitions, groups: ['Bad'], messagesMax: 10 }), codeIs('topic-invalid'))
      for (const bad of [0, 1.5, 5_000])
        await assert.rejects(
          engine.declare({ name: newTopicName(), partitions: bad, groups: ['g'], messagesMax: 10 }),
          codeIs('option-invalid'),
        )
    })

    it('stops a blocked `take` and rejects further calls when the client is closed', async ({ engine, topic, lease }) => {
      const own = await lease()
      const waiting = own.take(takeAll).then(
        (batch) => batch.length,
        (error: unknown) => (error as HeadraceError).code,
      )
      await engine.close()
      await engine.close()
      assert.ok([0, 'queue-closed', 'lease-lost'].includes(await waiting))
      await assert.rejects(topic.append([message()]), codeIs('queue-closed'))
      await assert.rejects(engine.declare({ name: newTopicName(), partitions, groups: ['g'], messagesMax: 10 }), codeIs('queue-closed'))
    })

    itAlone('wakes a waiting consumer as soon as a message arrives, without relying on polling', async ({ lease, openEngine, topicOn }) => {
      harness.stopPolling?.()
      const own = await lease()
      const remote = await topicOn(await openEngine())
      for (let round = 0; round < 20; round++) {
        const next = own.take({ ...takeAll, waitMs: 3_600_000 })
        // Let the `take` call start waiting before the message is appended.
        await pause(5)
        await remote.append([message()])
        assert.equal((await next).length, 1)
      }
    })

    itAlone(
      'leases a partition to one consumer at a time, and grants the next lease with a higher epoch',
      async ({ lease, openEngine, topicOn }) => {
        const first = await lease()
        const remote = await topicOn(await openEngine())
        if (capabilities.expires) assert.equal(await remote.lease({ group: 'g', partition: keyPartition, ttlMs: longTtlMs }), null)
        // A lease on one partition does not block other partitions or other consumer groups.
        await lease({ topic: remote, partition: otherPartition })
        await first.release()
        await assert.rejects(first.take(takeNow), codeIs('lease-lost'))
        const hourAgo = Date.now() - 3_600_000
        const second = await atTime(hourAgo, () => lease({ topic: remote }))
        assert.ok(second.epoch > first.epoch, `${second.epoch} after ${first.epoch}`)
      },
    )

    itAlone(
      'names dead letters uniquely even if two consumers started at the same time, and drops only the named one',
      async ({ topic, lease }) => {
        const free = { partition: sharedPartition }
        const leases = await atTime(Date.now(), async () => [await lease(free), await lease(free)])
        await topic.append(numberedMessages(8, { key: '', partition: sharedPartition }))
        // A broker that pushes messages may give one consumer more than half of them.
        let deadCount = 0
        await Promise.all(
          leases.map(async (own) => {
            while (deadCount < 8) {
              for (const one of await own.take({ ...takeAll, messagesMax: 1, waitMs: 20 })) {
                await own.bury(one, reason)
                deadCount += 1
              }
            }
          }),
        )
        const deadLetters = await topic.deadLetters({ group: 'g', limit: 10 })
        assert.equal(new Set(deadLetters.map(({ letter }) => letter)).size, 8)
        const [first, ...others] = deadLetters
        assert.equal(await topic.drop({ group: 'g', letters: [first?.letter as string] }), 1)
        assert.deepEqual(
          idsOf((await topic.deadLetters({ group: 'g', limit: 10 })).map((deadLetter) => deadLetter.message)),
          idsOf(others.map((deadLetter) => deadLetter.message)),
        )
      },
    )

    itAloneIf(
      capabilities.exactBounds,
      'never lets a message overtake messages that were due earlier, however many, while no consumer takes any',
      async ({ topic, lease }) => {
        const dueAt = Date.now() + 150
        const due = numberedMessages(1_010, { availableAt: dueAt })
        await atTime(dueAt - 1, () => topic.append(due))
        await pause(Math.max(0, dueAt + 5 - Date.now()))
        const last = message()
        await topic.append([last])
        assert.equal((await takeMessages(await lease(), due.length + 1)).at(-1)?.id, last.id)
      },
    )
  })
}
