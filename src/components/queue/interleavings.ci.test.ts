/**
 * Tests race conditions in a queue, such as a call during `close()`, a handler that outlives its timeout, or a handler
 * that loses its lease.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, afterEach, describe, expect, it, vi } from 'vitest'
import { sqliteTransactions } from '../../databases/sqlite/transactions.ts'
import { FencedError } from '../lock/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { type QueueEngine, type QueueLease, type QueueTopic, sharedPartition } from './contract.ts'
import { PartitionHandover } from './consumer/partition-handover.ts'
import { createInbox, createQueue, type Delivery, inboxSchema, type Queue, type QueueOptions, Unprocessable } from './index.ts'
import { partitionOf } from './partition.ts'
import { sqliteQueue } from './sqlite/engine.ts'

const directory = mkdtempSync(join(tmpdir(), 'headrace-test-interleavings-'))
const file = join(directory, 'queue.sqlite')
const open: Queue[] = []
let names = 0
const fast = { retryBaseMs: 1, retryMaxMs: 4, leaseTtlMs: 60_000, shareEveryMs: 10 } as const
const soon = { interval: 2, timeout: 20_000 }
const never = new Promise<never>(() => {})

afterEach(async () => {
  vi.restoreAllMocks()
  await Promise.all(open.splice(0).map((queue) => queue.close()))
})
afterAll(() => rmSync(directory, { recursive: true }))

function queueOf(options: Partial<QueueOptions> = {}): Queue {
  const queue = createQueue({ ...options, engine: options.engine ?? sqliteQueue({ file }) })
  open.push(queue)
  return queue
}

/**
 * Creates a queue with a new topic, which has one partition by default. `change` can patch the topic's methods to
 * intercept the queue's calls.
 */
async function staged(change: (topic: QueueTopic) => void = () => {}, options: Partial<QueueOptions> & { partitions?: number } = {}) {
  const { partitions = 1, ...others } = options
  const engine: QueueEngine = sqliteQueue({ file })
  const declare = engine.declare.bind(engine)
  engine.declare = async (request) => {
    const topic = await declare(request)
    change(topic)
    return topic
  }
  const queue = queueOf({ engine, ...others })
  const name = `topic-${names++}`
  const admin = await queue.declare(name, { partitions })
  const depth = async (): Promise<number> => (await (await queueOf().topic(name)).counts()).reduce((sum, each) => sum + each.depth, 0)
  return { queue, name, admin, depth }
}

const eachLease = (change: (lease: QueueLease) => void) => (topic: QueueTopic) => {
  const lease = topic.lease.bind(topic)
  topic.lease = async (request) => {
    const own = await lease(request)
    if (own !== null) change(own)
    return own
  }
}

/**
 * Starts tracking new timers with a delay of at least `msMin`. Returns a function that counts how many of these timers
 * have neither fired nor been cleared.
 */
function longTimers(msMin: number): () => number {
  const set = vi.spyOn(globalThis, 'setTimeout')
  return () =>
    set.mock.results.filter(({ value }, index) => Number(set.mock.calls[index]?.[1]) >= msMin && Reflect.get(value, '_destroyed') === false)
      .length
}

describe('a publisher', () => {
  it('sends the value and headers as they were when publish() was called', async () => {
    const { name, admin } = await staged()
    const other = queueOf()
    const [value, headers] = [{ n: 0 }, { turn: '0' }]
    const all = [1, 2].map((n) => {
      value.n = n
      headers.turn = String(n)
      return other.producer.publish(name, value, { key: 'k', headers })
    })
    await Promise.all(all)
    expect(await admin.peek({ partition: 0 })).toMatchObject([
      { body: '{"n":1}', headers: { turn: '1' } },
      { body: '{"n":2}', headers: { turn: '2' } },
    ])
  })

  it('rejects and publishes nothing if its signal aborts while the topic is being opened', async () => {
    const { name, depth } = await staged()
    const engine = sqliteQueue({ file })
    const [opening, gate] = [engine.open(name), Promise.withResolvers<void>()]
    engine.open = () => gate.promise.then(() => opening)
    const queue = queueOf({ engine })
    const caller = new AbortController()
    const published = queue.producer.publish(name, 1, { signal: caller.signal }).catch((error: unknown) => error)
    caller.abort('left')
    const end = await withTimeout(published, 10_000)
    gate.resolve()
    await queue.close()
    expect([end, await depth()]).toEqual(['left', 0])
  })
})

describe('a handler whose attempt has timed out', () => {
  it('sees an aborted signal, even if it first reads the signal after the timeout', async () => {
    const { queue, name } = await staged()
    const attempts: Delivery[] = []
    await queue.consumer.run(name, (delivery) => (attempts.push(delivery) === 1 ? never : null), { ...fast, handlerTimeoutMs: 5 })
    await queue.producer.publish(name, 1)
    await expect.poll(() => attempts.length, soon).toBe(2)
    expect(attempts[0]?.signal.reason).toMatchObject({ code: 'handler-timeout' })
  })

  it('cannot overwrite the result with a late progress report', async () => {
    const { queue, name, admin } = await staged()
    const attempts: Delivery[] = []
    await queue.consumer.run(name, (delivery) => (attempts.push(delivery) === 1 ? never : 'result'), { ...fast, handlerTimeoutMs: 5 })
    const { id } = await queue.producer.publish(name, 1, { track: true })
    await admin.status(id, { waitMs: 20_000 })
    for (const { progress } of attempts) progress('late')
    // This write is queued behind any write that the late progress calls made, so awaiting it flushes those writes.
    await admin.resume()
    expect(await admin.status(id)).toMatchObject({ state: 'done', result: 'result' })
  })
})

describe('a handler that keeps running after the lease of its partition is lost', () => {
  it('blocks only its own key', async () => {
    // The lease must be short, because the partition waits for the old handler for one lease duration. On a busy machine, the
    // consumer may therefore lose additional leases.
    const leases: QueueLease[] = []
    const { queue, name } = await staged(eachLease((lease) => leases.push(lease)))
    const gate = Promise.withResolvers<void>()
    const begun: unknown[] = []
    let firstSignal: AbortSignal | undefined
    const handler = ({ value, signal }: Delivery): unknown => {
      firstSignal ??= signal
      return begun.push(value) === 1 ? gate.promise : null
    }
    await queue.consumer.run(name, handler, { ...fast, leaseTtlMs: 150, drainTimeoutMs: 0, retries: 100 })
    await queue.producer.publish(name, 'long', { key: 'a' })
    await expect.poll(() => begun, soon).toEqual(['long'])
    for (const lease of leases) if (lease.partition === 0) lease.extend = async () => false
    await expect.poll(() => firstSignal?.reason, soon).toMatchObject({ code: 'lease-lost' })
    await queue.producer.publish(name, 'other', { key: 'b' })
    await expect.poll(() => [...new Set(begun.slice(1))], soon).toEqual(['other'])
    gate.resolve()
    await expect.poll(() => begun.slice(1), soon).toContain('long')
  })

  it('does not keep the leases of a closed consumer alive', async () => {
    const { queue, name, admin } = await staged()
    let begun = 0
    const consumption = await queue.consumer.run(name, () => ++begun && never, { ...fast, leaseTtlMs: 150, drainTimeoutMs: 0 })
    await Promise.all([queue.producer.publish(name, 1, { key: 'k' }), queue.producer.publish(name, 2)])
    await expect.poll(() => begun, soon).toBeGreaterThanOrEqual(2)
    await consumption.close()
    await expect.poll(async () => (await admin.counts()).filter(({ leases }) => leases > 0), soon).toEqual([])
  })
})

describe('close()', () => {
  it('leaves no timer behind for a handler that hangs, or for a handler that fails during the close', async () => {
    const { queue, name } = await staged()
    const left = longTimers(25_000)
    const gate = Promise.withResolvers<void>()
    let begun = 0
    const handler = (): Promise<void> => (++begun === 1 ? never : gate.promise)
    await queue.consumer.run(name, handler, { ...fast, retryBaseMs: 60_000, retryMaxMs: 60_000, drainTimeoutMs: 30 })
    await Promise.all(['a', 'b'].map((key) => queue.producer.publish(name, 1, { key })))
    await expect.poll(() => begun, soon).toBe(2)
    const closed = queue.close()
    await pause(5)
    gate.reject(new Error('failed'))
    await closed
    expect(left()).toBe(0)
  })

  it('lets the other handlers finish when one handler can no longer publish', async () => {
    const { queue, name, depth } = await staged()
    const gate = Promise.withResolvers<void>()
    let begun = 0
    const handler = async ({ key }: Delivery): Promise<void> => {
      begun += 1
      await gate.promise
      await (key === 'publishes' ? queue.producer.publish(name, 'next') : pause(5))
    }
    await queue.consumer.run(name, handler, fast)
    await Promise.all(['publishes', 'finishes'].map((key) => queue.producer.publish(name, 1, { key })))
    await expect.poll(() => begun, soon).toBe(2)
    const closed = queue.close()
    gate.resolve()
    await closed
    expect(await depth()).toBe(1)
  })

  it('rejects a consumer and a schedule that are still starting', async () => {
    const gate = Promise.withResolvers<void>()
    const { queue, name } = await staged((topic) => {
      topic.groups = () => gate.promise.then(() => ['default'])
    })
    const starts = [queue.consumer.run(name, () => {}), queue.schedule(name, { topic: name, cron: '0 0 1 1 *', message: 1 })]
    const ends = Promise.allSettled(starts)
    const closed = queue.close()
    gate.resolve()
    await closed
    expect(await ends).toMatchObject([{ reason: { code: 'queue-closed' } }, { reason: { code: 'queue-closed' } }])
  })

  it('releases a lease that is granted late, after the request for another lease has failed', async () => {
    const [failed, gate] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const slowly = (topic: QueueTopic): void => {
      const lease = topic.lease.bind(topic)
      topic.lease = async (request) => {
        if (request.partition === sharedPartition) return lease(request)
        if (request.partition === 1) return lease(request).then((own) => gate.promise.then(() => own))
        failed.resolve()
        throw new HeadraceError('engine-timeout')
      }
    }
    const { queue, name, admin } = await staged(slowly, { partitions: 2, onError: () => {} })
    const consumption = await queue.consumer.run(name, () => {}, { ...fast, retryBaseMs: 60_000, retryMaxMs: 60_000 })
    await failed.promise
    const closed = consumption.close()
    const early = await withTimeout(closed, 30)
    gate.resolve()
    await closed
    expect(early).toBe(timedOut)
    expect((await admin.counts()).filter(({ leases }) => leases > 0)).toEqual([])
  })

  it('does not wait for the retry delay after a failed acknowledgement', async () => {
    let calls = 0
    const { queue, name, depth } = await staged(
      eachLease((lease) => {
        const acknowledge = lease.acknowledge.bind(lease)
        lease.acknowledge = (done) => (++calls === 1 ? Promise.reject(new HeadraceError('engine-timeout')) : acknowledge(done))
      }),
    )
    await queue.consumer.run(name, () => {}, { ...fast, retryBaseMs: 60_000, retryMaxMs: 60_000 })
    await queue.producer.publish(name, 1)
    await expect.poll(() => calls, soon).toBe(1)
    await queue.close()
    expect(await depth()).toBe(0)
  })
})

describe('a consumer', () => {
  it('preserves the stored result when the inbox skips a redelivered message that was never acknowledged', async () => {
    let isUnavailable = true
    const { queue, name, admin, depth } = await staged(
      eachLease((lease) => {
        if (isUnavailable) lease.acknowledge = () => Promise.reject(new HeadraceError('engine-timeout'))
      }),
    )
    const shop = sqliteTransactions({ file: join(directory, 'shop.sqlite'), schema: inboxSchema.sqlite })
    const handler = createInbox({ engine: 'sqlite', transact: shop.transact }).once(() => 'result')
    const first = await queue.consumer.run(name, handler, fast)
    const { id } = await queue.producer.publish(name, 1, { track: true })
    await admin.status(id, { waitMs: 20_000 })
    await first.close()
    isUnavailable = false
    await queue.consumer.run(name, handler, fast)
    await expect.poll(depth, { ...soon, interval: 20 }).toBe(0)
    shop.close()
    expect(await admin.status(id)).toMatchObject({ state: 'done', result: 'result' })
  })

  it('starts no handler if it is closed while a crashed attempt is being recorded', async () => {
    const [recording, gate] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const { queue, name } = await staged(
      eachLease((lease) => {
        const take = lease.take.bind(lease)
        lease.take = async (request) => (await take(request)).map((message) => ({ ...message, interrupted: true }))
        lease.record = async (records) => {
          if (records.length === 0) return true
          recording.resolve()
          return gate.promise.then(() => true)
        }
      }),
    )
    let calls = 0
    const consumption = await queue.consumer.run(name, () => ++calls, fast)
    await queue.producer.publish(name, 1)
    await recording.promise
    const closed = consumption.close()
    gate.resolve()
    await closed
    expect(calls).toBe(0)
  })

  it('reports a permanent error only once while it keeps retrying', async () => {
    let calls = 0
    const errorCodes: string[] = []
    const refusing = eachLease((lease) => {
      if (lease.partition === 0) lease.take = () => Promise.reject(new HeadraceError('engine-refused', `No right, call ${++calls}.`))
    })
    const { queue, name } = await staged(refusing, { onError: ({ code }) => errorCodes.push(code) })
    await queue.consumer.run(name, () => {}, fast)
    await expect.poll(() => calls, soon).toBeGreaterThan(2)
    expect(errorCodes).toEqual(['engine-refused'])
  })

  it.for(['lease', 'take'])('does not apply the long message retry delay when a %s call to the engine fails', async (call) => {
    let calls = 0
    const failOnce = (owner: object): void => {
      const real = (Reflect.get(owner, call) as (request: unknown) => unknown).bind(owner)
      const unavailable = new HeadraceError('engine-unavailable', 'Away.')
      Reflect.set(owner, call, (request: unknown) => (++calls === 1 ? Promise.reject(unavailable) : real(request)))
    }
    const change = call === 'lease' ? failOnce : eachLease((lease) => lease.partition === 0 && failOnce(lease))
    const { queue, name } = await staged(change, { onError: () => {} })
    const slow = { retryBaseMs: 3_600_000, retryMaxMs: 3_600_000, leaseTtlMs: 3_600_000 }
    await queue.consumer.run(name, () => {}, { ...fast, ...slow })
    await expect.poll(() => calls, soon).toBeGreaterThan(1)
  })

  it('enforces its rate limit before the engine has reported the number of consumers', async () => {
    const gate = Promise.withResolvers<number>()
    const { queue, name } = await staged((topic) => {
      topic.consumers = () => gate.promise
    })
    await Promise.all([1, 2, 3, 4, 5, 6, 7, 8].map((value) => queue.producer.publish(name, value)))
    let calls = 0
    await queue.consumer.run(name, () => ++calls, { ...fast, callsPerSecondMax: 1 })
    await expect.poll(() => calls, soon).toBeGreaterThan(0)
    gate.resolve(1)
    expect(calls).toBeLessThan(8)
  })
})

/** Makes the monotonic clock run `factor` times as fast. */
function hurry(factor: number): void {
  const now = performance.now.bind(performance)
  const start = now()
  vi.spyOn(performance, 'now').mockImplementation(() => start + (now() - start) * factor)
}

describe('slow handlers', () => {
  const longLease = { ...fast, leaseTtlMs: 3_600_000, drainTimeoutMs: 0 }

  it('yield to the event loop between calls, even if they are synchronous', async () => {
    const { queue, name } = await staged()
    await Promise.all([1, 2, 3].map((value) => queue.producer.publish(name, value)))
    const order: string[] = []
    const handler = (): void => {
      order.push('call')
      setImmediate(() => order.push('turn'))
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30)
    }
    await queue.consumer.run(name, handler, fast)
    await expect.poll(() => order.length, soon).toBe(6)
    expect(order.indexOf('turn')).toBeLessThan(3)
  })

  it('do not block other keys when the messages of their key fill the prefetch buffer', async () => {
    hurry(20)
    const { queue, name } = await staged()
    await Promise.all(Array.from({ length: 40 }, (_, n) => queue.producer.publish(name, n, { key: 'slow' })))
    await queue.producer.publish(name, 0, { key: 'other' })
    const consumption = await queue.consumer.run(name, ({ key }) => (key === 'slow' ? never : null), longLease)
    await expect.poll(() => consumption.stats().handled, soon).toBe(1)
  })

  it('do not prevent a partition handover forever, even if new handlers start each time it is postponed', async () => {
    let [now, isGone] = [0, false]
    let call = { ...Promise.withResolvers<void>(), endsAt: 3_000 }
    const stop = (): void => {
      isGone = true
    }
    const runningCalls = () => (now < call.endsAt ? [call.promise] : [])
    const handover = new PartitionHandover({ runningCalls, hasReady: () => true, isBusy: () => false, resume: () => {}, stop })
    for (; now < 20_000 && !isGone; now += 500) {
      if (now >= call.endsAt && !handover.isDraining) {
        call.resolve()
        call = { ...Promise.withResolvers<void>(), endsAt: now + 3_000 }
        await new Promise(setImmediate)
      }
      handover.review(true, now)
    }
    expect(isGone).toBe(true)
  })

  it('block other keys no longer during a later handover than during the first handover', async () => {
    let [consumers, polls, skippedMs] = [1, 0, 0]
    const start = performance.now()
    vi.spyOn(performance, 'now').mockImplementation(() => start + skippedMs)
    const counting = (topic: QueueTopic): void => {
      topic.consumers = async () => ++polls && consumers
    }
    const { queue, name } = await staged(counting, { partitions: 2 })
    const waitForPolls = async (count: number): Promise<void> => {
      ;[consumers, polls] = [count, 0]
      await expect.poll(() => polls, soon).toBeGreaterThan(1)
    }
    const keys = (partition: number): string[] => [...'abcdefghijklmnop'].filter((key) => partitionOf(key, 2) === partition)
    const publish = (n: number) => Promise.all([0, 1].map((each) => queue.producer.publish(name, n, { key: keys(each)[n] ?? '' })))
    let [gate, begun] = [Promise.withResolvers<void>(), 0]
    const consumption = await queue.consumer.run(name, ({ value }) => value === 0 && ++begun && gate.promise, longLease)
    // There are two partitions, so by the third round the same partition has had its handover postponed before.
    for (const visit of [1, 2, 3]) {
      await publish(0)
      await expect.poll(() => begun, soon).toBe(2 * visit)
      await waitForPolls(2)
      await publish(1)
      skippedMs += 1_500
      await expect.poll(() => consumption.stats().handled, soon).toBe(4 * visit - 2)
      await waitForPolls(1)
      gate.resolve()
      gate = Promise.withResolvers<void>()
      await expect.poll(() => consumption.stats().handled, soon).toBe(4 * visit)
    }
  })

  it('do not block the other keys of a partition in handover while the shared partition cannot be leased', async () => {
    let [consumers, polls, isRefused] = [1, 0, false]
    const shared = new AbortController()
    const change = (topic: QueueTopic): void => {
      topic.consumers = async () => ++polls && consumers
      eachLease((lease) => lease.partition === sharedPartition && Object.defineProperty(lease, 'lost', { value: shared.signal }))(topic)
      const lease = topic.lease.bind(topic)
      topic.lease = (request) => (isRefused ? Promise.reject(new HeadraceError('engine-unavailable', 'An alarm.')) : lease(request))
    }
    const { queue, name } = await staged(change, { partitions: 2, onError: () => {} })
    const keys = (partition: number): string[] => [...'abcdefghijklmnop'].filter((key) => partitionOf(key, 2) === partition)
    const publish = (n: number) => Promise.all([0, 1].map((each) => queue.producer.publish(name, n, { key: keys(each)[n] ?? '' })))
    let begun = 0
    const consumption = await queue.consumer.run(name, ({ value }) => value === 0 && ++begun && never, longLease)
    await publish(0)
    await expect.poll(() => begun, soon).toBe(2)
    ;[consumers, polls] = [2, 0]
    await expect.poll(() => polls, soon).toBeGreaterThan(1)
    isRefused = true
    shared.abort()
    await publish(1)
    await expect.poll(() => consumption.stats().handled, soon).toBe(2)
  })

  it.for(['answers', 'fails'])(
    'do not block the other keys of a partition in handover while the query for the consumer count %s',
    async (how) => {
      if (how === 'answers') hurry(20)
      let [consumers, polls] = [1, 0]
      const { queue, name } = await staged(
        (topic) => {
          topic.consumers = async () => {
            polls += 1
            if (how === 'fails' && consumers > 1 && polls > 1) throw new HeadraceError('engine-unavailable', 'An alarm.')
            return consumers
          }
        },
        { partitions: 2, onError: () => {} },
      )
      const keys = (partition: number): string[] => [...'abcdefghijklmnop'].filter((key) => partitionOf(key, 2) === partition)
      const gate = Promise.withResolvers<void>()
      let begun = 0
      const consumption = await queue.consumer.run(name, ({ value }) => value === 0 && ++begun && gate.promise, longLease)
      const publish = (n: number) => Promise.all([0, 1].map((each) => queue.producer.publish(name, n, { key: keys(each)[n] ?? '' })))
      await publish(0)
      await expect.poll(() => begun, soon).toBe(2)
      ;[consumers, polls] = [2, 0]
      await expect.poll(() => polls, soon).toBeGreaterThan(1)
      await publish(1)
      await expect.poll(() => consumption.stats().handled, soon).toBe(2)
      gate.resolve()
      await expect.poll(() => consumption.stats().partitions, soon).toHaveLength(how === 'fails' ? 3 : 2)
    },
  )

  it.for(['busy', 'paused'])('leave keyless messages to other consumers when their consumer is %s', async (why) => {
    hurry(20)
    const { queue, name } = await staged()
    const gate = Promise.withResolvers<void>()
    let begun = 0
    const first = await queue.consumer.run(name, () => ++begun && gate.promise, { ...longLease, concurrency: 1 })
    await queue.producer.publish(name, 'long', { key: 'a' })
    await expect.poll(() => begun, soon).toBe(1)
    await queue.producer.publish(name, 'waits')
    await expect.poll(() => first.stats().partitions.at(-1)?.held, soon).toBe(1)
    if (why === 'paused') {
      first.pause()
      gate.resolve()
    }
    const second = await queue.consumer.run(name, () => {}, longLease)
    await expect.poll(() => second.stats().handled, soon).toBe(1)
    await second.close()
    gate.resolve()
    first.resume()
    await queue.producer.publish(name, 'later')
    await expect.poll(() => begun, soon).toBe(2)
  })

  it('do not starve a keyless message that was put back and that no other consumer took', async () => {
    hurry(20)
    const { queue, name } = await staged((topic) => {
      topic.consumers = async () => 2
    })
    const gates: (() => void)[] = []
    const keys: string[] = []
    const handler = ({ key }: Delivery) => new Promise<void>((resolve) => keys.push(key) && gates.push(resolve))
    const consumption = await queue.consumer.run(name, handler, { ...longLease, concurrency: 1 })
    await Promise.all([1, 2, 3, 4].map((n) => queue.producer.publish(name, n, { key: `k${n}` })))
    await expect.poll(() => keys, soon).toHaveLength(1)
    await queue.producer.publish(name, 0)
    await pause(100)
    await expect.poll(() => consumption.stats().partitions.at(-1)?.held, soon).toBe(0)
    for (const count of [2, 3]) {
      gates.shift()?.()
      await expect.poll(() => keys, soon).toHaveLength(count)
    }
    expect(keys).toContain('')
  })
})

describe('a message whose consumer crashed', () => {
  it('does not become a dead letter before it has been retried as a suspect', async () => {
    const { queue, name, admin, depth } = await staged(
      eachLease((lease) => {
        const take = lease.take.bind(lease)
        lease.take = async (request) =>
          (await take(request)).map((message) => ({ ...message, interrupted: true, attempts: 2, crashes: Number(message.body) }))
      }),
    )
    await Promise.all([0, 1, 2].map((crashes) => queue.producer.publish(name, crashes)))
    await queue.consumer.run(name, () => {}, { ...fast, retries: 2 })
    await expect.poll(depth, { ...soon, interval: 20 }).toBe(0)
    expect(await admin.deadLetters()).toMatchObject([{ message: { body: '2' }, reason: { code: 'handler-died' } }])
  })

  it('is acknowledged as a suspect before the next suspect can crash the process', async () => {
    const steps: string[] = []
    const { queue, name } = await staged(
      eachLease((lease) => {
        const [take, acknowledge] = [lease.take.bind(lease), lease.acknowledge.bind(lease)]
        lease.take = async (request) => (await take(request)).map((message) => ({ ...message, interrupted: true, crashes: 1 }))
        lease.acknowledge = async (done) => {
          await pause(50)
          await acknowledge(done)
          steps.push('acknowledged')
        }
      }),
    )
    await Promise.all([0, 1].map((value) => queue.producer.publish(name, value)))
    await queue.consumer.run(name, () => void steps.push('handled'), { ...fast, concurrency: 2 })
    await expect.poll(() => steps, soon).toHaveLength(4)
    expect(steps).toEqual(['handled', 'acknowledged', 'handled', 'acknowledged'])
  })

  it('is not recorded as a suspect by a consumer that puts back its unstarted messages', async () => {
    hurry(20)
    const back: string[] = []
    const { queue, name } = await staged((topic) => {
      topic.consumers = async () => 2
      eachLease((lease) => {
        const [take, putBack] = [lease.take.bind(lease), lease.putBack.bind(lease)]
        lease.take = async (request) =>
          (await take(request)).map((message) => (message.body === '1' ? { ...message, interrupted: true, crashes: 1 } : message))
        lease.putBack = (message, ...rest) => putBack(message, ...rest).then(() => void back.push(message.body))
      })(topic)
    })
    const gate = Promise.withResolvers<void>()
    await Promise.all([0, 1, 2].map((value) => queue.producer.publish(name, value)))
    const consumption = await queue.consumer.run(name, () => gate.promise, { ...fast, concurrency: 1, prefetch: 4 })
    await expect.poll(() => back, soon).toContain('2')
    gate.resolve()
    await expect.poll(() => consumption.stats().handled, soon).toBe(3)
    expect(back).not.toContain('1')
  })
})

describe('the status of a message', () => {
  it('is open after a redrive, and dead again after the next failure', async () => {
    const { queue, name, admin } = await staged()
    const list = vi.spyOn(Object.getPrototypeOf(await queue.engine.open(name)) as QueueTopic, 'deadLetters')
    const consumption = await queue.consumer.run(name, () => Promise.reject(new Unprocessable('no')), fast)
    const ids = await Promise.all([1, 2].map(async (n) => (await queue.producer.publish(name, n, { track: true })).id))
    const states = (waitMs: number) => Promise.all(ids.map(async (id) => (await admin.status(id, { waitMs })).state))
    await expect.poll(() => admin.deadLetters(), soon).toHaveLength(2)
    consumption.pause()
    list.mockClear()
    await admin.redrive({ limit: 1 })
    // A redrive must not load the dead letters, because their bodies could exhaust the memory.
    expect(list).not.toHaveBeenCalled()
    expect(await states(0)).toEqual(['open', 'dead'])
    consumption.resume()
    expect(await states(20_000)).toEqual(['dead', 'dead'])
  })

  it('is open after a redrive of two dead letters with the same id', async () => {
    const { queue, name, admin } = await staged()
    const consumption = await queue.consumer.run(name, () => Promise.reject(new Unprocessable('no')), fast)
    for (const deadCount of [1, 2]) {
      await pause(2)
      await queue.producer.publish(name, deadCount, { id: 'a', track: true })
      await expect.poll(() => admin.deadLetters(), soon).toHaveLength(deadCount)
    }
    await consumption.close()
    await admin.redrive()
    expect(await admin.status('a')).toMatchObject({ state: 'open' })
  })

  it.for([{}, { key: 'a' }])('is not written by a consumer that was paused for longer than its lease: %o', async (options) => {
    let isGone = false
    const { queue, name, admin } = await staged(
      eachLease((lease) => {
        const extend = lease.extend.bind(lease)
        lease.extend = async () => !isGone && extend()
      }),
    )
    const handler = ({ progress }: Delivery): unknown => {
      if (isGone) return never
      isGone = true
      const now = performance.now.bind(performance)
      vi.spyOn(performance, 'now').mockImplementation(() => now() + 2 * fast.leaseTtlMs)
      progress('late')
      return 'late'
    }
    const consumption = await queue.consumer.run(name, handler, { ...fast, drainTimeoutMs: 0 })
    const { id } = await queue.producer.publish(name, 1, { ...options, track: true })
    await expect.poll(() => isGone, soon).toBe(true)
    await consumption.close()
    await admin.resume()
    expect(await admin.status(id)).toMatchObject({ state: 'open', progress: null })
  })

  it.for(['done', 'dead'])('becomes %s only when the message id can be reused', async (state) => {
    const [isCalled, gate] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const held =
      <A extends unknown[]>(call: (...args: A) => Promise<void>) =>
      async (...args: A) => {
        isCalled.resolve()
        await gate.promise
        await call(...args)
      }
    const { queue, name, admin } = await staged(
      eachLease((lease) => Object.assign(lease, { acknowledge: held(lease.acknowledge.bind(lease)), bury: held(lease.bury.bind(lease)) })),
    )
    await queue.consumer.run(name, () => state === 'done' || Promise.reject(new Unprocessable('no')), fast)
    await queue.declare(name, { partitions: (await queue.engine.open(name)).partitions, reusesIds: true })
    await queue.producer.publish(name, 1, { id: 'a' })
    await isCalled.promise
    const early = await admin.status('a', { waitMs: 20 })
    gate.resolve()
    expect([early.state, (await admin.status('a', { waitMs: 20_000 })).state]).toEqual(['open', state])
    expect(await queue.producer.publish(name, 2, { id: 'a' })).toMatchObject({ duplicate: false })
  })

  it('is unknown when it has expired', async () => {
    const { queue, name, admin } = await staged()
    await queue.consumer.run(name, () => 'sent', { ...fast, statusRetentionMs: 1_000 })
    const sent = async (id?: string) => admin.status((await queue.producer.publish(name, 1, { id, track: true })).id, { waitMs: 20_000 })
    await sent('old')
    await expect.poll(() => sent().then(() => admin.status('old')), soon).toMatchObject({ state: 'unknown' })
  })

  it('fails with the error of the onProgress callback if that callback rejects', async () => {
    const { queue, name, admin } = await staged()
    await queue.consumer.run(name, ({ progress }) => Promise.resolve(progress(1)).then(() => never), { ...fast, drainTimeoutMs: 0 })
    const { id } = await queue.producer.publish(name, 1, { track: true })
    await expect(admin.status(id, { waitMs: 20_000, onProgress: () => Promise.reject(new Error('mine')) })).rejects.toThrow('mine')
  })
})

describe('a redrive', () => {
  it('covers all listed dead letters, even if there are more than the default limit', async () => {
    const { admin } = await staged((topic) => {
      topic.redrive = async ({ limit }) => limit
    })
    expect(await admin.redrive()).toBe(1_000)
    expect(await admin.redrive({ letters: Array.from({ length: 1_200 }, (_, n) => String(n)) })).toBe(1_200)
  })
})

describe('an inbox', () => {
  it('has its fencing error reported to onError when it rejects the epoch of a consumer', async () => {
    const errorCodes: string[] = []
    const { queue, name } = await staged(undefined, { onError: ({ code }) => errorCodes.push(code) })
    await queue.consumer.run(name, ({ epoch }) => Promise.reject(new FencedError(name, epoch, epoch + 1)), fast)
    await queue.producer.publish(name, 1, { key: 'a' })
    await expect.poll(() => errorCodes, soon).toContain('fenced')
  })

  it('prunes old entries even if each process handles only a few messages', async () => {
    const shop = sqliteTransactions({ file: join(directory, 'brief.sqlite'), schema: inboxSchema.sqlite })
    vi.spyOn(Math, 'random').mockReturnValueOnce(0.99999)
    const inbox = createInbox({ engine: 'sqlite', transact: shop.transact })
    const prune = vi.spyOn(inbox, 'prune')
    await inbox.once(() => {})({ topic: 't', group: 'g', partition: sharedPartition, id: 'a' } as Delivery)
    await prune.mock.results[0]?.value
    shop.close()
    expect(prune).toHaveBeenCalledOnce()
  })
})

describe('a schedule', () => {
  it('keeps publishing after a clock that was ahead has been corrected', async () => {
    const now = Date.now.bind(Date)
    const due: number[] = []
    let aheadMs = 0
    vi.spyOn(Date, 'now').mockImplementation(() => now() + aheadMs)
    const { queue, name } = await staged((topic) => {
      topic.appendDue = async (_name, at) => {
        if (due.push(at) === 1) aheadMs = 86_400_000
        else if (due.length === 2) setImmediate(() => (aheadMs = 0))
      }
    })
    await queue.schedule(name, { topic: name, cron: '* * * * * *', message: 1 })
    await expect.poll(() => due.length, soon).toBeGreaterThan(2)
  })

  it('uses the definition of the later call, even if the earlier call finishes last', async () => {
    const gate = Promise.withResolvers<void>()
    const due: string[] = []
    const { queue, name } = await staged((topic) => {
      topic.appendDue = async (_name, _at, { body }) => (due.push(body) === 1 ? gate.promise : undefined)
    })
    const define = (message: number): Promise<void> => queue.schedule(name, { topic: name, cron: '* * * * * *', message })
    const first = define(1)
    await expect.poll(() => due, soon).toEqual(['1'])
    await define(2)
    gate.resolve()
    await first
    const before = due.length
    await expect.poll(() => due.length, soon).toBeGreaterThan(before)
    expect(due.at(-1)).toBe('2')
  })

  it('publishes at the wall-clock time, even if the machine was suspended', async () => {
    const { queue, name, depth } = await staged()
    await queue.schedule(name, { topic: name, cron: '0 0 1 1 *', message: 1 })
    const now = Date.now.bind(Date)
    vi.spyOn(Date, 'now').mockImplementation(() => now() + 367 * 86_400_000)
    await expect.poll(depth, { ...soon, interval: 250 }).toBe(1)
  })
})
