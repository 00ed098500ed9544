/**
 * Stores which consumers hold the partitions of a queue file. As in `store.ts`, the operations are synchronous and run
 * inside the caller's transaction.
 *
 * Lease times use the machine's monotonic clock, which all processes share and which cannot be set. A lease that
 * appears to start in the future was granted before the last reboot. Epochs are derived from the wall clock, in
 * microseconds.
 */
import { groupUnknown, type LeaseOptions, sharedPartition } from '../contract.ts'
import { keylessPartitions } from '../partition.ts'
import type { PlaceRow, TopicRow } from './rows.ts'
import type { QueueStatements } from './statements.ts'

/** Identifies a stored lease, or one of the partitions that the lease covers. */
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

  /** Grants a lease and returns its epoch. Returns null if another consumer holds the partition. */
  grant(topic: TopicRow, { group, partition, ttlMs }: LeaseOptions): number | null {
    const place = readPlace(this.#sql, topic, group, partition)
    const now = nowUs()
    const epoch = Math.max(place.epoch + 1, wallUs())
    if (partition === sharedPartition) this.#sql.join.run(topic.n, group, epoch, now, ttlMs * 1_000)
    else {
      if (isHeld(place, now)) return null
      // The previous lease expired without being released, so its holder has died or is paused. Mark the messages that it had
      // taken as interrupted.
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

  /**
   * Returns false if the lease is lost. An expired lease on an ordered partition remains valid until another consumer
   * requests the partition. On the shared partition, it remains valid until another consumer extends its own lease.
   */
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

  /** Counts only the unexpired leases. */
  countShared(topic: TopicRow, group: string): number {
    return (this.#sql.members.get(topic.n, group, nowUs()) as { n: number }).n
  }
}

/** Throws 'topic-unknown' if the group or the partition does not exist. */
export function readPlace(sql: QueueStatements, topic: TopicRow, group: string, partition: number): PlaceRow {
  const place = sql.place.get(topic.n, partition, group) as PlaceRow | undefined
  if (place === undefined) throw groupUnknown(topic.name, group)
  return place
}

/** Returns true if an ordered partition has a lease that is neither released nor expired. */
export function isHeld({ held, from_us, ttl_us }: PlaceRow, now = nowUs()): boolean {
  return held === 1 && from_us <= now && from_us + ttl_us > now
}

const nowUs = (): number => Number(process.hrtime.bigint() / 1_000n)
const wallUs = (): number => Math.floor((performance.timeOrigin + performance.now()) * 1_000)
