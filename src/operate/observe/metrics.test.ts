import { PerformanceObserver } from 'node:perf_hooks'
import { afterEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { listen, publish } from '../../std/diagnostics.ts'
import { AggregatorRegistry } from 'prom-client'
import { resolveEdgeOptions } from '../../edge/options.ts'
import type { OwnerStatus } from '../../link/contract.ts'
import { createLocks, type Locks } from '../../components/lock/locks.ts'
import { memoryLocks } from '../../components/lock/memory/engine.ts'
import { createMetrics, type Metrics } from './metrics.ts'

/** Returns the metrics in the Prometheus text format, as a scrape would receive them. */
async function textOf(metrics: Metrics, now: OwnerStatus = status): Promise<string> {
  return AggregatorRegistry.aggregate([JSON.parse(await metrics.collectJson(now)) as object[]]).metrics()
}

const open: Metrics[] = []
afterEach(() => {
  for (const metrics of open.splice(0)) metrics.close()
})

function metricsOf(app: string): Metrics {
  const metrics = createMetrics({
    name: app,
    commands: new Map([['order.buy', 1]]),
    queries: new Map([['stock.left', 1]]),
    options: { batchCommandsMax: 512 },
  })
  open.push(metrics)
  return metrics
}

const counts = {
  waiting: 7,
  waitingBytes: 700,
  parked: 1,
  outcomes: 5,
  dead: 2,
  blockedKeys: 1,
  events: 4,
  deadEvents: 3,
  followUps: 0,
  oldestAcceptedAt: null,
}
const status: OwnerStatus = { state: 'ready', reason: null, inFlight: 3, expectedWaitMs: 250, counts, cache: null }

async function sampleOf(metrics: Metrics, series: string): Promise<number | undefined> {
  const line = (await textOf(metrics)).split('\n').find((text) => text.startsWith(`${series} `))
  return line === undefined ? undefined : Number(line.slice(series.length + 1))
}

describe("the gauges of the node's current state", () => {
  test('include the events that wait to be published and the dead events', async () => {
    expect(await sampleOf(metricsOf('a'), 'headrace_waiting_events')).toBe(4)
    expect(await sampleOf(metricsOf('a'), 'headrace_dead_events')).toBe(3)
  })
})

describe('diagnostic events are counted', () => {
  test('by command and outcome, with durations in seconds', async () => {
    const metrics = metricsOf('a')
    publish('headrace:admission', () => ({ app: 'a', command: 'order.buy', answer: 'taken' }))
    publish('headrace:outcome', () => ({ app: 'a', command: 'order.buy', status: 'rejected', code: 'sold-out', ms: 20, repeated: false }))
    publish('headrace:outcome', () => ({ app: 'a', command: 'order.buy', status: 'rejected', code: 'sold-out', ms: 900, repeated: true }))
    expect(await sampleOf(metrics, 'headrace_admissions_total{command="order.buy",answer="taken"}')).toBe(1)
    expect(await sampleOf(metrics, 'headrace_outcomes_total{command="order.buy",status="rejected"}')).toBe(2)
    expect(await sampleOf(metrics, 'headrace_rejections_total{command="order.buy",code="sold-out"}')).toBe(2)
    expect(await sampleOf(metrics, 'headrace_repeated_outcomes_total{command="order.buy"}')).toBe(1)
    expect(await sampleOf(metrics, 'headrace_command_duration_seconds_count{command="order.buy",status="rejected"}')).toBe(1)
    expect(await sampleOf(metrics, 'headrace_command_duration_seconds_sum{command="order.buy",status="rejected"}')).toBeCloseTo(0.02)
  })

  test("by command, with the owner's time, round trips and fallbacks", async () => {
    const metrics = metricsOf('a')
    const fallbacks = [{ reason: 'cascade', count: 3 }]
    const costs = [{ command: 'order.buy', attempts: 4, ms: 250, outsideMs: 0, roundTrips: 1.5, fallbacks }]
    for (const app of ['a', 'a', 'b']) publish('headrace:costs', () => ({ app, costs }))
    expect(await sampleOf(metrics, 'headrace_command_owner_seconds_total{command="order.buy"}')).toBe(0.5)
    expect(await sampleOf(metrics, 'headrace_command_round_trips_total{command="order.buy"}')).toBe(3)
    expect(await sampleOf(metrics, 'headrace_command_fallbacks_total{command="order.buy",reason="cascade"}')).toBe(6)
  })

  test('by batch, with the duration of each phase', async () => {
    const metrics = metricsOf('a')
    publish('headrace:batch', () => ({
      app: 'a',
      commands: 100,
      ms: 10,
      loadMs: 1,
      decideMs: 2,
      saveMs: 3,
      commitMs: 4,
      waitMs: 5,
      outcomes: new Map(),
      repeated: new Set(),
    }))
    expect(await sampleOf(metrics, 'headrace_batch_size_commands_sum')).toBe(100)
    expect(await sampleOf(metrics, 'headrace_batch_duration_seconds_sum')).toBeCloseTo(0.01)
    expect(await sampleOf(metrics, 'headrace_batch_phase_duration_seconds_sum{phase="commit"}')).toBeCloseTo(0.004)
    expect(await sampleOf(metrics, 'headrace_queue_wait_seconds_sum')).toBeCloseTo(0.005)
  })

  test('for retries, dead letters, appends, failed queries, recoveries and notices', async () => {
    const metrics = metricsOf('a')
    publish('headrace:retry', () => ({ app: 'a', commands: 4, way: 'split', error: null }))
    publish('headrace:dead-letter', () => ({
      app: 'a',
      command: 'order.buy',
      key: 'k',
      id: 'i',
      position: 1,
      code: 'handler-failed',
      message: 'm',
    }))
    publish('headrace:append', () => ({ app: 'a', commands: 12, ms: 1 }))
    publish('headrace:query', () => ({ app: 'a', query: 'stock.left', ms: 1, ok: false }))
    publish('headrace:recovery', () => ({ app: 'a', queued: 3, redone: 2, ms: 9 }))
    publish('headrace:notice', () => ({ app: 'a', level: 'warn', message: 'm' }))
    expect(await sampleOf(metrics, 'headrace_batch_retries_total{way="split"}')).toBe(1)
    expect(await sampleOf(metrics, 'headrace_dead_lettered_commands_total{command="order.buy",code="handler-failed"}')).toBe(1)
    expect(await sampleOf(metrics, 'headrace_appended_commands_total')).toBe(12)
    expect(await sampleOf(metrics, 'headrace_query_duration_seconds_count{query="stock.left",ok="false"}')).toBe(1)
    expect(await sampleOf(metrics, 'headrace_recovery_redone_batches_total')).toBe(2)
    expect(await sampleOf(metrics, 'headrace_notices_total{level="warn"}')).toBe(1)
  })

  test('by lock event and engine, with the current number of held locks and waiters', async () => {
    const metrics = metricsOf('a')
    const lock = { engine: 'memory', key: 'k', waitMs: 40, heldMs: 0, held: 1, waiting: 2 } as const
    publish('headrace:lock', () => ({ ...lock, event: 'granted' }))
    publish('headrace:lock', () => ({ ...lock, event: 'lost', heldMs: 70, held: 0, waiting: 1 }))
    expect(await sampleOf(metrics, 'headrace_lock_events_total{engine="memory",event="lost"}')).toBe(1)
    expect(await sampleOf(metrics, 'headrace_lock_wait_seconds_sum{engine="memory"}')).toBeCloseTo(0.04)
    expect(await sampleOf(metrics, 'headrace_lock_held_seconds_sum{engine="memory"}')).toBeCloseTo(0.07)
    expect(await sampleOf(metrics, 'headrace_locks_held{engine="memory"}')).toBe(0)
    expect(await sampleOf(metrics, 'headrace_lock_waiters{engine="memory"}')).toBe(1)
  })

  test('by engine, summed over all Locks objects of the process', async () => {
    const metrics = metricsOf('a')
    const [stock, mail] = [1, 2].map(() => createLocks({ ...memoryLocks(), engine: 'several' })) as [Locks, Locks]
    const readGauges = (): Promise<unknown[]> =>
      Promise.all(['headrace_locks_held', 'headrace_lock_waiters'].map((name) => sampleOf(metrics, `${name}{engine="several"}`)))
    await stock.acquire(['a', 'b'])
    const waiting = stock.acquire('a').catch(() => undefined)
    await expect.poll(() => stock.counts.waiting).toBe(1)
    await mail.acquire('c')
    expect(await readGauges()).toEqual([3, 1])
    await Promise.all([stock.close(), waiting])
    expect(await readGauges()).toEqual([1, 0])
    await mail.close()
    expect(await readGauges()).toEqual([0, 0])
  })
})

test('unknown command names share one series', async () => {
  const metrics = metricsOf('a')
  for (let number = 0; number < 100; number++)
    publish('headrace:admission', () => ({ app: 'a', command: `made-up-${number}`, answer: 'command-unknown' }))
  expect(await sampleOf(metrics, 'headrace_admissions_total{command="unknown",answer="command-unknown"}')).toBe(100)
  expect(await textOf(metrics)).not.toContain('made-up')
})

test('two apps in one process have separate counters, and closed metrics stop counting', async () => {
  const a = metricsOf('a')
  const b = metricsOf('b')
  publish('headrace:append', () => ({ app: 'b', commands: 5, ms: 1 }))
  expect(await sampleOf(a, 'headrace_appended_commands_total')).toBeUndefined()
  expect(await sampleOf(b, 'headrace_appended_commands_total')).toBe(5)
  b.close()
  publish('headrace:append', () => ({ app: 'b', commands: 5, ms: 1 }))
  expect(await sampleOf(b, 'headrace_appended_commands_total')).toBe(5)
})

test("the app's state is read at scrape time, and an app with a full disk is not ready", async () => {
  const metrics = metricsOf('a')
  expect(await sampleOf(metrics, 'headrace_ready')).toBe(1)
  expect(await sampleOf(metrics, 'headrace_waiting_commands')).toBe(7)
  expect(await sampleOf(metrics, 'headrace_expected_wait_seconds')).toBe(0.25)
  expect(await sampleOf(metrics, 'headrace_oldest_waiting_age_seconds')).toBe(0)
  expect(await textOf(metrics, { ...status, reason: 'The disk is full.' })).toContain('\nheadrace_ready 0\n')
})

test('every Headrace metric has the headrace_ prefix, and the process metrics are included', async () => {
  const metrics = metricsOf('a')
  const names = (await metrics.registry.getMetricsAsJSON()).map(({ name }) => name)
  expect(names.filter((name) => !/^(headrace|process|nodejs)_/.test(name))).toEqual([])
  expect(names).toContain('process_cpu_seconds_total')
})

test('the process metrics are set up only once, however many apps are created and closed', async () => {
  metricsOf('a').close()
  const observe = vi.spyOn(PerformanceObserver.prototype, 'observe')
  onTestFinished(() => observe.mockRestore())
  expect(await sampleOf(metricsOf('b'), 'process_cpu_seconds_total')).toBeGreaterThan(0)
  expect(observe).not.toHaveBeenCalled()
})

test('a scrape finishes in time even if a queue does not respond and home is slow', async () => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
  // Freeze `performance.now` too. Otherwise, a timeout would be extended by the real time that has passed beyond its deadline.
  const clock = vi.spyOn(performance, 'now').mockReturnValue(performance.now())
  onTestFinished(() => clock.mockRestore())
  onTestFinished(listen('headrace:queue-look', ({ add }) => add('silent', new Promise(() => {}))))
  const onScraped = vi.fn()
  const scraped = metricsOf('a')
    .collectJson(new Promise((resolve) => setTimeout(resolve, 400, status)))
    .then(onScraped)
  await vi.advanceTimersByTimeAsync(resolveEdgeOptions({}, {}).statusTimeoutMs * 0.6)
  await new Promise(setImmediate)
  expect(onScraped).toHaveBeenCalled()
  await scraped
})
