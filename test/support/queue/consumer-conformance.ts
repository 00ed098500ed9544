/**
 * Tests the guarantees of consumers on every queue engine: consumers share the work, and after one consumer crashes,
 * the remaining consumers repeat only a few messages. `queueConformance` runs this suite.
 */
import assert from 'node:assert/strict'
import { inspect } from 'node:util'
import { pause } from '../../../src/std/async/backoff.ts'
import { blockEventLoop } from '../process-pause.ts'
import type { Delivery } from '../../../src/components/queue/message.ts'
import { type ConsumerHarness, type Member, type QueueRunner, fixtureFor } from './fixture.ts'
import { waitMs, until } from '../assertions.ts'

export function consumerConformance({ describe, it, itAlone = it }: QueueRunner, name: string, harness: ConsumerHarness): void {
  const withFixture = fixtureFor(harness)

  describe(`consumers on ${name}`, () => {
    // The two slowest tests come first, so that a concurrent test runner can run the other tests while these two wait.
    it(
      'keep the lease of a message for as long as its handler runs',
      withFixture(async ({ member, publish, depth }) => {
        const [one, two] = [await member(), await member()]
        const begun: number[] = []
        const leaseTtlMs = 3_000
        const work = async ({ value }: Delivery<number>): Promise<void> => {
          begun.push(value)
          await pause(leaseTtlMs * 1.5)
        }
        await one.run(work, { leaseTtlMs })
        await two.run(work, { leaseTtlMs })
        await publish(2, (index) => (index === 0 ? 'k' : undefined))
        await until('both are done', async () => (await depth()) === 0)
        assert.deepEqual(begun.sort(), [0, 1])
      }),
    )

    it(
      'receive one message per scheduled time from any number of processes, also after the schedule is changed back',
      withFixture(async ({ topic, member }) => {
        const members = [await member(), await member(), await member()]
        const seen: string[] = []
        await (members[0] as Member).run(({ id, value }) => void seen.push(`${id} ${value}`))
        const every = (cron: string) => ({ topic, cron, message: 7 })
        const name = `${topic}.tick`
        await Promise.all(members.map(({ queue }) => queue.schedule(name, every('* * * * * *'))))
        await until('three are there', () => seen.length >= 3)
        await Promise.all(members.slice(1).map(({ queue }) => queue.close()))
        await (members[0] as Member).queue.schedule(name, every('0 0 1 1 *'))
        await pause(1_500)
        const before = seen.length
        assert.equal(new Set(seen).size, before)
        await (await member()).queue.schedule(name, every('* * * * * *'))
        await until('the next one is there', () => seen.length > before)
      }),
    )

    it(
      'share the partitions with a new consumer, and take over the partitions of a consumer that leaves or crashes',
      withFixture(async ({ member }) => {
        const members = [await member(), await member(), await member()] as const
        const first = await members[0].run(() => {})
        const partitionCount = (consumption: typeof first): number =>
          consumption.stats().partitions.filter(({ partition }) => partition >= 0).length
        await until('the first has all', () => partitionCount(first) === 4)
        const second = await members[1].run(() => {})
        await until('two have two each', () => partitionCount(first) === 2 && partitionCount(second) === 2)
        const third = await members[2].run(() => {})
        const all = [first, second, third]
        await until(
          'three have one or two',
          () =>
            all.every((each) => partitionCount(each) >= 1 && partitionCount(each) <= 2) &&
            partitionCount(first) + partitionCount(second) + partitionCount(third) === 4,
        )
        await second.close()
        await until('those of one that left are taken', () => partitionCount(first) === 2 && partitionCount(third) === 2)
        await harness.crash(members[2].engine)
        await until('those of one that died are taken', () => partitionCount(first) === 4)
      }),
    )

    it(
      'handle messages without a key concurrently, in any process that has free handlers',
      withFixture(async ({ member, publish }) => {
        const [one, two] = [await member(), await member()]
        const gate = Promise.withResolvers<void>()
        const running = [0, 0]
        const work = (memberIndex: number) => async (): Promise<void> => {
          running[memberIndex] = (running[memberIndex] ?? 0) + 1
          await gate.promise
        }
        await one.run(work(0), { concurrency: 5 })
        await two.run(work(1), { concurrency: 5 })
        await publish(20, () => undefined)
        await until('both work on five at once', () => running[0] === 5 && running[1] === 5)
        gate.resolve()
        await until('all are done', () => (running[0] ?? 0) + (running[1] ?? 0) === 20)
      }),
    )

    it(
      'leave messages without a key that they cannot start yet to a consumer that joins later',
      withFixture(async ({ member, publish }) => {
        const [one, two] = [await member(), await member()]
        const gate = Promise.withResolvers<void>()
        const running = [0, 0]
        const work = (memberIndex: number) => async (): Promise<void> => {
          running[memberIndex] = (running[memberIndex] ?? 0) + 1
          await gate.promise
        }
        await one.run(work(0), { concurrency: 5 })
        await publish(10, () => undefined)
        await until('the first works on five', () => running[0] === 5)
        await two.run(work(1), { concurrency: 5 })
        await until('the second works on the others', () => running[1] === 5)
        gate.resolve()
      }),
    )

    it(
      'receive messages without a key at every priority',
      withFixture(async ({ topic, queue, member }) => {
        const priorities = ['high', 'normal', 'low'] as const
        await Promise.all(priorities.map((priority, index) => queue.producer.publish(topic, index, { priority })))
        const seen = new Set<number>()
        await (await member()).run(({ value }) => void seen.add(value))
        await until('all three are there', () => seen.size === 3)
      }),
    )

    it(
      'use every free handler for messages without a key, even while other handlers are slow',
      withFixture(async ({ member, publish }) => {
        const { run } = await member()
        const gate = Promise.withResolvers<void>()
        const done = new Set<number>()
        await run(
          async ({ value }) => {
            if (value < 3) await gate.promise
            // The handler takes a measurable time, so that the consumer can estimate its processing rate.
            else await pause(5)
            done.add(value)
          },
          { concurrency: 4 },
        )
        await publish(30, () => undefined)
        await until('all but those that take long are done', () => done.size === 27)
        gate.resolve()
      }),
    )

    it(
      'do not let a failing message without a key block other messages',
      withFixture(async ({ member, publish }) => {
        const { run } = await member()
        const done = new Set<number>()
        const fail = ({ value }: Delivery<number>): void => {
          if (value < 30) throw new Error('no')
          done.add(value)
        }
        // The retry delay is far longer than the test's timeout, so no retry happens during the test.
        await run(fail, { concurrency: 2, retries: 2, retryBaseMs: 10 * waitMs, retryMaxMs: 10 * waitMs })
        await publish(100, () => undefined)
        await until('the others are done', () => done.size === 70)
      }),
    )

    for (const [kind, keyOf] of [
      ['with keys', (index: number) => `k${index}`],
      ['without keys', () => undefined],
    ] as const) {
      it(
        `dead-letter a message that crashes its process on every attempt, and no other message (${kind})`,
        withFixture(async ({ member, publish, dead, depth }) => {
          await publish(12, keyOf)
          const done = new Set<number>()
          let attempts = 0
          const start = async (): Promise<void> => {
            const one = await member()
            await one.run(
              async ({ value }) => {
                if (value === 3) {
                  attempts += 1
                  await harness.crash(one.engine)
                  await start()
                  return new Promise(() => {})
                }
                // The pause ensures that some other handlers are always running when the consumer crashes.
                await pause(20)
                done.add(value)
              },
              { retries: 3, concurrency: 4 },
            )
          }
          await start()
          await until('it is a dead letter', async () => (await dead()).length > 0)
          await until('the others are done', async () => done.size === 11 && (await depth()) === 0)
          assert.deepEqual(await dead(), [3])
          assert.equal(attempts, 4)
        }),
      )

      it(
        `repeat only a few messages after a crash, not all messages handled before it (${kind})`,
        withFixture(async ({ member, publish, depth }) => {
          await publish(200, keyOf)
          const times = new Map<number, number>()
          const crashing = await member()
          const readyToCrash = Promise.withResolvers<void>()
          await crashing.run(
            async ({ value }) => {
              // The handler of one message never finishes. The later messages are handled regardless.
              if (value === 5) return new Promise(() => {})
              await pause(1)
              if (times.size >= 100) {
                readyToCrash.resolve()
                return new Promise(() => {})
              }
              times.set(value, (times.get(value) ?? 0) + 1)
            },
            { concurrency: 10 },
          )
          await readyToCrash.promise
          // The acknowledgements of recently handled messages may still be in flight.
          await until('what is done is acknowledged', async () => (await depth()) <= 200 - times.size)
          await harness.crash(crashing.engine)
          await (await member()).run(({ value }) => void times.set(value, (times.get(value) ?? 0) + 1), { concurrency: 10 })
          await until('all are done', async () => times.size === 200 && (await depth()) === 0)
          const again = [...times.values()].filter((count) => count > 1).length
          assert.ok(again <= 20, `${again} of 100 were repeated`)
        }),
      )
    }

    it(
      'await a lazy query that a handler returns, once per attempt, before acknowledging the message',
      withFixture(async ({ member, publish, depth }) => {
        const runs = new Map<number, number>()
        // Like the result of a query builder, this thenable does nothing until it is awaited.
        const query = (value: number): PromiseLike<void> => ({
          // biome-ignore lint/suspicious/noThenProperty: that is what makes it one.
          then: (resolve, reject) => {
            const count = (runs.get(value) ?? 0) + 1
            runs.set(value, count)
            return (count === 1 ? Promise.reject(new Error('deadlock')) : Promise.resolve()).then(resolve, reject)
          },
        })
        await (await member()).run(({ value }) => query(value))
        await publish(2, (index) => (index === 0 ? 'k' : undefined))
        const countAttempts = (): number => [...runs.values()].reduce((sum, count) => sum + count, 0)
        // Between two attempts, a message without a key may be counted as delayed, so a queue depth of zero does not prove that
        // the message is finished.
        await until('both are done', async () => countAttempts() >= 4 && (await depth()) === 0)
        assert.deepEqual([...runs.values()], [2, 2])
      }),
    )

    it(
      'still receive a delayed message after an attempt to reschedule it to an invalid date',
      withFixture(async ({ topic, queue, member, depth }) => {
        await queue.producer.publish(topic, 1, { id: 'later', delay: 300 })
        const admin = await queue.topic(topic)
        for (const date of [new Date('31.12.2026 10:00'), '2026-12-31', undefined])
          await assert.rejects(
            async () => admin.reschedule('later', date as Date),
            (error: { readonly code?: string }) => error.code === 'message-invalid',
          )
        const seen: number[] = []
        await (await member()).run(({ value }) => void seen.push(value))
        await until('it is done', async () => seen.length === 1 && (await depth()) === 0)
      }),
    )

    it(
      'together call their handlers no more often than `callsPerSecondMax` allows',
      withFixture(async ({ member, publish }) => {
        const members = [await member(), await member()]
        const times: number[] = []
        const all: Awaited<ReturnType<Member['run']>>[] = []
        for (const { run } of members) all.push(await run(() => void times.push(performance.now()), { callsPerSecondMax: 40 }))
        // Each consumer releases the other consumer's share of the partitions once it has discovered that consumer.
        const partitionCount = (each: (typeof all)[number]): number =>
          each.stats().partitions.filter(({ partition }) => partition >= 0).length
        await until('they know of each other', () => all.every((each) => partitionCount(each) === 2))
        await publish(60, (index) => (index % 2 === 0 ? `k${index}` : undefined))
        await until('all are done', () => times.length === 60)
        const ms = Math.max(...times) - Math.min(...times)
        assert.ok(ms > 1_000, `60 calls took ${Math.round(ms)} ms`)
      }),
    )

    it(
      'dead-letter a message regardless of what its handler throws or reports as progress',
      withFixture(async ({ topic, queue, member, dead }) => {
        const fails = (): never => {
          throw new Error('cannot be read')
        }
        const thrown: unknown[] = [
          Object.assign(new Error('refused'), { message: ['name must be a string'] }),
          new Error('<html>'.repeat(12_000)),
          Object.create(null),
          undefined,
          Object.defineProperty(new Error('hidden'), 'message', { get: fails }),
          { toString: fails, [inspect.custom]: fails },
        ]
        const { run } = await member()
        await run(
          ({ value, progress }) => {
            progress('x'.repeat(65_400))
            throw thrown[value]
          },
          { retries: 0 },
        )
        for (const value of thrown.keys()) await queue.producer.publish(topic, value, { key: 'k', track: true })
        await until('all are dead letters', async () => (await dead()).length === thrown.length)
      }),
    )

    itAlone(
      'keep their leases after a process pause if no other consumer has claimed them',
      withFixture(async ({ member, publish, depth }) => {
        const gate = Promise.withResolvers<void>()
        const calls = { begun: 0, done: 0 }
        const leaseTtlMs = 800
        const work = async (): Promise<void> => {
          calls.begun += 1
          if (calls.begun <= 2) await gate.promise
          calls.done += 1
        }
        const consumption = await (await member()).run(work, { leaseTtlMs })
        await publish(2, (index) => (index === 0 ? 'long' : undefined))
        await until('both that take long have begun', () => calls.begun === 2)
        blockEventLoop(leaseTtlMs * 1.5)
        // Wait long enough for the consumer to reacquire any lease that it gave up during the pause.
        await pause(leaseTtlMs)
        await publish(40, (index) => `k${index}`)
        await until('the others are done', () => calls.done === 40)
        gate.resolve()
        await until('all are done', async () => (await depth()) === 0)
        assert.deepEqual(calls, { begun: 42, done: 42 })
        assert.equal(consumption.stats().lost, 0)
      }),
    )
  })
}
