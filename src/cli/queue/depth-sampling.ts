/** How deep queues are, and how fast messages come and go: two looks, some time apart. */
import type { GroupCounts, QueueEngine, QueueTopic } from '../../queue/contract.ts'

/** One look at the groups of topics. */
export interface DepthSample {
  readonly groups: readonly GroupSample[]
}

interface GroupSample extends Omit<GroupCounts, 'paused'> {
  /** Null where the engine keeps no pauses. */
  readonly paused: boolean | null
  /** When it was counted, on the clock of `performance`. */
  readonly at: number
}

/** Messages a second; null where only one look was taken, or the engine does not tell. */
export interface Rates {
  /** Messages that took their place in the order. */
  readonly inPerSecond: number | null
  /** Messages that were acknowledged. */
  readonly outPerSecond: number | null
  /** How fast it grows; below zero it shrinks. */
  readonly growthPerSecond: number | null
}

export interface PartitionRow extends Rates {
  readonly topic: string
  readonly group: string
  readonly partition: number
  readonly paused: boolean | null
  readonly depth: number
  readonly delayed: number
  readonly dead: number
  /** Age of the oldest message that is not acknowledged; null when none waits, or the engine does not tell. */
  readonly oldestAgeMs: number | null
  /** Consumers that have it: of an ordered partition one at most. */
  readonly leases: number
  /** Of the newest lease; 0 before the first, or where the engine does not tell. */
  readonly epoch: number
}

export interface GroupRow extends Omit<PartitionRow, 'partition' | 'leases' | 'epoch'> {
  /** Ordered partitions; those of messages without a key stand beside them. */
  readonly partitions: number
  /** Those of them that a consumer has. */
  readonly leased: number
}

export async function sampleDepths(engine: QueueEngine, topics: readonly QueueTopic[], only: readonly string[]): Promise<DepthSample> {
  const groups: GroupSample[] = []
  for (const topic of topics) {
    for (const group of await topic.groups()) {
      if (only.length > 0 && !only.includes(group)) continue
      const paused = engine.capabilities.pauses ? await topic.isPaused(group) : null
      const partitions = await topic.counts(group)
      groups.push({ topic: topic.name, group, paused, partitions, at: performance.now() })
    }
  }
  return { groups }
}

/** A row for each partition, with rates when there was a look before. */
export function partitionRows(now: DepthSample, before: DepthSample | null): PartitionRow[] {
  return now.groups.flatMap(({ topic, group, paused, partitions, at }) => {
    const earlier = before?.groups.find((each) => each.topic === topic && each.group === group)
    return partitions.map(({ partition, depth, delayed, dead, oldestPublishedAt, leases, epoch, acknowledged }): PartitionRow => {
      const previous = earlier?.partitions.find((each) => each.partition === partition)
      const seconds = earlier === undefined ? 0 : (at - earlier.at) / 1_000
      const perSecond = (change: number): number => (seconds > 0 ? change / seconds : 0)
      const hasPrevious = previous !== undefined && seconds > 0
      const acknowledgedDelta = hasPrevious && acknowledged !== null ? Math.max(0, acknowledged - (previous.acknowledged ?? 0)) : null
      return {
        topic,
        group,
        partition,
        paused,
        depth,
        delayed,
        dead,
        oldestAgeMs: oldestPublishedAt === null ? null : Math.max(0, Date.now() - oldestPublishedAt),
        leases,
        epoch,
        inPerSecond:
          acknowledgedDelta === null || previous === undefined ? null : perSecond(Math.max(0, depth - previous.depth + acknowledgedDelta)),
        outPerSecond: acknowledgedDelta === null ? null : perSecond(acknowledgedDelta),
        growthPerSecond: hasPrevious ? perSecond(depth - previous.depth) : null,
      }
    })
  })
}

/** A row for each group, of the rows of its partitions. */
export function groupRows(rows: readonly PartitionRow[]): GroupRow[] {
  return groupPartitionRows(rows).map((partitions): GroupRow => {
    const [{ topic, group, paused }] = partitions as [PartitionRow]
    const ordered = partitions.filter(({ partition }) => partition >= 0)
    const sum = (read: (row: PartitionRow) => number): number => partitions.reduce((total, row) => total + read(row), 0)
    const sumKnown = (read: (row: PartitionRow) => number | null): number | null =>
      partitions.some((row) => read(row) === null) ? null : sum((row) => read(row) ?? 0)
    const ages = partitions.flatMap(({ oldestAgeMs }) => (oldestAgeMs === null ? [] : [oldestAgeMs]))
    return {
      topic,
      group,
      partitions: ordered.length,
      paused,
      depth: sum(({ depth }) => depth),
      delayed: sum(({ delayed }) => delayed),
      dead: sum(({ dead }) => dead),
      oldestAgeMs: ages.length === 0 ? null : Math.max(...ages),
      leased: ordered.filter(({ leases }) => leases > 0).length,
      inPerSecond: sumKnown(({ inPerSecond }) => inPerSecond),
      outPerSecond: sumKnown(({ outPerSecond }) => outPerSecond),
      growthPerSecond: sumKnown(({ growthPerSecond }) => growthPerSecond),
    }
  })
}

function groupPartitionRows(rows: readonly PartitionRow[]): PartitionRow[][] {
  const groups = new Map<string, PartitionRow[]>()
  for (const row of rows) {
    const key = `${row.topic} ${row.group}`
    const groupPartitions = groups.get(key)
    if (groupPartitions === undefined) groups.set(key, [row])
    else groupPartitions.push(row)
  }
  return [...groups.values()]
}
