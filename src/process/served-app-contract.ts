/**
 * The interface between an HTTP server and the app that it serves. It is the same whether the app runs in the server's
 * process or in separate processes.
 */
import type { Limits } from '../app/options.ts'
import type { Link, NodeAddress } from '../link/contract.ts'
import type { StopDeadline } from '../link/stop-deadline.ts'
import type { HeadraceError } from '../std/errors/errors.ts'

export interface ServedApp {
  readonly link: Link
  /** True if the owner runs in a separate process. */
  readonly apart: boolean
  /** The app's limits that the edges also need. They have their default values until the app has been loaded. */
  readonly limits: Pick<Limits, 'jsonDepthMax' | 'stopTimeoutMs' | 'watchIdentityMs'>
  /** Resolves with the reason if the app's separate processes have failed permanently. */
  readonly failure?: Promise<HeadraceError>
  /** When this deadline begins, the app starts its handovers. It accepts requests until `stop`. */
  readonly stopDeadline?: StopDeadline | undefined
  /** Resolves when the app has been loaded. From then on, a server that starts to listen has an app to serve. */
  load(): Promise<void>
  start(): Promise<void>
  stop(): Promise<void>
  /** Releases the server's resources after the server has closed. An app that was passed as an object keeps running. */
  release(): Promise<void>
  /** Reports the address at which the node listens. It may be called before `start`. */
  listens(...address: NodeAddress): void
  /** Returns the last heartbeat about batches of an owner in a separate process, or null if there is none. */
  ownerSign?(): { readonly ageMs: number; readonly waitsForDisk: boolean } | null
  /** Registers the function that collects this process's metrics, so that they are included in the node's metrics. */
  counts(collectMetrics: () => Promise<string>): void
}
