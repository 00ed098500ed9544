import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, afterEach, describe, expect, it } from 'vitest'
import { captureWarnings } from '../../../test/support/warnings.ts'
import { listen } from '../../std/diagnostics.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type QueueTopic, sharedPartition, type TopicOptions } from './contract.ts'
import { sqliteQueue } from './sqlite/engine.ts'
import { createRandom } from '../../std/random.ts'
import { testSeed as seed } from '../../../test/support/random-seed.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { createQueue, type Delivery, type Queue, type QueueOptions, Unprocessable } from './index.ts'

const directory = mkdtempSync(join(tmpdir(), 'headrace-test-queue-'))
const file = join(directory, 'queue.sqlite')
const open = new Set<Queue>()
/** The longest time that a test waits for an expected event. */
const deadlineMs = 30_000
let names = 0
const topicName = (): string => `topic-${names++}`

function queueOf(options: Partial<QueueOptions> = {}): Queue {
  const queue = createQueue({ engine: sqliteQueue({ file }), ...options })
  open.add(queue)
  return queue
}

/** Collects the values that a handler receives, and lets a test wait until a given number of values has arrived. */
class Seen<T = Delivery> {
  readonly all: T[] = []
  #count = 0
  #waiting: { readonly count: number; readonly reached: PromiseWithResolvers<void> }[] = []

  add(one: T): void {
    this.all.push(one)
    this.#count += 1
    for (const { count, reached } of this.#waiting) if (this.#count >= count) reached.resolve()
  }

  async reaches(count: number): Promise<T[]> {
    const reached = Promise.withResolvers<void>()
    this.#waiting.push({ count, reached })
    if (this.#count >= count) reached.resolve()
    expect(await withTimeout(reached.promise, deadlineMs), `only ${this.#count} of ${count} messages arrived`).not.toBe(timedOut)
    return this.all
  }
}

const code = async (work: Promise<unknown>): Promise<string> =>
  work.then(
    () => 'resolved',
    (error: unknown) => (error as HeadraceError).code ?? String(error),
  )

const fast = { retryBaseMs: 1, retryMaxMs: 4, leaseTtlMs: 60_000, shareEveryMs: 20 } as const

afterEach(async () => {
  await Promise.all([...open].map((queue) => queue.close()))
  open.clear()
})
afterAll(() => rmSync(directory, { recursive: true }))

describe('publishing and consuming', () => {
  it('emits no listener leak warning when many handlers run concurrently', async () => {
    const warnings: string[] = []
    const warned = ({ message }: Error): void => void warnings.push(message)
    process.on('warning', warned)
    try {
      const queue = queueOf()
      const topic = topicName()
      await queue.declare(topic)
      const gate = Promise.withResolvers<void>()
      const seen = new Seen()
      const handler = (delivery: Delivery): Promise<void> => {
        seen.add(delivery)
        return gate.promise
      }
      await queue.consumer.run(topic, handler, { concurrency: 40 })
      await Promise.all(Array.from({ length: 40 }, (_, index) => queue.producer.publish(topic, index)))
      await seen.reaches(40)
      gate.resolve()
      await queue.close()
      expect(warnings).toEqual([])
    } finally {
      process.off('warning', warned)
    }
  })

  it('waits on close until a scheduled message is recorded, so that the next process does not publish it again', async () => {
    const engine = sqliteQueue({ file })
    const steps: string[] = []
    const appending = Promise.withResolvers<void>()
    const declare = async (options: TopicOptions): Promise<QueueTopic> => {
      const topic = await engine.declare(options)
      const appendDue: QueueTopic['appendDue'] = async (...due) => {
        await topic.appendDue(...due)
        steps.push('appended')
        if (steps.length > 1) appending.resolve()
        await pause(50)
        steps.push('written down')
      }
      return new Proxy(topic, {
        get: (_, name) => (name === 'appendDue' ? appendDue : Reflect.get(topic, name, topic)),
      })
    }
    const queue = createQueue({
      engine: {
        engine: 'slow',
        capabilities: engine.capabilities,
        declare,
        open: (name) => engine.open(name),
        topics: () => engine.topics(),
        close: () => engine.close(),
      },
    })
    const topic = topicName()
    await queue.declare(topic)
    await queue.schedule(topic, { topic, cron: '* * * * * *', message: 1 })
    await appending.promise
    await queue.close()
    expect(steps.at(-1)).toBe('written down')
  })

  it('reports result-invalid instead of storing a result that is too large or is not valid JSON', async () => {
    const queue = queueOf()
    const topic = topicName()
    const admin = await queue.declare(topic)
    await queue.consumer.run<string>(topic, ({ value }) => (value === 'large' ? 'x'.repeat(2_000) : 1n), { statusBytesMax: 1_024 })
    for (const value of ['large', 'odd']) {
      const { id } = await queue.producer.publish(topic, value, { track: true })
      const { state, result, reason } = await admin.status(id, { waitMs: 10_000 })
      expect([state, result, reason?.code]).toEqual(['done', null, 'result-invalid'])
    }
  })

  it('handles the messages of one key in order, and the messages of different keys concurrently', async () => {
    const queue = queueOf()
    const topic = topicName()
    await queue.declare(topic, { partitions: 4 })
    const seen = new Seen<string>()
    let running = 0
    let most = 0
    const busy = new Set<string>()
    await queue.consumer.run<number>(
      topic,
      async ({ key, value }) => {
        expect(busy.has(key), `${key} runs twice at once`).toBe(false)
        busy.add(key)
        most = Math.max(most, ++running)
        await new Promise((resolve) => setImmediate(resolve))
        running -= 1
        busy.delete(key)
        seen.add(`${key}:${value}`)
      },
      { ...fast, concurrency: 5 },
    )
    const keys = ['a', 'b', 'c', 'd', 'e', 'f', 'g']
    await Promise.all(
      Array.from({ length: 210 }, (_, index) => queue.producer.publish(topic, Math.floor(index / 7), { key: keys[index % 7] as string })),
    )
    const all = await seen.reaches(210)
    for (const key of keys)
      expect(all.filter((each) => each.startsWith(`${key}:`))).toEqual(Array.from({ length: 30 }, (_, index) => `${key}:${index}`))
    expect(most).toBe(5)
  })

  it('passes the value, key, id, headers and position to the handler', async () => {
    const queue = queueOf()
    const topic = topicName()
    await queue.declare(topic, { groups: ['billing'] })
    const seen = new Seen()
    await queue.consumer.run(topic, (delivery) => seen.add(delivery), { group: 'billing' })
    const headers = { type: 'order.placed', source: '/shop', traceparent: '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01' }
    expect(await queue.producer.publish(topic, { sku: 'a' }, { key: 'k', id: 'id-1', headers })).toEqual({ id: 'id-1', duplicate: false })
    const [delivery] = await seen.reaches(1)
    expect(delivery).toMatchObject({
      topic,
      group: 'billing',
      key: 'k',
      id: 'id-1',
      headers,
      value: { sku: 'a' },
      attempt: 1,
      redriven: 0,
      position: 1,
    })
    expect(delivery?.epoch).toBeGreaterThan(1e15)
  })

  it('treats a message as a duplicate while another message with the same id is still queued', async () => {
    const queue = queueOf()
    const topic = topicName()
    const orders = await queue.declare(topic)
    await queue.producer.publish(topic, 1, { id: 'same' })
    expect(await queue.producer.publish(topic, 1, { id: 'same' })).toEqual({ id: 'same', duplicate: true })
    expect((await orders.counts()).reduce((sum, { depth }) => sum + depth, 0)).toBe(1)
  })

  it('passes batches to a batch handler, and retries a failed batch one message at a time', async () => {
    const queue = queueOf()
    const topic = topicName()
    const orders = await queue.declare(topic, { partitions: 1 })
    await Promise.all(Array.from({ length: 20 }, (_, index) => queue.producer.publish(topic, index, { key: `k${index % 4}` })))
    const sizes: number[] = []
    const done = new Seen<number>()
    const consumption = await queue.consumer.runBatch<number>(
      topic,
      async (deliveries) => {
        sizes.push(deliveries.length)
        if (deliveries.some(({ value }) => value === 6)) throw new Error('six')
        for (const { value } of deliveries) done.add(value)
      },
      { ...fast, batch: 20, concurrency: 1, retries: 1 },
    )
    const all = await done.reaches(19)
    expect(sizes[0]).toBe(20)
    expect(all.filter((value) => value % 4 === 1)).toEqual([1, 5, 9, 13, 17])
    expect(all).not.toContain(6)
    await expect.poll(() => consumption.stats().dead).toBe(1)
    expect((await orders.deadLetters())[0]?.message.body).toBe('6')
  })

  it('refuses a message or waits for capacity when a partition is full, depending on onFull', async () => {
    const refusing = queueOf()
    const topic = topicName()
    await refusing.declare(topic, { partitions: 1, messagesMax: 3 })
    for (let index = 0; index < 3; index++) await refusing.producer.publish(topic, index, { key: 'k' })
    expect(await code(refusing.producer.publish(topic, 3, { key: 'k' }))).toBe('queue-full')
    // Append one message per call, so that later messages queue up behind a refused message.
    const waiting = queueOf({ onFull: 'wait', retryBaseMs: 1, retryMaxMs: 2, appendMessagesMax: 1 })
    const published = [3, 4, 5, 6].map((value) => waiting.producer.publish(topic, value, { key: 'k' }))
    const stop = new AbortController()
    const cancelled = waiting.producer.publish(topic, 99, { key: 'k', signal: stop.signal })
    stop.abort(new Error('enough'))
    await expect(cancelled).rejects.toThrow('enough')
    const seen = new Seen<number>()
    await refusing.consumer.run<number>(topic, ({ value }) => seen.add(value), fast)
    expect(await seen.reaches(7)).toEqual([0, 1, 2, 3, 4, 5, 6])
    await Promise.all(published)
  })

  it('limits the number of messages in flight and the number of waiting publishers', async () => {
    const queue = queueOf({ inFlightMax: 2 })
    const topic = topicName()
    await queue.declare(topic)
    const codes = await Promise.all([1, 2, 3].map((value) => code(queue.producer.publish(topic, value))))
    expect(codes).toEqual(['resolved', 'resolved', 'overloaded'])
    const waitingQueue = queueOf({ inFlightMax: 2, onFull: 'wait', publishersMax: 1 })
    const all = await Promise.all([1, 2, 3, 4].map((value) => code(waitingQueue.producer.publish(topic, value))))
    expect(all).toEqual(['resolved', 'resolved', 'resolved', 'overloaded'])
  })
})

describe('on failures, a consumer', () => {
  it('retries a message without reordering its key, and handles other keys meanwhile', async () => {
    const queue = queueOf()
    const topic = topicName()
    await queue.declare(topic, { partitions: 1 })
    const seen = new Seen<string>()
    for (let index = 0; index < 20; index++) {
      await queue.producer.publish(topic, index, { key: 'bad' })
      await queue.producer.publish(topic, index, { key: 'good' })
    }
    const consumption = await queue.consumer.run<number>(
      topic,
      async ({ key, value }) => {
        if (key === 'bad' && value === 0 && seen.all.length < 20) throw new Error('not yet')
        seen.add(`${key}:${value}`)
      },
      { ...fast, retries: 1_000 },
    )
    const all = await seen.reaches(40)
    // All messages of the key 'good' were handled while the first message of the key 'bad' kept failing.
    expect(all.slice(0, 20)).toEqual(Array.from({ length: 20 }, (_, index) => `good:${index}`))
    expect(all.slice(20)).toEqual(Array.from({ length: 20 }, (_, index) => `bad:${index}`))
    await expect.poll(() => consumption.stats()).toMatchObject({ handled: 40, dead: 0 })
    expect(consumption.stats().retried).toBeGreaterThan(0)
  })

  it('acknowledges other keys while one key fails, so the next consumer receives only the failing key', async () => {
    const queue = queueOf()
    const topic = topicName()
    const orders = await queue.declare(topic, { partitions: 1 })
    const others = 500
    await queue.producer.publish(topic, 'fails', { key: 'fails' })
    await Promise.all(Array.from({ length: others }, (_, index) => queue.producer.publish(topic, index, { key: `k${index % 50}` })))
    const first = await queue.consumer.run(
      topic,
      ({ key }) => {
        if (key === 'fails') throw new Error('no')
      },
      // Allow enough retries that the message does not become a dead letter during the test.
      { ...fast, retries: 1_000, retryMaxMs: 1_000 },
    )
    // Check before closing the consumer. Even after a crash, only the one failing message would be redelivered.
    await expect.poll(async () => (await orders.counts())[0]).toMatchObject({ depth: 1, acknowledged: others })
    await first.close()
    const seen = new Seen<unknown>()
    await queue.consumer.run(topic, ({ value }) => seen.add(value), fast)
    await queue.producer.publish(topic, 'next', { key: 'fails' })
    expect(await seen.reaches(2)).toEqual(['fails', 'next'])
    await expect.poll(async () => (await orders.counts())[0]?.depth).toBe(0)
  })

  it('dead-letters messages that fail too often, with reason and attempt count, and they are redriven in order', async () => {
    const queue = queueOf()
    const topic = topicName()
    const orders = await queue.declare(topic, { partitions: 1 })
    let broken = true
    const seen = new Seen<number>()
    const attempts = new Map<number, number>()
    const consumption = await queue.consumer.run<number>(
      topic,
      ({ value }) => {
        attempts.set(value, (attempts.get(value) ?? 0) + 1)
        if (broken && value < 3) throw value === 2 ? new Unprocessable('never') : new TypeError(`no ${value}`)
        seen.add(value)
      },
      { ...fast, retries: 2 },
    )
    for (let value = 0; value < 6; value++) await queue.producer.publish(topic, value, { key: 'k' })
    expect(await seen.reaches(3)).toEqual([3, 4, 5])
    expect([...attempts.entries()].slice(0, 3)).toEqual([
      [0, 3],
      [1, 3],
      [2, 1],
    ])
    await expect.poll(() => consumption.stats().dead).toBe(3)
    const deadLetters = await orders.deadLetters()
    expect(deadLetters.map(({ message, reason }) => [message.body, reason])).toEqual([
      ['0', { code: 'handler-failed', message: 'no 0', attempts: 3 }],
      ['1', { code: 'handler-failed', message: 'no 1', attempts: 3 }],
      ['2', { code: 'unprocessable', message: 'never', attempts: 1 }],
    ])
    broken = false
    expect(await orders.redrive()).toBe(3)
    expect(await seen.reaches(6)).toEqual([3, 4, 5, 0, 1, 2])
    expect(await orders.deadLetters()).toEqual([])
  })

  it.each([
    [
      'throws',
      (): unknown => {
        throw new Error('the disk is full')
      },
    ],
    ['rejects', (): unknown => Promise.reject(new Error('the disk is full'))],
  ])('continues when the engine fails and the onError callback %s', async (_, fail) => {
    const warnings = captureWarnings(/onError/)
    const engine = sqliteQueue({ file })
    const { declare } = engine
    let isUnavailable = true
    engine.declare = async (options) => {
      const topic = await declare.call(engine, options)
      const { lease } = topic
      topic.lease = async (request) => {
        if (isUnavailable) throw new Error('away')
        return lease.call(topic, request)
      }
      return topic
    }
    const aborted = Promise.withResolvers<void>()
    const queue = queueOf({
      engine,
      onError: () => {
        isUnavailable = false
        aborted.resolve()
        return fail()
      },
    })
    const topic = topicName()
    await queue.declare(topic)
    const seen = new Seen<unknown>()
    await queue.consumer.run(topic, ({ value }) => seen.add(value), fast)
    await aborted.promise
    await queue.producer.publish(topic, 1)
    await expect.poll(() => seen.all).toEqual([1])
    expect(new Set(warnings)).toEqual(new Set(['onError of a queue failed: the disk is full']))
  })

  it('continues with keyless messages after losing its lease, even while a handler is still running', async () => {
    const engine = sqliteQueue({ file })
    const { declare } = engine
    let isFirst = true
    engine.declare = async (options) => {
      const topic = await declare.call(engine, options)
      const { lease } = topic
      topic.lease = async (request) => {
        const own = await lease.call(topic, request)
        if (own !== null && isFirst && request.partition === sharedPartition) {
          isFirst = false
          own.extend = async () => !begun
        }
        return own
      }
      return topic
    }
    const queue = queueOf({ engine })
    const topic = topicName()
    await queue.declare(topic)
    let begun = false
    const gate = Promise.withResolvers<void>()
    const seen = new Seen<unknown>()
    const handler = async ({ value }: Delivery): Promise<void> => {
      const isLong = value === 'long' && !begun
      if (isLong) begun = true
      if (isLong) await gate.promise
      seen.add(value)
    }
    const consumption = await queue.consumer.run(topic, handler, { ...fast, leaseTtlMs: 300 })
    await queue.producer.publish(topic, 'long')
    await expect.poll(() => consumption.stats().lost).toBe(1)
    await queue.producer.publish(topic, 'short')
    await expect.poll(() => seen.all).toContain('short')
    gate.resolve()
  })

  it('keeps its lease when a handler throws an error about another lease, such as the lease of a lock', async () => {
    const queue = queueOf()
    const topic = topicName()
    const jobs = await queue.declare(topic, { partitions: 1 })
    const codes = ['lease-lost', 'fenced', 'queue-closed'] as const
    const handler = ({ value }: Delivery<number>): void => {
      throw new HeadraceError(codes[value] as (typeof codes)[number], 'Not of this queue.')
    }
    const consumption = await queue.consumer.run<number>(topic, handler, { ...fast, retries: 1 })
    for (const value of codes.keys()) await queue.producer.publish(topic, value, { key: 'k' })
    await expect
      .poll(async () => (await jobs.deadLetters()).map(({ reason }) => [reason.code, reason.attempts]))
      .toEqual(codes.map((each) => [each, 2]))
    expect(consumption.stats().lost).toBe(0)
  })

  it('releases its partition when the last handler ends, even if close() did not wait for that handler', async () => {
    const queue = queueOf()
    const topic = topicName()
    await queue.declare(topic, { partitions: 1 })
    const [begun, gate] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const slow = async (): Promise<void> => {
      begun.resolve()
      await gate.promise
    }
    // The lease lasts far longer than the test, so the second consumer cannot get the partition through lease expiry.
    const options = { ...fast, leaseTtlMs: 600_000 }
    const first = await queue.consumer.run(topic, slow, { ...options, drainTimeoutMs: 1 })
    await queue.producer.publish(topic, 1, { key: 'k' })
    await begun.promise
    await first.close()
    gate.resolve()
    const seen = new Seen<unknown>()
    await queueOf().consumer.run(topic, ({ value }) => seen.add(value), options)
    await expect.poll(() => seen.all).toEqual([1])
  })

  it('does not dead-letter a message whose handler fails to publish because the queue is closing', async () => {
    const queue = queueOf()
    const topic = topicName()
    await queue.declare(topic, { partitions: 1 })
    const [begun, closing] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const handler = async (): Promise<void> => {
      begun.resolve()
      await closing.promise
      await queue.producer.publish(topic, 'next')
    }
    await queue.consumer.run(topic, handler, { ...fast, retries: 0 })
    await queue.producer.publish(topic, 1, { key: 'k' })
    await begun.promise
    const closed = queue.close()
    closing.resolve()
    await closed
    const jobs = await queueOf().topic(topic)
    expect(await jobs.deadLetters()).toEqual([])
    expect((await jobs.counts()).map(({ depth }) => depth)).toContain(1)
  })

  it('dead-letters a message that is not valid JSON, and continues', async () => {
    const engine = sqliteQueue({ file })
    const queue = queueOf({ engine })
    const topic = topicName()
    const orders = await queue.declare(topic, { partitions: 1 })
    const raw = await engine.open(topic)
    const message = { key: '', partition: 0, headers: {}, publishedAt: Date.now(), availableAt: null }
    await raw.append([{ ...message, id: 'broken', body: '{"a":' }])
    await queue.producer.publish(topic, 'fine')
    const seen = new Seen()
    await queue.consumer.run(topic, (delivery) => seen.add(delivery), fast)
    expect((await seen.reaches(1))[0]?.value).toBe('fine')
    await expect.poll(() => orders.deadLetters()).toHaveLength(1)
    const [deadLetter] = await orders.deadLetters()
    expect(deadLetter?.reason.code).toBe('message-malformed')
    expect(deadLetter?.message.body).toBe('{"a":')
  })

  it("fails a handler that times out, and aborts the handler's signal", async () => {
    const queue = queueOf()
    const topic = topicName()
    const orders = await queue.declare(topic, { partitions: 1 })
    const aborted = Promise.withResolvers<string>()
    await queue.consumer.run(
      topic,
      ({ signal }) => new Promise(() => signal.addEventListener('abort', () => aborted.resolve((signal.reason as HeadraceError).code))),
      { ...fast, retries: 0, handlerTimeoutMs: 20 },
    )
    await queue.producer.publish(topic, 1)
    expect(await aborted.promise).toBe('handler-timeout')
    await expect.poll(async () => (await orders.deadLetters())[0]?.reason.code).toBe('handler-timeout')
  })

  it('stops fetching when parkedMax messages are parked behind failing keys', async () => {
    const queue = queueOf()
    const topic = topicName()
    await queue.declare(topic, { partitions: 1 })
    await Promise.all(Array.from({ length: 300 }, (_, index) => queue.producer.publish(topic, index, { key: 'bad' })))
    const consumption = await queue.consumer.run(
      topic,
      () => {
        throw new Error('always')
      },
      { ...fast, retryBaseMs: 60_000, retryMaxMs: 60_000, parkedMax: 50, prefetch: 10 },
    )
    await expect.poll(() => consumption.stats().partitions[0]?.parked ?? 0).toBeGreaterThanOrEqual(50)
    await queue.producer.publish(topic, 0, { key: 'bad' })
    expect(consumption.stats().partitions[0]?.parked).toBeLessThanOrEqual(60)
  })
})

describe('the lifecycle of a consumer', () => {
  it('pauses and resumes a single consumer or the whole group', async () => {
    const queue = queueOf()
    const topic = topicName()
    const orders = await queue.declare(topic, { partitions: 2 })
    const seen = new Seen<number>()
    const consumption = await queue.consumer.run<number>(topic, ({ value }) => seen.add(value), fast)
    await queue.producer.publish(topic, 1)
    await seen.reaches(1)
    consumption.pause()
    await queue.producer.publish(topic, 2)
    expect(await orders.peek()).toMatchObject([{ body: '2' }])
    expect(consumption.stats().partitions.at(-1)).toMatchObject({ held: 0 })
    expect(seen.all).toEqual([1])
    consumption.resume()
    expect(await seen.reaches(2)).toEqual([1, 2])
    await orders.pause()
    await queue.producer.publish(topic, 3)
    expect(await orders.isPaused()).toBe(true)
    expect((await orders.counts()).reduce((sum, { depth }) => sum + depth, 0)).toBe(1)
    await orders.resume()
    expect(await seen.reaches(3)).toEqual([1, 2, 3])
  })

  it('finishes and acknowledges running messages on close, and leaves unstarted messages to the next consumer', async () => {
    const queue = queueOf()
    const topic = topicName()
    const orders = await queue.declare(topic, { partitions: 1 })
    for (let value = 0; value < 5; value++) await queue.producer.publish(topic, value, { key: 'k' })
    const begun = Promise.withResolvers<void>()
    const gate = Promise.withResolvers<void>()
    const first: number[] = []
    const consumption = await queue.consumer.run<number>(
      topic,
      async ({ value }) => {
        if (value === 1) {
          begun.resolve()
          await gate.promise
        }
        first.push(value)
      },
      fast,
    )
    await begun.promise
    const closing = consumption.close()
    gate.resolve()
    await closing
    expect(first).toEqual([0, 1])
    expect((await orders.counts())[0]).toMatchObject({ depth: 3, acknowledged: 2, leases: 0 })
    const seen = new Seen<number>()
    await queue.consumer.run<number>(topic, ({ value }) => seen.add(value), fast)
    expect(await seen.reaches(3)).toEqual([2, 3, 4])
  })

  it('aborts a hanging handler and stops waiting for it after drainTimeoutMs', async () => {
    const queue = queueOf()
    const topic = topicName()
    await queue.declare(topic, { partitions: 1 })
    const begun = Promise.withResolvers<void>()
    const aborted = Promise.withResolvers<void>()
    const consumption = await queue.consumer.run(
      topic,
      ({ signal }) => {
        signal.addEventListener('abort', () => aborted.resolve())
        begun.resolve()
        return aborted.promise.then(() => new Promise(() => {}))
      },
      { ...fast, drainTimeoutMs: 30 },
    )
    await queue.producer.publish(topic, 1)
    await begun.promise
    expect(await withTimeout(consumption.close(), deadlineMs), 'close() still waits for the handler').not.toBe(timedOut)
    expect(await withTimeout(aborted.promise, deadlineMs), 'the signal of the handler was not aborted').not.toBe(timedOut)
  })

  it('aborts the handlers and acknowledges nothing when another consumer has taken over the lease', async () => {
    const queue = queueOf()
    const topic = topicName()
    const orders = await queue.declare(topic, { partitions: 1 })
    const begun = Promise.withResolvers<void>()
    const lost = Promise.withResolvers<string>()
    const consumption = await queue.consumer.run(
      topic,
      ({ signal }) =>
        new Promise<void>((resolve) => {
          begun.resolve()
          signal.addEventListener('abort', () => {
            lost.resolve((signal.reason as HeadraceError).code)
            resolve()
          })
        }),
      // The next lease renewal detects the takeover. A shorter lease could expire before the takeover on a busy machine.
      { ...fast, leaseTtlMs: 4_500 },
    )
    await queue.producer.publish(topic, 1, { key: 'k' })
    await begun.promise
    // Raise the partition's epoch, as another consumer would if it took over while this process was paused.
    const other = new DatabaseSync(file)
    other.exec(`update place set epoch = epoch + 1 where partition = 0 and topic = (select n from topic where name = '${topic}')`)
    other.close()
    expect(await lost.promise).toBe('lease-lost')
    expect(consumption.stats().lost).toBe(1)
    expect((await orders.counts())[0]).toMatchObject({ depth: 1, acknowledged: 0 })
  })
})

describe('the diagnostic events of a consumer', () => {
  it('report each leased partition, and each message that is handled, retried or dead-lettered', async () => {
    const queue = queueOf()
    const topic = topicName()
    await queue.declare(topic, { partitions: 1 })
    const events: string[] = []
    const stop = listen('headrace:queue', ({ topic: of, partition, event, messages, code: why, waitMs }) => {
      if (of === topic && partition === 0) events.push(`${event} ${messages} ${why} ${waitMs === null ? '-' : waitMs >= 0}`)
    })
    try {
      const consumption = await queue.consumer.run<string>(
        topic,
        ({ value }) => {
          if (value === 'bad') throw new Error('no')
        },
        { ...fast, retries: 1 },
      )
      await queue.producer.publish(topic, 'good', { key: 'k' })
      await queue.producer.publish(topic, 'bad', { key: 'k' })
      await expect.poll(() => consumption.stats().dead).toBe(1)
      expect(events).toEqual(['leased 0 null -', 'handled 1 null true', 'retried 1 handler-failed -', 'dead 1 handler-failed -'])
    } finally {
      stop()
    }
  })
})

describe('delayed delivery', () => {
  it('delivers a message only after its delay has passed or its date is reached', async () => {
    const queue = queueOf()
    const topic = topicName()
    await queue.declare(topic)
    const seen = new Seen<{ readonly value: string; readonly at: number }>()
    await queue.consumer.run<string>(topic, ({ value }) => seen.add({ value, at: Date.now() }), fast)
    await queue.producer.publish(topic, 'past', { at: new Date(Date.now() - 60_000) })
    await queue.producer.publish(topic, 'never', { delay: 3_600_000 })
    await queue.producer.publish(topic, 'now')
    await seen.reaches(2)
    const start = Date.now()
    await queue.producer.publish(topic, 'later', { delay: 900 })
    await queue.producer.publish(topic, 'at', { at: new Date(start + 450) })
    const all = await seen.reaches(4)
    expect(all.slice(0, 2).map(({ value }) => value)).toEqual(['past', 'now'])
    const came = new Map(all.map(({ value, at }) => [value, at]))
    expect(came.get('at')).toBeGreaterThanOrEqual(start + 450)
    expect(came.get('later')).toBeGreaterThanOrEqual(start + 900)
  })
})

describe('bad input', () => {
  it('is refused with an error code before anything is stored', async () => {
    const queue = queueOf({ messageBytesMax: 1_000 })
    const topic = topicName()
    const orders = await queue.declare(topic)
    const cases: readonly (readonly [string, unknown, object])[] = [
      ['message-too-large', 'x'.repeat(1_001), {}],
      ['message-invalid', undefined, {}],
      ['message-invalid', () => {}, {}],
      ['message-invalid', 10n, {}],
      ['message-invalid', 1, { key: 'k'.repeat(513) }],
      ['message-invalid', 1, { key: 'a\0b' }],
      ['message-invalid', 1, { priority: 'urgent' }],
      ['message-invalid', 1, { priority: 'high', key: 'k' }],
      ['message-invalid', 1, { id: '' }],
      ['message-invalid', 1, { id: 'a b' }],
      ['message-invalid', 1, { id: 'x'.repeat(129) }],
      ['message-invalid', 1, { headers: { 'Bad Name': 'x' } }],
      ['message-invalid', 1, { headers: { x: 1 } }],
      ['message-invalid', 1, { headers: { x: 'y'.repeat(20_000) } }],
      ['message-invalid', 1, { delay: -1 }],
      ['message-invalid', 1, { delay: 1.5 }],
      ['message-invalid', 1, { delay: 1_700_000_000_000 }],
      ['message-invalid', 1, { at: new Date(Number.NaN) }],
      ['message-invalid', 1, { at: new Date(), delay: 1 }],
      ['option-unknown', 1, { kay: 'x' }],
    ]
    for (const [expected, value, options] of cases)
      expect(await code(queue.producer.publish(topic, value, options)), JSON.stringify(options)).toBe(expected)
    expect(await code(queue.producer.publish(topicName(), 1))).toBe('topic-unknown')
    expect(await code(queue.consumer.run(topicName(), () => {}))).toBe('topic-unknown')
    expect(await code(queue.consumer.run(topic, () => {}, { group: 'nobody' }))).toBe('topic-unknown')
    expect(await code(queue.consumer.run(topic, () => {}, { concurency: 1 } as object))).toBe('option-unknown')
    expect(await code(queue.consumer.run(topic, () => {}, { concurrency: 0 }))).toBe('option-invalid')
    expect(await code(queue.declare(topic, { partitions: 3 }))).toBe('topic-differs')
    expect(await code(queue.declare('No', {}))).toBe('topic-invalid')
    expect(await code(queue.declare(topicName(), { groups: [] }))).toBe('topic-invalid')
    expect(() => createQueue({} as never)).toThrow(/needs an engine/)
    expect(() => createQueue({ engine: queue.engine, onFul: 'wait' } as never)).toThrow(/did you mean 'onFull'/)
    expect((await orders.counts()).every(({ depth }) => depth === 0)).toBe(true)
    await queue.close()
    expect(await code(queue.producer.publish(topic, 1))).toBe('queue-closed')
  })
})

describe('under random failures, a queue', () => {
  it('preserves the order of every key, loses nothing, and dead-letters only the messages that always fail', async () => {
    const random = createRandom(seed)
    const again = `HEADRACE_SEED=${seed} npx vitest run src/components/queue/queue.ci.test.ts`
    const topic = topicName()
    const producer = queueOf({ onFull: 'wait' })
    await producer.declare(topic, { partitions: 3, messagesMax: 200 })
    const keys = Array.from({ length: 12 }, (_, index) => `key-${index}`)
    const poisoned = new Set<string>()
    const done = new Map<string, number[]>(keys.map((key) => [key, []]))
    const total = 600
    let handled = 0
    const finished = Promise.withResolvers<void>()
    const handler = async ({ key, value }: Delivery<number>): Promise<void> => {
      if (poisoned.has(`${key}:${value}`)) throw new Error('poisoned')
      if (random.chance(0.1)) throw new Error('now and then')
      if (random.chance(0.3)) await new Promise((resolve) => setImmediate(resolve))
      const seen = done.get(key) as number[]
      seen.push(value)
      handled += 1
      if (handled >= total - poisoned.size) finished.resolve()
    }
    const consumers = [queueOf(), queueOf()]
    const consume = (queue: Queue): ReturnType<Queue['consumer']['run']> =>
      queue.consumer.run(topic, handler as never, { ...fast, retries: 40, concurrency: 6 })
    const next = new Map(keys.map((key) => [key, 0]))
    const published: Promise<unknown>[] = []
    for (let index = 0; index < total; index++) {
      const key = random.pick(keys)
      const value = next.get(key) as number
      next.set(key, value + 1)
      if (random.chance(0.01)) poisoned.add(`${key}:${value}`)
      published.push(producer.producer.publish(topic, value, { key }))
    }
    let running = await Promise.all(consumers.map(consume))
    // Close one consumer in the middle of the run, so that it hands over its partitions.
    await running[0]?.close()
    running = [await consume(consumers[0] as Queue), running[1] as never]
    await Promise.all(published)
    await finished.promise
    const admin = await producer.topic(topic)
    await expect.poll(async () => (await admin.deadLetters({ limit: 1_000 })).length).toBe(poisoned.size)
    const dead = await admin.deadLetters({ limit: 1_000 })
    for (const key of keys) {
      const all = Array.from({ length: next.get(key) as number }, (_, value) => value)
      const deadValues = new Set(dead.filter(({ message }) => message.key === key).map(({ message }) => Number(message.body)))
      expect(new Set([...deadValues].map((value) => `${key}:${value}`)), again).toEqual(
        new Set([...poisoned].filter((each) => each.startsWith(`${key}:`))),
      )
      expect(done.get(key), again).toEqual(all.filter((value) => !deadValues.has(value)))
    }
  })
})
