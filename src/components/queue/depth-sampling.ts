/** Samples the depth of queues, and computes the rates of incoming and outgoing messages from two samples taken some time apart. */
import type { GroupCounts, QueueEngine, QueueTopic } from './contract.ts'

export interface DepthSample {
  readonly groups: readonly GroupSample[]
}

interface GroupSample extends Omit<GroupCounts, 'paused'> {
  /** Null if the engine cannot store a pause. */
  readonly paused: boolean | null
  /** A value of `performance.now()`. */
  readonly at: number
}

/** A rate is null if only one sample was taken, or if the engine does not report the necessary counts. */
export interface Rates {
  /** The rate at which messages were assigned a position in the queue. */
  readonly inPerSecond: number | null
  readonly outPerSecond: number | null
  /** Negative if the queue shrinks. */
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
  /** The age of the oldest unacknowledged message. Null if no message is waiting, or if the engine does not report ages. */
  readonly oldestAgeMs: number | null
  /** The number of consumers that hold a lease on the partition. An ordered partition has at most one lease. */
  readonly leases: number
  /** The epoch of the partition's newest lease. It is 0 before the first lease, or if the engine does not report epochs. */
  readonly epoch: number
}

export interface GroupRow extends Omit<PartitionRow, 'partition' | 'leases' | 'epoch'> {
  /** The number of ordered partitions. The partitions for messages without a key are not included. */
  readonly partitions: number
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

/** The rows include rates only if there is an earlier sample. */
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
