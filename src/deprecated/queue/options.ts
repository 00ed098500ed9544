/** The deprecated options and fields of a queue. */
import type { GroupCounts, PartitionCounts, QueueEngine } from '../../components/queue/contract.ts'
import { type OldOptions, withOldFields } from '../../std/options/deprecation.ts'

/** @deprecated Partition locks are not needed, because every queue engine generates the epochs of its partition leases itself. */
export interface PartitionLocks {
  tryAcquire(
    key: string,
    options: { readonly ttlMs: number },
  ): Promise<{ readonly token: number; readonly signal: AbortSignal; release(): Promise<unknown> } | null>
}

export interface OldQueueOptions {
  /** @deprecated This option has no effect, because every queue engine generates the epochs of its partition leases itself. */
  readonly locks?: PartitionLocks | undefined
  /**
   * @deprecated Every engine stores delayed messages itself, and needs no companion queue for them. Messages that
   * remain in this queue are published when their delay expires.
   */
  readonly companion?: QueueEngine | undefined
}

export const oldQueueOptions: OldOptions = {
  locks: { idle: 'every engine creates its own epochs' },
  companion: {
    idle: 'every engine stores delayed messages itself. Remove the option once the messages that the companion still stores have been delivered',
  },
}

export interface OldRunOptions {
  /** @deprecated Use `shareEveryMs`. */
  readonly leaseRetryMs?: number | undefined
  /** @deprecated This option has no effect. The consumers of a group share the partitions evenly. */
  readonly partitionsMax?: number | undefined
  /** @deprecated This option has no effect. `prefetchMax` and `parkedMax` limit how many messages a consumer holds. */
  readonly unacknowledgedMax?: number | undefined
}

export const oldRunOptions: OldOptions = {
  leaseRetryMs: { now: 'shareEveryMs' },
  partitionsMax: { idle: 'the consumers of a group share its partitions evenly' },
  unacknowledgedMax: { idle: 'prefetchMax and parkedMax limit how many messages a consumer holds' },
}

export interface LeasedCounts extends PartitionCounts {
  /** @deprecated Use `leases > 0`. */
  readonly leased: boolean
}

export interface LeasedGroupCounts extends GroupCounts {
  readonly partitions: readonly LeasedCounts[]
}

export const withLeased = (partitions: readonly PartitionCounts[]): LeasedCounts[] =>
  partitions.map((counts) => withOldFields(counts, { leased: counts.leases > 0 }))
