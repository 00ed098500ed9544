/** The data that the processes of an app with partitions exchange over the link (see `src/partitions`). */
import type { StoredFollowUp } from '../home/follow-up-contract.ts'
import type { Layout } from '../home/partition-contract.ts'

/** How to connect to the owner of a partition: a socket on this node, or an address with the pre-shared key in base64url. */
export type Route = { readonly path: string } | { readonly host: string; readonly port: number; readonly key: string }

/** Everything that an edge needs to send commands straight to the owners. */
export interface Routes extends Layout {
  /** Changes whenever another member changes. */
  readonly version: string
  /** The commands that callers can send to at least one live node. */
  readonly commands: readonly string[]
  /** The last known owner of each partition, or null if none has been known yet. */
  readonly owners: readonly (Route | null)[]
}

/** Follow-ups that one partition has stored for another partition, in order of number. */
export interface FollowUpPage {
  readonly generation: number
  readonly from: number
  readonly to: number
  readonly rows: readonly StoredFollowUp[]
}

/** A follow-up that waits under a name, as the check for missed cancels sees it (`owner/follow-ups/cancel-sampler.ts`). */
export interface NamedFollowUp {
  readonly command: string
  readonly tenant: string
  /** True if the tenant is the routing value of the command. */
  readonly isByTenant: boolean
  readonly partition: number
  readonly routingValue: string
  readonly ageMs: number
}

/** What operators see of one partition. The figures are as old as the last heartbeat of the partition's owner. */
export interface PartitionView {
  readonly partition: number
  /** Null if no node owns the partition. */
  readonly owner: string | null
  /**
   * - 'ready': the partition accepts commands.
   * - 'waiting': the partition is getting a new owner, and its commands wait for that owner.
   * - 'unavailable': a command that is sent to this node would fail. `problem` gives the reason.
   */
  readonly state: 'ready' | 'waiting' | 'unavailable'
  readonly backlog: number
  /** The number of commands per second that got an outcome in the last five seconds. */
  readonly perSecond: number
  /** `perSecond` divided by the mean of all partitions, so 1 is an even share. Null while the app is idle. */
  readonly skew: number | null
  readonly problem: string | null
}
