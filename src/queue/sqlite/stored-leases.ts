/**
 * Who holds the partitions of a queue file, as synchronous steps like those of `store.ts`.
 *
 * Leases run on the monotonic clock of the machine, which all its processes
 * share and nobody can set; one that begins in the future is from before the
 * machine was started again. Epochs go on from the wall clock, in microseconds.
 */
import { groupUnknown, type LeaseOptions, sharedPartition } from '../contract.ts'
import { keylessPartitions } from '../partition.ts'
import type { PlaceRow, TopicRow } from './rows.ts'
import type { QueueStatements } from './statements.ts'

/** A lease as the file knows it, or a partition that it is for: good while nobody has taken the partition since. */
export interface LeasedPartition {
  readonly topic: TopicRow
  readonly group: string
  readonly partition: number
  readonly epoch: number
}

export class StoredLeases {
  readonly #sql: QueueStatements

  constructor(sql: QueueStatements) {
    this.#sql = sql
  }

  /** The epoch of a new lease; null while somebody else has the partition. */
  grant(topic: TopicRow, { group, partition, ttlMs }: LeaseOptions): number | null {
    const place = readPlace(this.#sql, topic, group, partition)
    const now = nowUs()
    const epoch = Math.max(place.epoch + 1, wallUs())
    if (partition === sharedPartition) this.#sql.join.run(topic.n, group, epoch, now, ttlMs * 1_000)
    else {
      if (isHeld(place, now)) return null
      // It was not released: its holder died, or stands still.
      if (place.held === 1) this.#sql.interrupt.run(topic.n, partition, group, place.taken)
    }
    this.#sql.hold.run(topic.n, partition, group, epoch, now, ttlMs * 1_000)
    return epoch
  }

  isTaken(topic: TopicRow, { group, partition }: LeaseOptions): boolean {
    return partition !== sharedPartition && isHeld(readPlace(this.#sql, topic, group, partition))
  }

  holds({ topic, group, partition, epoch }: LeasedPartition): boolean {
    if (partition < 0) return this.#sql.isMember.get(topic.n, group, epoch) !== undefined
    const place = readPlace(this.#sql, topic, group, partition)
    return place.epoch === epoch && place.held === 1
  }

  /** A lease that has run out is good until somebody else asks; one of the shared partition, until another of its holders looks. */
  extend({ topic, group, partition, epoch }: LeasedPartition, ttlMs: number): boolean {
    if (partition !== sharedPartition)
      return Number(this.#sql.extend.run(topic.n, partition, group, epoch, nowUs(), ttlMs * 1_000).changes) === 1
    const isExtended = Number(this.#sql.extendMember.run(topic.n, group, epoch, nowUs(), ttlMs * 1_000).changes) === 1
    for (const { epoch: dead } of this.#sql.expiredMembers.all(topic.n, group, nowUs()) as { epoch: number }[]) {
      for (const each of keylessPartitions) this.#sql.releaseMessages.run(topic.n, each, group, dead, 1)
      this.#sql.leave.run(topic.n, group, dead)
    }
    return isExtended
  }

  release({ topic, group, partition, epoch }: LeasedPartition): void {
    if (partition !== sharedPartition) return void this.#sql.releaseLease.run(topic.n, partition, group, epoch)
    for (const each of keylessPartitions) this.#sql.releaseMessages.run(topic.n, each, group, epoch, 0)
    this.#sql.leave.run(topic.n, group, epoch)
  }

  /** The live leases of the shared partition. */
  countShared(topic: TopicRow, group: string): number {
    return (this.#sql.members.get(topic.n, group, nowUs()) as { n: number }).n
  }
}

/** How a group stands in a partition. Throws 'topic-unknown'. */
export function readPlace(sql: QueueStatements, topic: TopicRow, group: string, partition: number): PlaceRow {
  const place = sql.place.get(topic.n, partition, group) as PlaceRow | undefined
  if (place === undefined) throw groupUnknown(topic.name, group)
  return place
}

/** Whether a partition with keys has a live lease. */
export function isHeld({ held, from_us, ttl_us }: PlaceRow, now = nowUs()): boolean {
  return held === 1 && from_us <= now && from_us + ttl_us > now
}

const nowUs = (): number => Number(process.hrtime.bigint() / 1_000n)
const wallUs = (): number => Math.floor((performance.timeOrigin + performance.now()) * 1_000)
