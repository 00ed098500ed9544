/**
 * What every queue engine promises, as tests. A driver's test gives the way to
 * open clients on one store, and the runner it lives in:
 *
 *   queueConformance({ describe, it }, 'postgres', { capabilities, open, crash })
 *
 * A promise that rests on a capability which the engine lacks shows as skipped.
 */
import assert from 'node:assert/strict'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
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
} from '../contract.ts'
import { consumerConformance } from './consumer-conformance.ts'
import type { ConsumerHarness, QueueRunner } from './fixture.ts'
import { statusConformance } from './status-conformance.ts'
import { outboxConformance } from './outbox-conformance.ts'
import { allPartitions, partitionOf, placeOf, priorityHeader } from '../partition.ts'
import { pause } from '../../std/async/backoff.ts'

export interface QueueHarness extends ConsumerHarness {
  readonly capabilities: QueueCapabilities
  /** The engine sees a message only by taking it: `peek` refuses what waits, and all dead letters count for the shared partition. */
  readonly isOpaque?: boolean | undefined
}

const partitions = 4
const longTtlMs = 600_000
/** How long a message may take to one who waits for it, in milliseconds: a bound for the test, not a promise. */
const waitMs = 30_000
const all: TakeOptions = { messagesMax: 1_000, bytesMax: 64 * 1024 ** 2, waitMs }
const now: TakeOptions = { ...all, waitMs: 0 }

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

const numbered = (count: number, fields: Partial<NewMessage> = {}): NewMessage[] =>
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
const home = partitionOf('k', partitions)
/** A key of another partition. */
const otherKey = Array.from({ length: 50 }, (_, index) => `o${index}`).find((key) => partitionOf(key, partitions) !== home) as string
const other = partitionOf(otherKey, partitions)

/** What comes of a call while the wall clock shows a time. */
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

/** All promises of a queue on an engine. */
export function queueConformance(runner: QueueRunner, name: string, harness: QueueHarness): void {
  engineConformance(runner, name, harness)
  consumerConformance(runner, name, harness)
  statusConformance(runner, name, harness)
  outboxConformance(runner, name, harness)
}

/** What the engine promises by itself. */
export function engineConformance(runner: QueueRunner, name: string, harness: QueueHarness): void {
  const { describe } = runner
  const { capabilities, isOpaque = false } = harness

  const deadOf = async (topic: QueueTopic, partition: number): Promise<number | undefined> =>
    (await topic.counts('g')).find((each) => each.partition === (isOpaque ? sharedPartition : partition))?.dead

  async function checkPeek(topic: QueueTopic, partition: number, limit: number, waiting: readonly NewMessage[]): Promise<void> {
    const peeked = topic.peek('g', partition, limit)
    if (isOpaque) await assert.rejects(peeked, { code: 'queue-unsupported', message: new RegExp(` ${waiting.length} waiting`) })
    else assert.deepEqual(idsOf(await peeked), idsOf(waiting.slice(0, limit)))
  }

  interface Stage {
    readonly engine: QueueEngine
    readonly topic: QueueTopic
    /** One more client; closed by the suite. */
    another(): Promise<QueueEngine>
    /** The topic as another client sees it. */
    same(engine: QueueEngine): Promise<QueueTopic>
    /** Waits until the lease is granted. */
    lease(options?: Partial<LeaseOptions> & { readonly topic?: QueueTopic }): Promise<QueueLease>
  }

  const staged =
    (groups: readonly string[], run: (stage: Stage) => Promise<void>, messagesMax = 1_000_000) =>
    async (): Promise<void> => {
      const opened: QueueEngine[] = []
      const another = async (): Promise<QueueEngine> => {
        const engine = await harness.open()
        opened.push(engine)
        return engine
      }
      try {
        const engine = await another()
        const definition = { name: newTopicName(), partitions, groups, messagesMax }
        const topic = await engine.declare(definition)
        await run({
          engine,
          topic,
          another,
          same: (client) => client.declare(definition),
          lease: ({ topic: from = topic, ...options } = {}) => granted(from, options),
        })
      } finally {
        await Promise.all(opened.map((engine) => engine.close()))
      }
    }

  async function granted(topic: QueueTopic, options: Partial<LeaseOptions> = {}): Promise<QueueLease> {
    const deadline = performance.now() + waitMs
    for (;;) {
      const lease = await topic.lease({ group: 'g', partition: home, ttlMs: longTtlMs, ...options })
      if (lease !== null) return lease
      assert.ok(performance.now() < deadline, `the lease was not granted within ${waitMs} ms`)
      await pause(20)
    }
  }

  /** Takes until `count` messages are there. */
  async function taken(lease: QueueLease, count: number): Promise<QueueMessage[]> {
    const messages: QueueMessage[] = []
    while (messages.length < count) {
      const batch = await lease.take(all)
      assert.ok(batch.length > 0, `only ${messages.length} of ${count} messages came within ${waitMs} ms`)
      messages.push(...batch)
    }
    return messages
  }

  async function eventually(holds: () => Promise<boolean>): Promise<void> {
    for (const deadline = performance.now() + waitMs; !(await holds()); await pause(10))
      assert.ok(performance.now() < deadline, `not within ${waitMs} ms`)
  }

  const it = (promise: string, run: (stage: Stage) => Promise<void>, messagesMax?: number): void =>
    runner.it(promise, staged(['g'], run, messagesMax))
  const itIf = (can: boolean, promise: string, run: (stage: Stage) => Promise<void>, messagesMax?: number): void =>
    can
      ? it(promise, run, messagesMax)
      : runner.it.skip(`${promise} (not applicable: not among the capabilities of ${name})`, staged(['g'], run, messagesMax))
  const itAlone = (promise: string, run: (stage: Stage) => Promise<void>): void =>
    (runner.itAlone ?? runner.it)(promise, staged(['g'], run))
  const itAloneIf = (can: boolean, promise: string, run: (stage: Stage) => Promise<void>): void =>
    can ? itAlone(promise, run) : itIf(false, promise, run)

  describe(`the queue engine ${name}`, () => {
    it('gives messages of a partition in the order of their append, with growing positions', async ({ topic, lease }) => {
      const sent = numbered(80)
      assert.deepEqual(new Set(await topic.append(sent.slice(0, 10))), new Set(['kept']))
      for (const one of sent.slice(10, 20)) await topic.append([one])
      // Side by side, in one turn and in turns of their own: calls are kept in the order in which they were made.
      const calls = sent.slice(20, 30).map((one) => topic.append([one]))
      for (const one of sent.slice(30)) {
        await new Promise((resolve) => setImmediate(resolve))
        calls.push(topic.append([one]))
      }
      await Promise.all(calls)
      const got = await taken(await lease(), sent.length)
      assert.deepEqual(bodies(got), bodies(sent))
      const positions = got.map(({ position }) => position)
      assert.deepEqual(
        positions,
        [...new Set(positions)].sort((a, b) => a - b),
      )
    })

    it('gives back key, id, headers, body and times as they were', async ({ topic, lease }) => {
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
      const got = await taken(reader, sent.length)
      await reader.acknowledge(got.at(-1)?.position ?? 0)
      await reader.release()
      for (const [index, { position, ...fields }] of got.entries()) {
        assert.deepEqual(fields, { ...sent[index], attempts: 0, crashes: 0, interrupted: false, redriven: 0, malformed: null })
        assert.ok(position > 0)
      }
      // Keys that look alike are other keys.
      for (const key of ['', ' ', 'Ä', 'A\u0308', 'a', 'A', 'k'.repeat(500)]) {
        const partition = partitionOf(key, partitions)
        await topic.append([message({ key })])
        const own = await lease({ partition })
        const [first] = await taken(own, 1)
        assert.equal(first?.key, key)
        await own.acknowledge(first?.position ?? 0)
        await own.release()
      }
    })

    it('keeps partitions apart', async ({ topic, lease }) => {
      const sent = [message({ key: 'k' }), message({ key: otherKey }), message({ key: 'k' })]
      await topic.append(sent)
      assert.deepEqual(idsOf(await taken(await lease(), 2)), [sent[0]?.id, sent[2]?.id])
      assert.deepEqual(idsOf(await taken(await lease({ partition: other }), 1)), [sent[1]?.id])
    })

    it('bounds a batch by messages and by bytes, and gives at least one', async ({ topic, lease }) => {
      await topic.append(numbered(10, { body: 'x'.repeat(1_000) }))
      const own = await lease()
      // An engine that is pushed to may give fewer than there are.
      const few = (await own.take({ ...all, messagesMax: 3 })).length
      assert.ok(few >= 1 && few <= 3, `${few} messages`)
      const some = await own.take({ ...all, bytesMax: 2_500 })
      assert.ok(some.length >= 1 && some.length <= 2, `${some.length} messages`)
      assert.equal((await own.take({ ...all, bytesMax: 1 })).length, 1)
      const rest = await taken(own, 10 - few - some.length - 1)
      assert.equal(rest.length, 10 - few - some.length - 1)
    })

    it('goes on after the last one taken, before anything is acknowledged', async ({ topic, lease }) => {
      const sent = numbered(6)
      await topic.append(sent)
      const own = await lease()
      const got: QueueMessage[] = []
      while (got.length < 6) got.push(...(await own.take({ ...all, messagesMax: 2 })))
      assert.deepEqual(bodies(got), bodies(sent))
      assert.deepEqual(await own.take(now), [])
    })

    it('lets a take wait for the next message, from this client or another, for its time, or for its signal', async ({
      topic,
      lease,
      another,
      same,
    }) => {
      const own = await lease()
      const first = message()
      const waiting = own.take(all)
      await topic.append([first])
      assert.deepEqual(idsOf(await waiting), [first.id])
      const there = await same(await another())
      const second = message()
      const again = own.take(all)
      await there.append([second])
      assert.deepEqual(idsOf(await again), [second.id])
      assert.deepEqual(await own.take({ ...all, waitMs: 30 }), [])
      const stop = new AbortController()
      const stopped = own.take({ ...all, signal: stop.signal })
      stop.abort()
      assert.deepEqual(await stopped, [])
      assert.deepEqual(await own.take({ ...all, signal: stop.signal }), [])
      // What an ended take had asked for is not lost.
      const third = message()
      await topic.append([third])
      assert.deepEqual(idsOf(await taken(own, 1)), [third.id])
    })

    runner.it(
      'gives every message to each group, and to a new group from the next one on',
      staged(['g', 'h'], async ({ engine, topic, lease }) => {
        const sent = numbered(5)
        await topic.append(sent)
        const [g, h] = [await lease({ group: 'g' }), await lease({ group: 'h' })]
        assert.deepEqual(bodies(await taken(g, 5)), bodies(sent))
        const seen = await taken(h, 5)
        assert.deepEqual(bodies(seen), bodies(sent))
        await h.acknowledge(seen[4]?.position ?? 0)
        const wider = await engine.declare({ name: topic.name, partitions, groups: ['late'], messagesMax: 1_000 })
        assert.deepEqual(
          (await wider.groups()).filter((group) => group === 'late'),
          ['late'],
        )
        const next = message()
        await topic.append([next])
        assert.deepEqual(idsOf(await taken(await lease({ group: 'late' }), 1)), [next.id])
        assert.deepEqual(idsOf(await taken(h, 1)), [next.id])
        assert.deepEqual(idsOf(await taken(g, 1)), [next.id])
      }),
    )

    it('begins after the last acknowledged position, and gives the rest again in order', async ({ topic, lease }) => {
      const sent = numbered(10)
      await topic.append(sent)
      const first = await lease()
      const got = await taken(first, 10)
      await first.acknowledge(got[3]?.position ?? 0)
      // A lower position takes nothing back.
      await first.acknowledge(got[1]?.position ?? 0)
      await first.release()
      const second = await lease()
      const again = await taken(second, 6)
      assert.deepEqual(idsOf(again), idsOf(sent.slice(4)))
      assert.ok((again[0]?.position ?? 0) > (got[3]?.position ?? 0))
      await second.acknowledge(again[5]?.position ?? 0)
      await second.release()
      assert.deepEqual(await (await lease()).take(now), [])
    })

    it('gives again only what was not acknowledged, in order, after a crash too', async ({ topic, lease, another, same }) => {
      await topic.append(numbered(12))
      const dying = await another()
      const first = await lease({ topic: await same(dying) })
      const got = await taken(first, 12)
      const at = (...indexes: readonly number[]): QueueMessage[] => indexes.map((index) => got[index] as QueueMessage)
      await first.acknowledge(at(0, 1, 7, 3))
      await first.acknowledge(at(6, 7))
      await harness.crash(dying)
      const second = await lease()
      const again = await taken(second, 7)
      assert.deepEqual(bodies(again), ['2', '4', '5', '8', '9', '10', '11'])
      assert.equal((await topic.counts('g'))[home]?.depth, 7)
      await second.acknowledge(again[1]?.position ?? 0)
      await second.acknowledge([again[3] as QueueMessage])
      await second.release()
      const third = await lease()
      const rest = await taken(third, 4)
      assert.deepEqual(bodies(rest), ['5', '9', '10', '11'])
      await third.acknowledge(rest[3]?.position ?? 0)
      await third.release()
      assert.deepEqual(await (await lease()).take(now), [])
      assert.equal((await topic.counts('g'))[home]?.depth, 0)
    })

    it('tells which messages a consumer had that died, and keeps the tries that were recorded', async ({ topic, lease, another, same }) => {
      await topic.append(numbered(3))
      const dying = await another()
      const first = await lease({ topic: await same(dying) })
      const [a] = await taken(first, 3)
      assert.equal(await first.record([{ message: a as QueueMessage, attempts: 2, crashes: 1 }]), true)
      await harness.crash(dying)
      const told = (messages: readonly QueueMessage[]): unknown[] =>
        messages.map(({ body, attempts, crashes, interrupted }) => [body, attempts, crashes, interrupted])
      const second = await lease()
      await topic.append(numbered(1, { body: 'new' }))
      const again = await taken(second, 4)
      assert.deepEqual(told(again), [
        ['0', 2, 1, true],
        ['1', 0, 0, true],
        ['2', 0, 0, true],
        ['new', 0, 0, false],
      ])
      await second.record(again.slice(0, 3).map((each) => ({ message: each, attempts: each.attempts + 1, crashes: each.crashes + 1 })))
      await second.release()
      const third = await lease()
      const last = await taken(third, 4)
      assert.deepEqual(told(last), [
        ['0', 3, 2, false],
        ['1', 1, 1, false],
        ['2', 1, 1, false],
        ['new', 0, 0, false],
      ])
      await third.acknowledge(last[3]?.position ?? 0)
      // Its tries are forgotten when it is done.
      await topic.append([message({ id: a?.id as string })])
      assert.deepEqual(told(await taken(third, 1)), [['{}', 0, 0, false]])
    })

    it('gives messages without a key to all who ask, each to one of them, and counts who asks', async ({ topic, lease, another, same }) => {
      const free = { partition: sharedPartition }
      const dying = await another()
      const there = await same(dying)
      const [one, two] = [await lease(free), await lease({ ...free, topic: there })]
      await eventually(async () => (await topic.consumers('g')) === 2)
      const beat = setInterval(() => void one.extend().catch(() => {}), 80)
      try {
        const sent = numbered(8, { key: '', partition: sharedPartition })
        await topic.append(sent)
        const four = { ...all, messagesMax: 4 }
        const mine: QueueMessage[] = []
        const theirs: QueueMessage[] = []
        while (mine.length < 4) mine.push(...(await one.take({ ...four, messagesMax: 4 - mine.length })))
        while (theirs.length < 4) theirs.push(...(await two.take({ ...four, messagesMax: 4 - theirs.length })))
        assert.deepEqual(new Set(idsOf([...mine, ...theirs])), new Set(idsOf(sent)))
        await one.acknowledge(mine)
        await two.acknowledge(theirs.slice(1, 2))
        await harness.crash(dying)
        const left: QueueMessage[] = []
        while (left.length < 3) {
          for (const each of await one.take(all)) {
            left.push(each)
            // Its try is on record before its handler would run; an engine that puts it back for that gives it again.
            if (each.interrupted) await one.record([{ message: each, attempts: 1, crashes: 1 }])
          }
        }
        assert.deepEqual(new Set(bodies(left)), new Set(bodies([theirs[0], theirs[2], theirs[3]] as QueueMessage[])))
        await eventually(async () => (await topic.consumers('g')) === 1)
      } finally {
        clearInterval(beat)
      }
    })

    it('takes nobody for dead who gives back what was not begun, and still knows who died', async ({ topic, lease, another, same }) => {
      const shared = { key: '', partition: sharedPartition }
      await topic.append([message(shared)])
      const dying = await another()
      await taken(await lease({ topic: await same(dying), partition: sharedPartition, ttlMs: 200 }), 1)
      await harness.crash(dying)
      for (const isDone of [false, true]) {
        const own = await lease({ partition: sharedPartition })
        let left: QueueMessage | undefined
        await eventually(async () => {
          // Consumers that live take over what the dead one had.
          await own.extend()
          ;[left] = await own.take({ ...all, waitMs: 50 })
          return left !== undefined
        })
        assert.equal(left?.interrupted, true)
        if (isDone) await own.acknowledge([left])
        await own.release()
      }
      await topic.append(Array.from({ length: 60 }, () => message(shared)))
      for (let left = 60; left > 54; left--) {
        const own = await lease({ partition: sharedPartition })
        const got = await own.take({ ...all, messagesMax: 10 })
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
      'puts a message without a key back, with its tries, for a time that can be changed, and for its group alone',
      staged(['g', 'h'], async ({ topic, lease }) => {
        const shared = { key: '', partition: sharedPartition }
        await topic.append([message({ ...shared, body: 'fails' })])
        const own = await lease({ partition: sharedPartition })
        const [first] = (await taken(own, 1)) as [QueueMessage]
        await own.putBack(first, { attempts: 3, crashes: 0 }, 60_000)
        assert.deepEqual([idsOf(await topic.delayed('g', 10)), idsOf(await topic.delayed('h', 10))], [[first.id], []])
        const start = performance.now()
        assert.equal(await topic.reschedule(first.id, Date.now() + 400), true)
        const [again] = (await taken(own, 1)) as [QueueMessage]
        assert.ok(performance.now() - start >= 350, `after ${performance.now() - start} ms`)
        assert.deepEqual([again.id, again.body, again.attempts, again.interrupted], [first.id, 'fails', 3, false])
        await own.acknowledge([again])
        await eventually(async () => (await topic.counts('g')).every(({ depth, delayed }) => depth + delayed === 0))
        const last = message(shared)
        await topic.append([last])
        const theirs = await taken(await lease({ group: 'h', partition: sharedPartition }), 2)
        assert.deepEqual(idsOf(theirs), [first.id, last.id])
      }),
    )

    it('gives urgent messages first, and in a flood of them still one of the others now and then', async ({ topic, lease }) => {
      const of = (priority: Priority, count: number): NewMessage[] => {
        const headers = { [priorityHeader]: priority }
        return numbered(count, { key: '', body: priority, headers, partition: placeOf('', { partitions }, headers) })
      }
      await topic.append([...of('low', 2), ...of('normal', 6), ...of('high', 30)])
      const own = await lease({ partition: sharedPartition })
      const order: string[] = []
      // One by one, as consumers with slow handlers take them; they are done at once.
      for (const enough = { ...all, messagesMax: 1 }; order.length < 38; ) {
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

    it('keeps the priority of a message that is delayed, fails, or is redriven', async ({ topic, lease }) => {
      const headers = { [priorityHeader]: 'high' }
      const partition = placeOf('', { partitions }, headers)
      const urgent = message({ key: '', headers, partition, availableAt: Date.now() + 300 })
      await topic.append([urgent])
      const own = await lease({ partition: sharedPartition })
      const next = async (): Promise<QueueMessage> => (await taken(own, 1))[0] as QueueMessage
      await own.putBack(await next(), { attempts: 1, crashes: 0 }, 200)
      await own.bury(await next(), reason)
      assert.equal(await deadOf(topic, partition), 1)
      assert.equal(await topic.redrive({ group: 'g', limit: 1 }), 1)
      const again = await next()
      assert.deepEqual([again.id, again.partition, again.headers, again.redriven], [urgent.id, partition, headers, 1])
      await own.acknowledge([again])
    })

    it('counts the tries of a message anew whenever it is redriven', async ({ topic, lease }) => {
      await topic.append([message({ key: '', partition: sharedPartition })])
      const own = await lease({ partition: sharedPartition })
      const next = async (): Promise<QueueMessage> => (await taken(own, 1))[0] as QueueMessage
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
      'lets a lease run out, and refuses whatever its holder still tries',
      async ({ topic, lease, another, same }) => {
        const sent = numbered(4)
        await topic.append(sent)
        const old = await lease({ ttlMs: 150 })
        const got = await taken(old, 4)
        const there = await same(await another())
        const next = await lease({ topic: there })
        assert.ok(next.epoch > old.epoch)
        await assert.rejects(old.acknowledge(got[3]?.position ?? 0), codeIs('lease-lost'))
        await assert.rejects(old.take(now), codeIs('lease-lost'))
        await assert.rejects(old.bury(got[0] as QueueMessage, reason), codeIs('lease-lost'))
        assert.equal(await old.extend(), false)
        await old.release()
        assert.deepEqual(idsOf(await taken(next, 4)), idsOf(sent))
        assert.equal((await topic.deadLetters({ group: 'g', limit: 10 })).length, 0)
      },
    )

    itIf(capabilities.expires, 'keeps a lease that is extended', async ({ lease, topic, another, same }) => {
      const there = await same(await another())
      const ttlMs = 3_000
      const own = await lease({ ttlMs })
      for (const end = performance.now() + ttlMs * 1.1; performance.now() < end; ) {
        await pause(ttlMs / 5)
        assert.equal(await own.extend(), true)
        assert.equal(await there.lease({ group: 'g', partition: home, ttlMs }), null)
      }
      await topic.append([message()])
      assert.equal((await taken(own, 1)).length, 1)
    })

    it('gives everything again, and a higher epoch, when a consumer dies without a word', async ({ topic, another, same, lease }) => {
      const sent = numbered(5)
      await topic.append(sent)
      const doomed = await another()
      const dying = await lease({ topic: await same(doomed) })
      const got = await taken(dying, 5)
      await dying.acknowledge(got[1]?.position ?? 0)
      await harness.crash(doomed)
      const next = await lease()
      assert.ok(next.epoch > dying.epoch)
      assert.deepEqual(idsOf(await taken(next, 3)), idsOf(sent.slice(2)))
    })

    it('keeps messages, groups and positions over the end of every client', async ({ engine, topic, lease }) => {
      const sent = numbered(6)
      await topic.append(sent)
      const first = await lease()
      const got = await taken(first, 6)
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
        const next = await granted(again)
        assert.ok(next.epoch > first.epoch)
        assert.deepEqual(idsOf(await taken(next, 3)), idsOf(sent.slice(3)))
        assert.equal((await again.deadLetters({ group: 'g', limit: 10 })).length, 1)
      } finally {
        await later.close()
      }
    })

    it('keeps the order of each of several clients that append at once, and loses and doubles nothing', async ({
      topic,
      another,
      same,
      lease,
    }) => {
      const clients = [topic, ...(await Promise.all([0, 1].map(async () => same(await another()))))]
      await Promise.all(
        clients.map(async (client, number) => {
          for (let round = 0; round < 20; round++)
            await client.append(
              Array.from({ length: 5 }, (_, index) => message({ headers: { client: String(number) }, body: String(round * 5 + index) })),
            )
        }),
      )
      const got = await taken(await lease(), 300)
      assert.equal(new Set(idsOf(got)).size, 300)
      for (const [number] of clients.entries()) {
        const own = got.filter(({ headers }) => headers['client'] === String(number)).map(({ body }) => Number(body))
        assert.deepEqual(
          own,
          Array.from({ length: 100 }, (_, index) => index),
        )
      }
    })

    it('keeps dead letters with their reason, once, and gives them in pages', async ({ topic, lease }) => {
      const sent = numbered(4, { headers: { type: 'x' } })
      await topic.append(sent)
      const own = await lease()
      const got = await taken(own, 4)
      for (const one of got.slice(0, 2)) await own.bury(one, reason)
      await own.bury(got[2] as QueueMessage, { ...reason, message: 'x'.repeat(2 * reasonCharactersMax) })
      await own.bury(got[1] as QueueMessage, reason)
      await own.acknowledge(got[3]?.position ?? 0)
      const first = await topic.deadLetters({ group: 'g', limit: 2 })
      const rest = await topic.deadLetters({ group: 'g', limit: 10, ...(first[1] === undefined ? {} : { after: first[1].letter }) })
      const letters = [...first, ...rest]
      assert.deepEqual(idsOf(letters.map((letter) => letter.message)), idsOf(sent.slice(0, 3)))
      assert.deepEqual(letters[0]?.reason, reason)
      assert.equal(letters[2]?.reason.message, 'x'.repeat(reasonCharactersMax))
      assert.equal(letters[0]?.message.body, '0')
      assert.deepEqual(letters[0]?.message.headers, { type: 'x' })
      assert.ok(Math.abs((letters[0]?.diedAt ?? 0) - Date.now()) < 60_000)
      assert.deepEqual(await own.take(now), [])
    })

    runner.it(
      'gives dead letters back in order of their first append, to their group alone, and drops them',
      staged(['g', 'h'], async ({ topic, lease }) => {
        const sent = numbered(6)
        await topic.append(sent)
        const [g, h] = [await lease(), await lease({ group: 'h' })]
        const got = await taken(g, 6)
        const seen = await taken(h, 6)
        await h.acknowledge(seen[5]?.position ?? 0)
        for (const index of [3, 0, 5, 4, 1]) await g.bury(got[index] as QueueMessage, reason)
        await g.acknowledge(got[5]?.position ?? 0)
        assert.equal((await topic.deadLetters({ group: 'h', limit: 10 })).length, 0)
        const letters = await topic.deadLetters({ group: 'g', limit: 10 })
        const letterOf = (body: string): string => letters.find((letter) => letter.message.body === body)?.letter as string
        assert.equal(await topic.drop({ group: 'g', letters: [letterOf('4')] }), 1)
        // 3 died before 1, and was appended after it.
        assert.equal(await topic.redrive({ group: 'g', letters: [letterOf('3'), letterOf('1')], limit: 1 }), 1)
        assert.equal(await topic.redrive({ group: 'g', letters: [letterOf('3'), letterOf('1')], limit: 10 }), 1)
        const again = await taken(g, 2)
        assert.deepEqual(bodies(again), ['1', '3'])
        assert.deepEqual(
          again.map(({ redriven, id }) => ({ redriven, id })),
          [1, 3].map((index) => ({ redriven: 1, id: sent[index]?.id })),
        )
        assert.ok((again[0]?.position ?? 0) > (got[5]?.position ?? 0))
        await g.bury(again[0] as QueueMessage, reason)
        assert.equal(await topic.redrive({ group: 'g', limit: 10 }), 3)
        const third = await taken(g, 3)
        assert.deepEqual(bodies(third), ['0', '1', '5'])
        assert.deepEqual(
          third.map(({ redriven }) => redriven),
          [1, 2, 1],
        )
        assert.equal((await topic.deadLetters({ group: 'g', limit: 10 })).length, 0)
        assert.equal(await topic.redrive({ group: 'g', limit: 10 }), 0)
        const last = message()
        await topic.append([last])
        assert.deepEqual(idsOf(await taken(h, 1)), [last.id])
      }),
    )

    it('puts each dead letter back once, and tells how many, also when several ask at once', async ({ topic, lease, another, same }) => {
      await topic.append(numbered(100))
      const own = await lease()
      const got = await taken(own, 100)
      await Promise.all(got.map((one) => own.bury(one, reason)))
      const there = await same(await another())
      const [first] = await topic.deadLetters({ group: 'g', limit: 1 })
      const [here, elsewhere, dropped] = await Promise.all([
        topic.redrive({ group: 'g', limit: 100 }),
        there.redrive({ group: 'g', limit: 100 }),
        there.drop({ group: 'g', letters: [first?.letter as string] }),
      ])
      const left = (await topic.deadLetters({ group: 'g', limit: 100 })).length
      assert.equal(here + elsewhere + dropped + left, 100, `${here}, ${elsewhere}, ${dropped} dropped, ${left} left`)
      assert.equal((await topic.counts('g'))[home]?.depth, here + elsewhere)
    })

    it('holds a delayed message until it is due, and then gives it its place', async ({ topic, lease }) => {
      const dueAt = Date.now() + 3_000
      const late = [message({ body: 'late 1', availableAt: dueAt }), message({ body: 'late 2', availableAt: dueAt })]
      const sooner = message({ body: 'sooner', availableAt: dueAt - 200 })
      const past = message({ body: 'past', availableAt: 1 })
      const answers = await topic.append([...late, sooner, past])
      assert.deepEqual(answers, ['kept', 'kept', 'kept', 'kept'])
      const delayed = async (): Promise<number> => (await topic.counts('g')).reduce((sum, each) => sum + each.delayed, 0)
      const counted = await delayed()
      // Else the machine stood still, and some are due by now.
      if (Date.now() < dueAt - 200) assert.equal(counted, 3)
      const own = await lease()
      const got: QueueMessage[] = []
      while (got.length < 4) {
        const batch = await taken(own, 1)
        const early = Math.max(...batch.map(({ availableAt }) => availableAt ?? 0)) - Date.now()
        assert.ok(early <= 5, `${early} ms early`)
        got.push(...batch)
      }
      assert.deepEqual(bodies(got), ['past', 'sooner', 'late 1', 'late 2'])
      assert.equal(got[2]?.availableAt, dueAt)
      assert.equal(await delayed(), 0)
    })

    it('keeps the order of messages that are due at one moment, however far away each was sent', async ({ topic, lease }) => {
      const dueAt = Date.now() + 1_100
      const sent: string[] = []
      while (Date.now() < dueAt - 900) {
        sent.push(String(sent.length))
        await topic.append([message({ body: sent.at(-1) as string, availableAt: dueAt })])
      }
      const got = bodies(await taken(await lease(), sent.length))
      // The last one may have been on its way until that moment: then it was never delayed.
      const last = sent.pop()
      assert.deepEqual(
        got.filter((body) => body !== last),
        sent,
      )
    })

    it('shows what is delayed, and lets it be moved and cancelled', async ({ topic, lease }) => {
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
      assert.deepEqual(idsOf(await taken(await lease(), 1)), [a?.id])
      assert.deepEqual(idsOf(await topic.delayed('g', 10)), [c?.id])
      assert.deepEqual(
        (await topic.counts('g')).map(({ delayed }) => delayed).reduce((sum, each) => sum + each),
        1,
      )
    })

    itIf(capabilities.remembersTopics, 'cancels what waits, and leaves what a consumer has', async ({ topic, lease }) => {
      const sent = numbered(3)
      await topic.append(sent)
      const own = await lease()
      const [first] = await own.take({ ...all, messagesMax: 1 })
      assert.equal(await topic.cancel(idsOf(sent.slice(0, 2))), 1)
      assert.deepEqual(bodies(await taken(own, 1)), ['2'])
      assert.equal((await topic.counts('g'))[home]?.depth, 2)
      await own.acknowledge(first?.position ?? 0)
      assert.equal((await topic.counts('g'))[home]?.depth, 1)
    })

    it('keeps the order of append whatever the clocks of publishers say', async ({ topic, lease }) => {
      const years = 10 * 365 * 86_400_000
      const wrong = [Date.now() + years, 0, Date.now() - years, Date.now()]
      const sent = wrong.map((publishedAt, index) => message({ publishedAt, availableAt: index === 1 ? 1 : null }))
      assert.deepEqual(new Set(await topic.append(sent)), new Set(['kept']))
      const own = await lease()
      const got = await taken(own, sent.length)
      assert.deepEqual(idsOf(got), idsOf(sent))
      assert.deepEqual(
        got.map(({ publishedAt }) => publishedAt),
        wrong,
      )
      assert.equal((await topic.counts('g'))[home]?.oldestPublishedAt, wrong[0])
    })

    itIf(capabilities.dedupes, 'does not append an id twice while it waits', async ({ topic, lease, another, same }) => {
      const [a, b] = numbered(2) as [NewMessage, NewMessage]
      assert.deepEqual(await topic.append([a, a]), ['kept', 'duplicate'])
      const there = await same(await another())
      assert.deepEqual(await there.append([a, b]), ['duplicate', 'kept'])
      const own = await lease()
      const got = await taken(own, 2)
      assert.deepEqual(idsOf(got), [a.id, b.id])
      assert.deepEqual(await own.take(now), [])
      const held = message({ availableAt: Date.now() + 60_000 })
      assert.deepEqual(await topic.append([held, held, { ...held, availableAt: null }]), ['kept', 'duplicate', 'duplicate'])
    })

    it('refuses what goes past the bound of a partition, and takes messages again when some are acknowledged', async ({ topic, lease }) => {
      const sent = numbered(14)
      const answers = await topic.append(sent)
      const kept = answers.filter((answer) => answer === 'kept').length
      assert.ok(answers.every((answer) => answer !== 'duplicate'))
      if (capabilities.exactBounds)
        assert.deepEqual(
          answers,
          sent.map((_, index) => (index < 10 ? 'kept' : 'full')),
        )
      else assert.ok(kept >= 10 && kept < 14, `${kept} kept of a bound of 10`)
      // Another partition has room.
      assert.deepEqual(await topic.append([message({ key: otherKey })]), ['kept'])
      const own = await lease()
      const got = await taken(own, kept)
      await own.acknowledge(got[kept - 1]?.position ?? 0)
      assert.deepEqual(await topic.append([message(), message()]), ['kept', 'kept'])
      await own.acknowledge((await taken(own, 2))[1]?.position ?? 0)
      // Of two calls the first may have to ask for room, and the second not: they keep their order.
      const next = numbered(10)
      await Promise.all([topic.append(next.slice(0, 9)), topic.append(next.slice(9))])
      assert.deepEqual(idsOf(await taken(own, next.length)), idsOf(next))
    }, 10)

    it('appends the message of a schedule once, be it that its partition is full at first', async ({ topic, lease }) => {
      const schedule = `${topic.name}.nightly`
      await topic.appendDue(schedule, 1, message())
      assert.equal((await topic.counts('g'))[home]?.depth, 0)
      const kept = (await topic.append(numbered(14))).filter((answer) => answer === 'kept').length
      const due = message()
      for (let tries = 0; tries < 2; tries++) await assert.rejects(topic.appendDue(schedule, 2, due), codeIs('queue-full'))
      const own = await lease()
      await own.acknowledge((await taken(own, kept)).at(-1)?.position ?? 0)
      for (let tries = 0; tries < 2; tries++) await topic.appendDue(schedule, 2, due)
      const [first] = await taken(own, 1)
      assert.equal(first?.id, due.id)
      await own.acknowledge(first?.position ?? 0)
      // Nothing but the schedule remembers the message now.
      await topic.appendDue(schedule, 2, due)
      const last = message()
      await topic.append([last])
      assert.deepEqual(idsOf(await taken(own, 1)), [last.id])
    }, 10)

    it('counts depth, dead letters and the age of the oldest message', async ({ topic, lease, engine }) => {
      const empty = await topic.counts('g')
      assert.deepEqual(
        empty.map(({ partition }) => partition),
        allPartitions(partitions),
      )
      assert.ok(empty.every(({ depth, dead, delayed, leases }) => depth + dead + delayed + leases === 0))
      await topic.append([...numbered(3, { publishedAt: 1_700_000_000_000 }), message()])
      const own = await lease()
      const got = await taken(own, 4)
      await own.bury(got[0] as QueueMessage, reason)
      await own.acknowledge(got[2]?.position ?? 0)
      const counts = (await topic.counts('g'))[home]
      assert.equal(counts?.depth, 1)
      assert.equal(await deadOf(topic, home), 1)
      assert.equal(counts?.leases, 1)
      assert.equal(counts?.epoch, own.epoch)
      assert.ok([3, null].includes(counts?.acknowledged ?? null))
      assert.ok(counts?.oldestPublishedAt === null || (counts?.oldestPublishedAt ?? 0) > 1_700_000_000_000)
      if (capabilities.remembersTopics) assert.ok((await engine.topics()).includes(topic.name))
    })

    it('counts the dead letters of each partition as they come and go, whoever buries them', async ({ topic, lease, same, another }) => {
      await topic.append([message(), message({ key: otherKey })])
      const [own, its] = [await lease(), await lease({ partition: other, topic: await same(await another()) })]
      const dead = async () => [await deadOf(topic, home), await deadOf(topic, other)]
      await own.bury((await taken(own, 1))[0] as QueueMessage, reason)
      assert.deepEqual(await dead(), isOpaque ? [1, 1] : [1, 0])
      const [letter] = await topic.deadLetters({ group: 'g', limit: 1 })
      assert.equal(await topic.drop({ group: 'g', letters: [letter?.letter as string] }), 1)
      await its.bury((await taken(its, 1))[0] as QueueMessage, reason)
      assert.deepEqual(await dead(), isOpaque ? [1, 1] : [0, 1])
      assert.equal(await topic.redrive({ group: 'g', limit: 10 }), 1)
      assert.deepEqual(await dead(), [0, 0])
    })

    itIf(
      !capabilities.remembersTopics,
      'finds a topic that another process declared by looking at it, and makes nothing',
      async ({ topic, another }) => {
        await topic.append([message()])
        const there = await another()
        assert.ok(there.find !== undefined)
        const found = await there.find(topic.name, ['g'])
        assert.equal(found.partitions, partitions)
        assert.deepEqual(await found.groups(), ['g'])
        assert.equal((await found.counts('g'))[home]?.depth, 1)
        const toPublish = await (await another()).find?.(topic.name, [])
        assert.equal(toPublish?.partitions, partitions)
        assert.deepEqual(await toPublish.append([message()]), ['kept'])
        assert.equal((await found.counts('g'))[home]?.depth, 2)
        await assert.rejects(there.find(topic.name, ['g', 'nobody']), codeIs('topic-unknown'))
        const unknown = newTopicName()
        for (let tries = 0; tries < 2; tries++)
          for (const groups of [['g'], []]) await assert.rejects(there.find(unknown, groups), codeIs('topic-unknown'))
      },
    )

    it('keeps the newest status of a message, for every client, and calls back when there is another', async ({ topic, another, same }) => {
      const there = await same(await another())
      assert.equal(await there.status('g', 'a'), null)
      let calls = 0
      const stop = await there.watchStatus('g', 'a', () => {
        calls += 1
      })
      await topic.keepStatus('g', 'a', '1', longTtlMs)
      await topic.keepStatus('g', 'b', 'other', longTtlMs)
      await eventually(async () => calls > 0 && (await there.status('g', 'a')) === '1')
      const before = calls
      await topic.keepStatus('g', 'a', 'ü 2', longTtlMs)
      await eventually(async () => calls > before && (await there.status('g', 'a')) === 'ü 2')
      stop()
      const late = await same(await another())
      assert.deepEqual([await late.status('g', 'a'), await late.status('g', 'b'), await late.status('h', 'a')], ['ü 2', 'other', null])
      if (!capabilities.expires) return
      await topic.keepStatus('g', 'a', 'short', 1)
      await pause(5)
      await topic.keepStatus('g', 'b', 'again', longTtlMs)
      assert.deepEqual([await late.status('g', 'a'), await late.status('g', 'b')], [null, 'again'])
    })

    it('shows what comes next without taking it', async ({ topic, lease }) => {
      const sent = numbered(3)
      await topic.append(sent)
      await checkPeek(topic, home, 2, sent)
      assert.deepEqual(await topic.peek('g', other, 2), [])
      assert.deepEqual(idsOf(await taken(await lease(), 3)), idsOf(sent))
    })

    it('takes nobody for dead who has only looked at messages without a key', async ({ topic, lease }) => {
      const sent = numbered(40, { key: '', partition: sharedPartition })
      await topic.append(sent)
      for (const limit of [1, 3]) await checkPeek(topic, sharedPartition, limit, sent)
      assert.equal((await topic.counts('g')).find(({ partition }) => partition === sharedPartition)?.depth, sent.length)
      const got = await taken(await lease({ partition: sharedPartition }), sent.length)
      assert.deepEqual(idsOf(got.filter(({ interrupted }) => !interrupted)), idsOf(sent))
    })

    it('leaves the order as it was, however often and however far somebody looks', async ({ topic, lease }) => {
      const sent = numbered(100)
      await topic.append(sent)
      for (const limit of [100, 2, 50, 1, 100]) await checkPeek(topic, home, limit, sent)
      assert.deepEqual(idsOf(await taken(await lease(), sent.length)), idsOf(sent))
    })

    it('gives each dead letter once, in order, to whoever turns the pages', async ({ topic, lease }) => {
      const sent = numbered(100)
      await topic.append(sent)
      const own = await lease()
      for (const one of await taken(own, sent.length)) await own.bury(one, reason)
      const seen: DeadMessage[] = []
      for (const limit of [10, 20, 30, 40, 50]) {
        const after = seen.at(-1)?.letter
        seen.push(...(await topic.deadLetters({ group: 'g', limit, ...(after === undefined ? {} : { after }) })))
      }
      assert.deepEqual(idsOf(seen.map((letter) => letter.message)), idsOf(sent))
      const gone = seen.slice(10, 20).map(({ letter }) => letter)
      await topic.drop({ group: 'g', letters: gone })
      const behind = await topic.deadLetters({ group: 'g', limit: 5, after: gone.at(-1) as string })
      assert.deepEqual(idsOf(behind.map((letter) => letter.message)), idsOf(sent.slice(20, 25)))
      const last = seen.at(-1)?.letter as string
      await topic.drop({ group: 'g', letters: [last] })
      assert.deepEqual(await topic.deadLetters({ group: 'g', limit: 10, after: last }), [])
    })

    runner.it(
      'is full for its slowest group, and purges what waits for that one, and nothing of another',
      staged(
        ['g', 'h'],
        async ({ topic, lease }) => {
          await topic.append([...numbered(10), message({ key: otherKey })])
          const h = await lease({ group: 'h' })
          await h.acknowledge((await taken(h, 10))[9]?.position ?? 0)
          assert.deepEqual(await topic.append([message()]), ['full'])
          const g = await lease()
          await taken(g, 10)
          assert.equal(await topic.purge('g'), 11)
          const next = message()
          assert.deepEqual(await topic.append([next]), ['kept'])
          for (const own of [g, h]) assert.deepEqual(idsOf(await taken(own, 1)), [next.id])
          assert.equal((await taken(await lease({ group: 'h', partition: other }), 1)).length, 1)
        },
        10,
      ),
    )

    itIf(capabilities.pauses, 'gives nothing to a group that is paused, until it is resumed', async ({ topic, lease, another, same }) => {
      const own = await lease()
      const there = await same(await another())
      await there.setPaused('g', true)
      assert.equal(await topic.isPaused('g'), true)
      await topic.append([message()])
      assert.deepEqual(await own.take({ ...all, waitMs: 50 }), [])
      const waiting = own.take(all)
      await there.setPaused('g', false)
      assert.equal((await waiting).length, 1)
    })

    it('refuses another number of partitions, and topics and groups that nobody declared', async ({ engine, topic }) => {
      await assert.rejects(
        engine.declare({ name: topic.name, partitions: partitions + 1, groups: ['g'], messagesMax: 10 }),
        codeIs('topic-differs'),
      )
      await assert.rejects(engine.open(newTopicName()), codeIs('topic-unknown', 'queue-unsupported'))
      await assert.rejects(granted(topic, { group: 'nobody' }), codeIs('topic-unknown'))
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

    it('ends a waiting take, and refuses calls, when the client is closed', async ({ engine, topic, lease }) => {
      const own = await lease()
      const waiting = own.take(all).then(
        (batch) => batch.length,
        (error: unknown) => (error as HeadraceError).code,
      )
      await engine.close()
      await engine.close()
      assert.ok([0, 'queue-closed', 'lease-lost'].includes(await waiting))
      await assert.rejects(topic.append([message()]), codeIs('queue-closed'))
      await assert.rejects(engine.declare({ name: newTopicName(), partitions, groups: ['g'], messagesMax: 10 }), codeIs('queue-closed'))
    })

    itAlone('wakes a consumer that waits when a message comes, and does not let it look now and then', async ({ lease, another, same }) => {
      const own = await lease()
      const there = await same(await another())
      const times: number[] = []
      for (let round = 0; round < 20; round++) {
        const next = own.take(all)
        // So that it waits.
        await pause(5)
        await there.append([message()])
        const start = performance.now()
        assert.equal((await next).length, 1)
        times.push(performance.now() - start)
      }
      // Who looks once a second finds each of them after a second; a busy machine is late now and then.
      const [median] = times.sort((a, b) => a - b).slice(10)
      assert.ok((median ?? 0) < 700, `${times.map(Math.round).join(', ')} ms`)
    })

    itAlone('gives a partition to one at a time, and the next one a higher epoch', async ({ lease, another, same }) => {
      const first = await lease()
      const there = await same(await another())
      if (capabilities.expires) assert.equal(await there.lease({ group: 'g', partition: home, ttlMs: longTtlMs }), null)
      // Another partition, and another group's, are free.
      await lease({ topic: there, partition: other })
      await first.release()
      await assert.rejects(first.take(now), codeIs('lease-lost'))
      const hourAgo = Date.now() - 3_600_000
      const second = await atTime(hourAgo, () => lease({ topic: there }))
      assert.ok(second.epoch > first.epoch, `${second.epoch} after ${first.epoch}`)
    })

    itAlone(
      'names the dead letters of consumers that began in one moment apart, and drops the one that is named',
      async ({ topic, lease }) => {
        const free = { partition: sharedPartition }
        const leases = await atTime(Date.now(), async () => [await lease(free), await lease(free)])
        await topic.append(numbered(8, { key: '', partition: sharedPartition }))
        await Promise.all(
          leases.map(async (own) => {
            for (let buried = 0; buried < 4; ) {
              for (const one of await own.take({ ...all, messagesMax: 1 })) {
                await own.bury(one, reason)
                buried += 1
              }
            }
          }),
        )
        const letters = await topic.deadLetters({ group: 'g', limit: 10 })
        assert.equal(new Set(letters.map(({ letter }) => letter)).size, 8)
        const [first, ...others] = letters
        assert.equal(await topic.drop({ group: 'g', letters: [first?.letter as string] }), 1)
        assert.deepEqual(
          idsOf((await topic.deadLetters({ group: 'g', limit: 10 })).map((letter) => letter.message)),
          idsOf(others.map((letter) => letter.message)),
        )
      },
    )

    itAloneIf(
      capabilities.exactBounds,
      'lets no message pass those that were due before, however many, while nobody takes',
      async ({ topic, lease }) => {
        const dueAt = Date.now() + 150
        const due = numbered(1_010, { availableAt: dueAt })
        await atTime(dueAt - 1, () => topic.append(due))
        await pause(Math.max(0, dueAt + 5 - Date.now()))
        const last = message()
        await topic.append([last])
        assert.equal((await taken(await lease(), due.length + 1)).at(-1)?.id, last.id)
      },
    )
  })
}
