/**
 * Metrics for the activity and depth of message queues. These metrics belong to the process, not to an app, so they
 * cover every queue that is open in the process.
 *
 * Queue depths are polled at each scrape, with a timeout. If an engine does not respond, its depths are omitted and the
 * failure is counted. Reporting an old value would make the queue look stuck.
 */
import { Gauge, type Registry } from 'prom-client'
import { listen, publish } from '../../std/diagnostics.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { type GroupCounts, type PartitionCounts, partitionName } from '../../components/queue/contract.ts'
import { Counters, Histograms, seriesMax } from './counters-and-histograms.ts'

/** Half of the time that an edge waits for all metrics (`statusTimeoutMs`). */
const pollTimeoutMsDefault = 500

type Depths = Pick<PartitionCounts, 'depth' | 'delayed' | 'dead' | 'oldestPublishedAt'>

interface PartitionSeries extends Depths {
  readonly labels: { readonly engine: string; readonly topic: string; readonly group: string; readonly partition: string }
}

interface GroupSeries {
  readonly labels: { readonly engine: string; readonly topic: string; readonly group: string }
  readonly paused: boolean
  readonly leased: number
  readonly unread: number
}

interface DepthSnapshot {
  readonly partitions: readonly PartitionSeries[]
  readonly groups: readonly GroupSeries[]
}

export interface QueueMetrics {
  /**
   * Starts the poll at once, and runs `scrape` concurrently. The scrape uses this poll, even if it waits for something
   * else first.
   */
  readonly withDepths: <T>(scrape: () => Promise<T>) => Promise<T>
  readonly closers: readonly (() => void)[]
}

export function listenToQueues(
  registry: Registry,
  durations: readonly number[],
  pollTimeoutMs: number = pollTimeoutMsDefault,
): QueueMetrics {
  const failures = new Counters(
    registry,
    'headrace_queue_look_failures_total',
    'Scrapes for which an engine did not report its queue depths in time.',
    ['engine'],
  )
  const withDepths = addDepthGauges(registry, () => pollQueues(pollTimeoutMs, (engine) => failures.add(1, engine)))
  return { withDepths, closers: [listenToPublishers(registry, durations), listenToConsumers(registry, durations)] }
}

function listenToPublishers(registry: Registry, durations: readonly number[]): () => void {
  const published = new Counters(registry, 'headrace_queue_published_messages_total', 'Messages that were published and are durable.', [
    'topic',
  ])
  const duplicates = new Counters(
    registry,
    'headrace_queue_duplicate_messages_total',
    'Published messages whose id was already in the queue.',
    ['topic'],
  )
  const refused = new Counters(registry, 'headrace_queue_refused_messages_total', 'Messages that were refused at publish, by code.', [
    'topic',
    'code',
  ])
  const time = new Histograms(
    registry,
    'headrace_queue_publish_duration_seconds',
    'Time from publish until durable, for the oldest message in each call to the engine.',
    ['topic'],
    durations,
  )
  return listen('headrace:queue-publish', ({ topic, event, messages, duplicates: duplicateCount, waitMs, code }) => {
    if (event === 'refused') refused.add(messages, topic, code ?? 'unknown')
    else {
      published.add(messages, topic)
      if (duplicateCount > 0) duplicates.add(duplicateCount, topic)
    }
    if (waitMs !== null) time.observe(waitMs / 1_000, topic)
  })
}

function listenToConsumers(registry: Registry, durations: readonly number[]): () => void {
  const labels = ['topic', 'group']
  const handled = new Counters(registry, 'headrace_queue_handled_messages_total', 'Messages that handlers have processed.', labels)
  const retried = new Counters(registry, 'headrace_queue_retried_messages_total', 'Attempts that failed and are retried, by code.', [
    ...labels,
    'code',
  ])
  const dead = new Counters(registry, 'headrace_queue_dead_messages_total', 'Messages that became dead letters, by code.', [
    ...labels,
    'code',
  ])
  const leases = new Counters(registry, 'headrace_queue_leases_total', 'Partitions that consumers acquired (leased) and lost.', [
    ...labels,
    'event',
  ])
  const time = new Histograms(
    registry,
    'headrace_queue_delivery_seconds',
    'Time from publish until processed, for the oldest message in each call to a handler.',
    labels,
    durations,
  )
  return listen('headrace:queue', ({ topic, group, event, messages, waitMs, code }) => {
    if (event === 'handled') handled.add(messages, topic, group)
    else if (event === 'retried') retried.add(messages, topic, group, code ?? 'unknown')
    else if (event === 'dead') dead.add(messages, topic, group, code ?? 'unknown')
    else leases.add(1, topic, group, event)
    if (waitMs !== null) time.observe(waitMs / 1_000, topic, group)
  })
}

/** A single poll provides the values of all of these gauges. */
function addDepthGauges(registry: Registry, poll: () => Promise<DepthSnapshot>): QueueMetrics['withDepths'] {
  let polling: Promise<DepthSnapshot> | null = null
  /** The poll of the newest scrape, while that scrape is in progress. */
  let prefetched: Promise<DepthSnapshot> | null = null
  const pollOnce = (): Promise<DepthSnapshot> => {
    polling ??= poll().finally(() => {
      polling = null
    })
    return polling
  }
  const gauge = (name: string, help: string, labelNames: readonly string[], fill: (gauge: Gauge, snapshot: DepthSnapshot) => void): Gauge =>
    new Gauge({
      name,
      help,
      labelNames,
      registers: [registry],
      async collect() {
        const seen = await (prefetched ?? pollOnce())
        this.reset()
        fill(this, seen)
      },
    })
  const perPartition = (name: string, help: string, read: (depths: Depths) => number | null): Gauge =>
    gauge(name, help, ['engine', 'topic', 'group', 'partition'], (target, { partitions }) => {
      for (const series of partitions) {
        const value = read(series)
        if (value !== null) target.set(series.labels, value)
      }
    })
  const perGroup = (name: string, help: string, read: (group: GroupSeries) => number): Gauge =>
    gauge(name, help, ['engine', 'topic', 'group'], (target, { groups }) => {
      for (const series of groups) target.set(series.labels, read(series))
    })

  perPartition('headrace_queue_depth_messages', 'Messages that are not acknowledged.', ({ depth }) => depth)
  perPartition('headrace_queue_delayed_messages', 'Messages that are not yet due.', ({ delayed }) => delayed)
  perPartition('headrace_queue_dead_letters', 'Dead letters that wait for an operator.', ({ dead }) => dead)
  perPartition(
    'headrace_queue_oldest_age_seconds',
    'Age of the oldest unacknowledged message; 0 if there is none, absent if the engine cannot report it.',
    ({ depth, oldestPublishedAt }) =>
      oldestPublishedAt !== null ? Math.max(0, Date.now() - oldestPublishedAt) / 1_000 : depth === 0 ? 0 : null,
  )
  perGroup('headrace_queue_leased_partitions', 'Partitions that are leased to a consumer in any process.', ({ leased }) => leased)
  perGroup('headrace_queue_unread_messages', 'Messages of a group that has no consumer and is not paused.', ({ unread }) => unread)
  perGroup('headrace_queue_paused', '1 while the group is paused.', ({ paused }) => (paused ? 1 : 0))
  return async (scrape) => {
    const own = pollOnce()
    prefetched = own
    try {
      return (await Promise.all([scrape(), own]))[0]
    } finally {
      if (prefetched === own) prefetched = null
    }
  }
}

async function pollQueues(timeoutMs: number, onFailure: (engine: string) => void): Promise<DepthSnapshot> {
  const results: Promise<readonly (readonly [string, GroupCounts])[]>[] = []
  const unresponsive = new Set<string>()
  publish('headrace:queue-look', () => ({
    add(engine, result) {
      results.push(
        withTimeout(result, timeoutMs, () => null)
          .catch(() => null)
          .then((groups) => {
            if (groups === null) unresponsive.add(engine)
            return (groups ?? []).map((group) => [engine, group] as const)
          }),
      )
    },
  }))
  const found = (await Promise.all(results)).flat()
  for (const engine of unresponsive) onFailure(engine)
  return seriesOf(found)
}

/** Above `seriesMax` partitions in total, each group becomes one series. Groups beyond the first `seriesMax` are omitted. */
function seriesOf(found: readonly (readonly [string, GroupCounts])[]): DepthSnapshot {
  // Two queues in one process may share an engine and a topic, and then report the same counts.
  const unique = new Map(found.map(([engine, counts]) => [[engine, counts.topic, counts.group].join(' '), [engine, counts] as const]))
  const groups = [...unique.values()].slice(0, seriesMax)
  const isAggregated = groups.reduce((sum, [, { partitions }]) => sum + partitions.length, 0) > seriesMax
  return {
    partitions: groups.flatMap(([engine, { topic, group, partitions }]) => {
      const labels = { engine, topic, group }
      if (isAggregated) return [{ labels: { ...labels, partition: 'all' }, ...sumDepths(partitions) }]
      return partitions.map((counts) => ({
        ...counts,
        labels: { ...labels, partition: partitionName(counts.partition) },
      }))
    }),
    groups: groups.map(([engine, { topic, group, paused, partitions }]) => ({
      labels: { engine, topic, group },
      paused,
      leased: partitions.filter(({ partition, leases }) => partition >= 0 && leases > 0).length,
      unread: paused || partitions.some(({ leases }) => leases > 0) ? 0 : sumDepths(partitions).depth,
    })),
  }
}

function sumDepths(partitions: readonly PartitionCounts[]): Depths {
  const sum = (read: (counts: PartitionCounts) => number): number => partitions.reduce((total, counts) => total + read(counts), 0)
  const published = partitions.flatMap(({ oldestPublishedAt }) => (oldestPublishedAt === null ? [] : [oldestPublishedAt]))
  return {
    depth: sum(({ depth }) => depth),
    delayed: sum(({ delayed }) => delayed),
    dead: sum(({ dead }) => dead),
    oldestPublishedAt: published.length === 0 ? null : Math.min(...published),
  }
}
