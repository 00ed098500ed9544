/** What a server serves, whoever applies the commands. */
import type { Limits } from '../app/options.ts'
import type { Link, NodeAddress } from '../link/contract.ts'
import type { HeadraceError } from '../std/errors/errors.ts'

export interface ServedApp {
  readonly link: Link
  /** Whether the owner has a process of its own. */
  readonly apart: boolean
  /** Limits of the app that its edges need, too; their defaults until the app is read. */
  readonly limits: Pick<Limits, 'jsonDepthMax' | 'stopTimeoutMs'>
  /** Resolves when processes of its own cannot be kept running, with the reason. */
  readonly failure?: Promise<HeadraceError>
  /** Resolves when the app is read: whoever listens then has an app to serve. */
  load(): Promise<void>
  /** Resolves when commands are taken. */
  start(): Promise<void>
  stop(): Promise<void>
  /** The server has closed; an app object goes on without it. */
  release(): Promise<void>
  /** The node listens there. It may be told before the start. */
  listens(...address: NodeAddress): void
  /** The last sign that an owner in a process of its own gave of its batches; null when there is none. */
  ownerSign?(): { readonly ageMs: number; readonly waitsForDisk: boolean } | null
  /** Takes what this process counts of itself, for the metrics of the node. */
  counts(collectMetrics: () => Promise<string>): void
}
