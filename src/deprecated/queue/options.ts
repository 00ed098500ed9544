/** The old options and fields of a queue. */
import type { GroupCounts, PartitionCounts, QueueEngine } from '../../queue/contract.ts'
import { type OldOptions, withOldFields } from '../../std/options/deprecation.ts'

/** @deprecated Every engine makes its own epochs. */
export interface PartitionLocks {
  tryAcquire(
    key: string,
    options: { readonly ttlMs: number },
  ): Promise<{ readonly token: number; readonly signal: AbortSignal; release(): Promise<unknown> } | null>
}

export interface OldQueueOptions {
  /** @deprecated Does nothing: every engine makes its own epochs. */
  readonly locks?: PartitionLocks | undefined
  /** @deprecated Every engine holds delayed messages. Those that still wait in the companion are published when they are due. */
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
  /** @deprecated Does nothing: the consumers of a group share its partitions evenly. */
  readonly partitionsMax?: number | undefined
  /** @deprecated Does nothing: `prefetchMax` and `parkedMax` bound what a consumer holds. */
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
