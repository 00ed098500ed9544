/**
 * Tests the status of a tracked message on every queue engine, including when its id is reused. In a topic that reuses
 * ids, each publication of an id is called a job. `queueConformance` runs this suite.
 */
import assert from 'node:assert/strict'
import { pause } from '../../../src/std/async/backoff.ts'
import type { Delivery, PublishOptions } from '../../../src/components/queue/message.ts'
import { type ConsumerHarness, type QueueRunner, fixtureFor } from './fixture.ts'
import { waitMs, until } from '../assertions.ts'

const unknown = { state: 'unknown', progress: null, result: null, reason: null }
const open = { ...unknown, state: 'open' }
/** The time that a waiting `status` call is given to finish its first poll, in milliseconds. */
const firstPollMs = 200
const hourMs = 3_600_000

export function statusConformance({ describe, it }: QueueRunner, name: string, harness: ConsumerHarness): void {
  const withFixture: ReturnType<typeof fixtureFor> = (run) => fixtureFor(harness)(run, 1)

  describe(`the status of a message on ${name}`, () => {
    it(
      'reports the progress, the result or the failure reason to a watcher in any process',
      withFixture(async ({ topic, member }) => {
        const [one, two, three] = [await member(), await member(), await member()]
        const gate = Promise.withResolvers<void>()
        const work = async ({ value, progress }: Delivery<number>): Promise<unknown> => {
          if (value < 0) throw new Error('no such number')
          progress({ half: value / 2 })
          await gate.promise
          return { double: value * 2 }
        }
        await two.run(work, { retries: 1 })
        const publish = async (value: number, options: PublishOptions): Promise<string> =>
          (await one.queue.producer.publish(topic, value, options)).id
        const [id, keyed, dead, silent] = [
          await publish(4, { track: true }),
          await publish(6, { track: true, key: 'k' }),
          await publish(-1, { track: true }),
          await publish(8, {}),
        ]
        const [here, there] = [await one.queue.topic(topic), await three.queue.topic(topic)]
        const seen: unknown[] = []
        const ended = there.status(id, {
          waitMs,
          onProgress: (progress) => {
            seen.push(progress)
            gate.resolve()
          },
        })
        assert.deepEqual(await ended, { state: 'done', progress: { half: 2 }, result: { double: 8 }, reason: null })
        assert.deepEqual(seen, [{ half: 2 }])
        assert.deepEqual((await here.status(keyed, { waitMs })).result, { double: 12 })
        const { state, reason } = await here.status(dead, { waitMs })
        assert.deepEqual([state, reason], ['dead', { code: 'handler-failed', message: 'no such number', attempts: 2 }])
        // The last message was published without `track`, so it has no status even after it is handled.
        await until('all are done', async () => (await there.counts()).every(({ depth }) => depth === 0))
        assert.deepEqual(await there.status(silent, { waitMs: 20 }), unknown)
      }),
    )

    it(
      'is unknown until the message is published, and can be awaited before that',
      withFixture(async ({ topic, queue, member }) => {
        const other = await member()
        const there = await other.queue.topic(topic)
        assert.deepEqual(await there.status('a'), unknown)
        await assert.rejects(there.status('a', { group: 'typo' }), { code: 'topic-unknown' })
        const ended = there.status('a', { waitMs })
        await queue.producer.publish(topic, 1, { id: 'a', track: true })
        assert.deepEqual(await there.status('a'), open)
        await other.run(() => 'sent')
        assert.equal((await ended).result, 'sent')
      }),
    )

    it(
      'is cancelled for every group after a cancel, and is open when the message is published again',
      withFixture(async ({ topic, queue, member }) => {
        const options = { partitions: 1, groups: ['default', 'mail'] }
        const [here, there] = [await queue.declare(topic, options), await (await member()).queue.declare(topic, options)]
        const publish = (): Promise<unknown> => queue.producer.publish(topic, 1, { id: 'a', track: true, delay: hourMs })
        await publish()
        const ended = there.status('a', { waitMs })
        assert.deepEqual(await here.status('a'), open)
        assert.equal(await here.cancel(['a']), 1)
        assert.equal((await here.status('a')).state, 'cancelled')
        assert.deepEqual([(await ended).state, (await there.status('a', { group: 'mail' })).state], ['cancelled', 'cancelled'])
        await publish()
        assert.deepEqual(await there.status('a'), open)
      }),
    )

    it(
      'stays done when a duplicate of the message is cancelled',
      withFixture(async ({ topic, queue, member, depth }) => {
        const admin = await queue.topic(topic)
        await (await member()).run(() => 'sent')
        await queue.producer.publish(topic, 1, { id: 'a', track: true })
        await admin.status('a', { waitMs })
        await until('it is acknowledged', async () => (await depth()) === 0)
        await queue.producer.publish(topic, 1, { id: 'a', track: true, delay: hourMs })
        assert.equal((await admin.status('a')).result, 'sent')
        assert.equal(await admin.cancel(['a']), 1)
        assert.equal((await admin.status('a')).result, 'sent')
      }),
    )

    it(
      'is no longer open after a purge, except for delayed messages and other groups',
      withFixture(async ({ topic, queue }) => {
        const admin = await queue.declare(topic, { partitions: 1, groups: ['default', 'mail'] })
        await queue.producer.publish(topic, 1, { id: 'now', track: true })
        await queue.producer.publish(topic, 2, { id: 'later', track: true, delay: hourMs })
        assert.deepEqual(await admin.status('now'), open)
        const ended = admin.status('now', { waitMs: hourMs })
        await pause(firstPollMs)
        await admin.purge()
        // An engine that cannot look up a message by its id does not know which messages it has purged.
        assert.equal((await ended).state, queue.engine.capabilities.dedupes ? 'cancelled' : 'unknown')
        assert.deepEqual([await admin.status('later'), await admin.status('now', { group: 'mail' })], [open, open])
      }),
    )

    it(
      'is open after a redrive, and is dead again after the next failure',
      withFixture(async ({ topic, queue, member, dead }) => {
        const other = await member()
        const [here, there] = [await queue.topic(topic), await other.queue.topic(topic)]
        await queue.producer.publish(topic, 1, { id: 'a', track: true })
        for (const message of ['first', 'second']) {
          const consumption = await other.run(() => Promise.reject(new Error(message)), { retries: 0 })
          assert.equal((await there.status('a', { waitMs })).reason?.message, message)
          await until('it is a dead letter', async () => (await dead()).length === 1)
          await consumption.close()
          await here.redrive()
          assert.deepEqual(await there.status('a'), open)
        }
      }),
    )
  })

  describe(`a reused message id on ${name}`, () => {
    const reusing = { partitions: 1, reusesIds: true }

    it(
      'is available as soon as its status is final, and reports the status of its new job in any process',
      withFixture(async ({ topic, queue, member }) => {
        const admin = await queue.declare(topic, reusing)
        // The second client declares the topic without the `reusesIds` option.
        const other = await member()
        await other.run(({ value }) => (value % 5 === 4 ? Promise.reject(new Error(String(value))) : value), { retries: 0 })
        for (let job = 0; job < 20; job++) {
          const { duplicate } = await other.queue.producer.publish(topic, job, { id: 'ann', key: job < 10 ? 'k' : undefined })
          const { result, reason } = await admin.status('ann', { waitMs })
          assert.deepEqual([duplicate, result ?? Number(reason?.message)], [false, job])
        }
      }),
    )

    it(
      'never reports the result of an earlier job after a cancel or a purge',
      withFixture(async ({ topic, queue, member }) => {
        const admin = await queue.declare(topic, reusing)
        const consumption = await (await member()).run(() => 'old')
        for (const id of ['ann', 'bob']) {
          await queue.producer.publish(topic, 1, { id })
          assert.equal((await admin.status(id, { waitMs })).result, 'old')
        }
        await consumption.close()
        await queue.producer.publish(topic, 2, { id: 'ann', delay: hourMs })
        await queue.producer.publish(topic, 2, { id: 'bob' })
        assert.deepEqual([await admin.status('ann'), await admin.status('bob')], [open, open])
        await admin.cancel(['ann'])
        await admin.purge()
        assert.deepEqual([(await admin.status('ann')).state, (await admin.status('bob')).result], ['cancelled', null])
      }),
    )

    it(
      'returns the result of the watched job to a watcher, even if the next job is already queued',
      withFixture(async ({ topic, queue, member }) => {
        const admin = await queue.declare(topic, reusing)
        const isSeen = Promise.withResolvers<void>()
        const isRepeated = Promise.withResolvers<void>()
        await (await member()).run(async ({ value, progress }) => {
          progress('begun')
          await isRepeated.promise
          return value
        })
        await queue.producer.publish(topic, 1, { id: 'ann' })
        const ended = admin.status('ann', { waitMs, onProgress: () => isSeen.resolve() })
        await isSeen.promise
        while ((await queue.producer.publish(topic, 2, { id: 'ann', delay: hourMs })).duplicate) isRepeated.resolve()
        isRepeated.resolve()
        assert.equal((await ended).result, 1)
        assert.deepEqual(await admin.status('ann'), open)
      }),
    )

    it(
      'is available to a group that has finished its job, while another group lags behind',
      withFixture(async ({ topic, queue, member, depth }) => {
        const admin = await queue.declare(topic, { ...reusing, groups: ['default', 'audit'] })
        await (await member()).run(({ value }) => value)
        for (const job of [1, 2]) {
          await Promise.all(['ann', `guest-${job}`].map((id) => queue.producer.publish(topic, job, { id })))
          assert.equal((await admin.status('ann', { waitMs })).result, job)
        }
        await until('nothing is left', async () => (await depth()) === 0)
        assert.equal(
          (await admin.counts('audit')).reduce((sum, each) => sum + each.depth, 0),
          queue.engine.capabilities.dedupes ? 3 : 4,
        )
      }),
    )

    it(
      'keeps the status of its new job when a purged job finishes later',
      withFixture(async ({ topic, queue, member }) => {
        const admin = await queue.declare(topic, reusing)
        const gate = Promise.withResolvers<void>()
        let begun = 0
        const work = async ({ value, progress }: Delivery<number>): Promise<number> => {
          begun += 1
          if (value !== 2) await gate.promise
          progress('late')
          if (value < 0) throw new Error('late')
          return value
        }
        const consumption = await (await member()).run(work, { retries: 0, drainTimeoutMs: waitMs })
        for (const [id, value] of Object.entries({ ann: 1, bob: 1, eve: -1 })) await queue.producer.publish(topic, value, { id })
        await until('all run', () => begun === 3)
        const purged = await admin.purge()
        await queue.producer.publish(topic, 2, { id: 'ann' })
        await admin.status('ann', { waitMs })
        gate.resolve()
        await consumption.close()
        const [ann, bob, eve] = [await admin.status('ann'), await admin.status('bob'), await admin.status('eve')]
        assert.deepEqual([ann.result, bob.result, eve.state], [2, 1, purged === 3 ? 'cancelled' : 'dead'])
      }),
    )

    it(
      'keeps the result of a job that is purged before it is acknowledged',
      withFixture(async ({ topic, queue }) => {
        const admin = await queue.declare(topic, reusing)
        await queue.producer.publish(topic, 1, { id: 'ann' })
        const stored = await queue.engine.open(topic)
        const queued = (await stored.standing?.('default', 'ann'))?.queued
        assert.ok(typeof queued === 'object')
        const { job } = queued
        await stored.keepStatus('default', 'ann', JSON.stringify({ state: 'done', result: '\0', job }), hourMs, job)
        assert.equal(await admin.purge(), 1)
        assert.equal((await admin.status('ann')).state, 'done')
      }),
    )

    it(
      'enables status tracking for scheduled messages too',
      withFixture(async ({ topic, queue, member }) => {
        const admin = await queue.declare(topic, reusing)
        const first = Promise.withResolvers<string>()
        await (await member()).run(({ id }) => first.resolve(id))
        await queue.schedule(topic, { topic, cron: '* * * * * *', message: 1 })
        assert.equal((await admin.status(await first.promise, { waitMs })).state, 'done')
      }),
    )

    it(
      'loses none of its jobs in a redrive',
      withFixture(async ({ topic, queue, member, dead }) => {
        const admin = await queue.declare(topic, reusing)
        const { run } = await member()
        const failing = await run(() => Promise.reject(new Error('no')), { retries: 0 })
        for (const job of [1, 2]) {
          await queue.producer.publish(topic, job, { id: 'ann', key: 'k' })
          await until('it is a dead letter', async () => (await dead()).length === job)
        }
        await failing.close()
        await queue.producer.publish(topic, 3, { id: 'ann', key: 'k' })
        await admin.redrive()
        const handled: number[] = []
        await run(({ value }) => handled.push(value))
        await until('all are handled', async () => (await admin.redrive()) === 0 && handled.length === 3)
        assert.deepEqual(handled, [3, 1, 2])
      }),
    )

    it(
      'is no longer reusable after the topic is redeclared with `reusesIds: false`',
      withFixture(async ({ topic, queue, member }) => {
        await queue.declare(topic, reusing)
        await queue.declare(topic, { ...reusing, reusesIds: false })
        assert.equal((await (await member()).engine.open(topic)).reusesIds, false)
      }),
    )
  })
}
