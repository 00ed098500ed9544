import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Registry } from 'prom-client'
import { afterAll, afterEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { listen } from '../../std/diagnostics.ts'
import type { GroupCounts, PartitionCounts } from '../../components/queue/contract.ts'
import { sqliteQueue } from '../../entries/sqlite.ts'
import { createQueue, type Queue, Unprocessable } from '../../components/queue/index.ts'
import { listenToQueues } from './queue-metrics.ts'
import { seriesMax } from './counters-and-histograms.ts'

const folder = mkdtempSync(join(tmpdir(), 'headrace-queue-metrics-'))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

const closers: (() => void | Promise<void>)[] = []
afterEach(async () => {
  for (const close of closers.splice(0).reverse()) await close()
})

let files = 0
function opened(): Queue {
  const queue = createQueue({ engine: sqliteQueue({ file: join(folder, `${files++}.sqlite`) }), onError: () => {} })
  closers.push(() => queue.close())
  return queue
}

/** Returns the value of a series in one scrape, given its name and labels. Returns undefined if the scrape has no such series. */
type Scrape = (series: string) => number | undefined

/**
 * Subscribes to the queue metrics, and returns a function that scrapes them. The poll timeout is long, because the
 * default of half a second would drop the queue depths on a busy machine.
 */
function listening(pollTimeoutMs = 60_000): () => Promise<Scrape> {
  const registry = new Registry()
  closers.push(...listenToQueues(registry, [0.1, 1, 60], pollTimeoutMs).closers)
  return async () => {
    const lines = (await registry.metrics()).split('\n')
    return (series) => {
      const line = lines.find((each) => each.startsWith(`${series} `))
      return line === undefined ? undefined : Number(line.slice(series.length + 1))
    }
  }
}

const partition = (fields: Partial<PartitionCounts>): PartitionCounts => ({
  partition: 0,
  depth: 0,
  delayed: 0,
  dead: 0,
  oldestPublishedAt: null,
  acknowledged: 0,
  epoch: 0,
  leases: 0,
  ...fields,
})

const addEngine = (engine: string, getCounts: () => Promise<readonly GroupCounts[]>): void => {
  closers.push(listen('headrace:queue-look', ({ add }) => add(engine, getCounts())))
}

describe('queue events are counted', () => {
  test('for published, handled, retried and dead messages of a running queue, by topic and group', async () => {
    const scrape = listening()
    const queue = opened()
    await queue.declare('orders', { partitions: 2, groups: ['mail'] })
    const publish = (body: string, id: string) => queue.producer.publish('orders', body, { key: body, id })
    await Promise.all([publish('good', '1'), publish('shaky', '2'), publish('bad', '3')])
    await publish('good', '1')
    await expect(queue.producer.publish('orders', 'x', { id: 'y'.repeat(200) })).rejects.toMatchObject({ code: 'message-invalid' })
    const published = await scrape()
    expect(published('headrace_queue_published_messages_total{topic="orders"}')).toBe(4)
    expect(published('headrace_queue_duplicate_messages_total{topic="orders"}')).toBe(1)
    expect(published('headrace_queue_refused_messages_total{topic="orders",code="message-invalid"}')).toBe(1)
    expect(published('headrace_queue_publish_duration_seconds_count{topic="orders"}')).toBeGreaterThanOrEqual(2)

    let handled = 0
    const done = new Promise<void>((resolve) => {
      closers.push(
        listen('headrace:queue', ({ event }) => {
          if (event === 'handled' || event === 'dead') handled += 1
          if (handled === 3) resolve()
        }),
      )
    })
    await queue.consumer.run(
      'orders',
      ({ value, attempt }) => {
        if (value === 'bad') throw new Unprocessable('no')
        if (value === 'shaky' && attempt === 1) throw new Error('not yet')
      },
      { group: 'mail', retryBaseMs: 1 },
    )
    await done
    // Poll for the lease count, because the consumer may handle all three messages before it has leased an empty partition.
    await expect.poll(async () => (await scrape())('headrace_queue_leases_total{topic="orders",group="mail",event="leased"}')).toBe(3)
    const consumed = await scrape()
    const of = 'topic="orders",group="mail"'
    expect(consumed(`headrace_queue_handled_messages_total{${of}}`)).toBe(2)
    expect(consumed(`headrace_queue_retried_messages_total{${of},code="handler-failed"}`)).toBe(1)
    expect(consumed(`headrace_queue_dead_messages_total{${of},code="unprocessable"}`)).toBe(1)
    expect(consumed(`headrace_queue_delivery_seconds_count{${of}}`)).toBe(2)
    expect(consumed(`headrace_queue_delivery_seconds_bucket{${of},le="60"}`)).toBe(2)
    expect(consumed(`headrace_queue_leased_partitions{engine="sqlite",${of}}`)).toBe(2)
  })

  test('for a message that a full partition refuses, which does not count as published', async () => {
    const scrape = listening()
    const queue = opened()
    await queue.declare('small', { partitions: 1, messagesMax: 2 })
    const results = await Promise.allSettled([1, 2, 3].map((value) => queue.producer.publish('small', value)))
    expect(results.map(({ status }) => status)).toEqual(['fulfilled', 'fulfilled', 'rejected'])
    const seen = await scrape()
    expect(seen('headrace_queue_published_messages_total{topic="small"}')).toBe(2)
    expect(seen('headrace_queue_refused_messages_total{topic="small",code="queue-full"}')).toBe(1)
  })
})

describe('queue depths are polled at each scrape', () => {
  test('by group and partition for every topic of an open queue, and not for a closed queue', async () => {
    const scrape = listening()
    const queue = opened()
    await queue.declare('orders', { partitions: 2, groups: ['a', 'b'] })
    const hourAgo = Date.now() - 3_600_000
    await queue.engine.open('orders').then((topic) =>
      topic.append(
        [0, 0, 1].map((where, index) => ({
          partition: where,
          key: '',
          id: `m${index}`,
          headers: {},
          body: '1',
          publishedAt: hourAgo,
          availableAt: null,
        })),
      ),
    )
    await queue.producer.publish('orders', 'later', { key: 'k', delay: 600_000 })
    await (await queue.topic('orders')).pause('b')
    const seen = await scrape()
    const at = (metric: string, group: string, where: number): number | undefined =>
      seen(`${metric}{engine="sqlite",topic="orders",group="${group}",partition="${where}"}`)
    expect([at('headrace_queue_depth_messages', 'a', 0), at('headrace_queue_depth_messages', 'b', 1)]).toEqual([2, 1])
    expect((at('headrace_queue_delayed_messages', 'a', 0) ?? 0) + (at('headrace_queue_delayed_messages', 'a', 1) ?? 0)).toBe(1)
    expect(at('headrace_queue_dead_letters', 'a', 0)).toBe(0)
    expect(at('headrace_queue_oldest_age_seconds', 'a', 0)).toBeGreaterThanOrEqual(3_600)
    expect(at('headrace_queue_oldest_age_seconds', 'a', 0)).toBeLessThanOrEqual((Date.now() - hourAgo) / 1_000)
    expect(seen('headrace_queue_paused{engine="sqlite",topic="orders",group="b"}')).toBe(1)
    expect(seen('headrace_queue_paused{engine="sqlite",topic="orders",group="a"}')).toBe(0)

    await (await queue.topic('orders')).purge('a')
    expect((await scrape())('headrace_queue_depth_messages{engine="sqlite",topic="orders",group="a",partition="0"}')).toBe(0)
    await queue.close()
    expect((await scrape())('headrace_queue_depth_messages{engine="sqlite",topic="orders",group="a",partition="0"}')).toBeUndefined()
  })

  test('with a timeout: an engine that fails or does not respond is omitted and counted, the others are reported', async () => {
    const scrape = listening(500)
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] })
    onTestFinished(() => void vi.useRealTimers())
    const scrapeUntilTimeout = async (): Promise<Scrape> => (await Promise.all([scrape(), vi.runAllTimersAsync()]))[0]
    addEngine('quick', async () => [{ topic: 'orders', group: 'default', paused: false, partitions: [partition({ depth: 4 })] }])
    addEngine('away', () => new Promise(() => {}))
    addEngine('broken', () => Promise.reject(new Error('gone')))
    const start = performance.now()
    const seen = await scrapeUntilTimeout()
    expect(performance.now() - start).toBeLessThan(1_000)
    expect(seen('headrace_queue_depth_messages{engine="quick",topic="orders",group="default",partition="0"}')).toBe(4)
    const again = await scrapeUntilTimeout()
    expect(again('headrace_queue_look_failures_total{engine="away"}')).toBeGreaterThanOrEqual(1)
    expect(again('headrace_queue_look_failures_total{engine="broken"}')).toBeGreaterThanOrEqual(1)
    expect(again('headrace_queue_look_failures_total{engine="quick"}')).toBeUndefined()
  })

  test('once for all gauges of a scrape', async () => {
    const scrape = listening()
    let polls = 0
    addEngine('counting', async () => {
      polls += 1
      return []
    })
    await scrape()
    expect(polls).toBe(1)
    await scrape()
    expect(polls).toBe(2)
  })

  test("with a limit on the number of series, above which a group's partitions are aggregated", async () => {
    const scrape = listening()
    const many = Array.from({ length: seriesMax + 1 }, (_, index) =>
      partition({ partition: index, depth: 2, dead: 1, oldestPublishedAt: Date.now() - index * 1_000 }),
    )
    addEngine('big', async () => [{ topic: 't', group: 'g', paused: false, partitions: many }])
    const seen = await scrape()
    const all = 'engine="big",topic="t",group="g",partition="all"'
    expect(seen(`headrace_queue_depth_messages{${all}}`)).toBe(2 * (seriesMax + 1))
    expect(seen(`headrace_queue_dead_letters{${all}}`)).toBe(seriesMax + 1)
    expect(seen(`headrace_queue_oldest_age_seconds{${all}}`)).toBeGreaterThanOrEqual(seriesMax)
    expect(seen('headrace_queue_depth_messages{engine="big",topic="t",group="g",partition="0"}')).toBeUndefined()
  })

  test('without an age if messages are waiting but the engine cannot report their age', async () => {
    const scrape = listening()
    addEngine('blind', async () => [
      { topic: 't', group: 'g', paused: false, partitions: [partition({ depth: 3 }), partition({ partition: 1 })] },
    ])
    const seen = await scrape()
    expect(seen('headrace_queue_oldest_age_seconds{engine="blind",topic="t",group="g",partition="0"}')).toBeUndefined()
    expect(seen('headrace_queue_oldest_age_seconds{engine="blind",topic="t",group="g",partition="1"}')).toBe(0)
  })
})
