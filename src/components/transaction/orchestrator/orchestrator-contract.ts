/** The public interface of an orchestrator, which starts, awaits, inspects and redrives runs. */
import type { Optional } from '../../../std/options/optional-members-type.ts'
import type { RunStatus, SagaLog } from './log-contract.ts'
import type { TransactionClock } from '../clock.ts'
import type { RunDefinition } from './definition.ts'
import type { OrchestratorLimits } from './options.ts'
import type { RunError } from './journal.ts'

export interface OrchestratorOptions extends Optional<OrchestratorLimits> {
  /**
   * The name of the deployment, which is part of every global transaction id (gid): 1 to 12 lower-case letters and
   * digits. All processes that share a saga log must use the same name.
   */
  readonly deployment: string
  readonly log: SagaLog
  /**
   * The definitions of the sagas, TCC transactions and three-phase commits that this orchestrator executes. It ignores
   * the runs of other definitions.
   */
  // biome-ignore lint/suspicious/noExplicitAny: each has its own input and results.
  readonly runs: readonly RunDefinition<string, any, any>[]
  /**
   * A unique name for this process that stays the same across restarts: 1 to 40 letters, digits, dots and dashes. With
   * this name, a restarted process resumes its earlier runs immediately. Default: a new name on each start, so the
   * earlier runs are taken over only after `leaseMs`.
   */
  readonly node?: string | undefined
  /** If true, this orchestrator executes runs. If false, it only starts, reports and redrives runs. Default: true. */
  readonly work?: boolean | undefined
  /** The clock for timeouts and pauses. Default: the monotonic clock of the process. */
  readonly clock?: TransactionClock | undefined
  /** The random number generator that adds jitter to retries. Default: Math.random. */
  readonly random?: (() => number) | undefined
}

/** The result of a run. A parked run can continue after `redrive()`. */
export type RunEnd<Results> =
  | { readonly status: 'completed'; readonly results: Results }
  | { readonly status: 'undone'; readonly error: RunError }
  | { readonly status: 'parked'; readonly error: RunError }

/** A read-only snapshot of a run. */
export interface RunView {
  readonly id: string
  readonly kind: string
  readonly name: string
  readonly gid: string
  readonly status: RunStatus
  readonly input: unknown
  readonly error: RunError | null
  /** The name of the process that owns the run. Empty if no process owns the run. */
  readonly owner: string
  /** The start time of the run, in milliseconds since 1970. */
  readonly startedAt: number
  readonly changedAt: number
}

export interface WaitOptions {
  /** Cancels the wait, but not the run. `wait` then throws the signal's reason. */
  readonly signal?: AbortSignal | undefined
}

export interface StartedRun<Results> {
  readonly id: string
  /** False if a run with this id already existed. That run may still be in progress, or may have ended. */
  readonly created: boolean
  wait(options?: WaitOptions): Promise<RunEnd<Results>>
}

export interface Orchestrator extends AsyncDisposable {
  /**
   * Starts a run, and resolves when the run is stored durably.
   *
   * ```ts
   * const run = await orchestrator.start(checkout, 'order-1', { sku: 'tea', buyer: 'ann' })
   * const end = await run.wait()
   * if (end.status !== 'completed') console.warn(end.error.message)
   * ```
   *
   * The call is idempotent: the same id with the same input returns the existing run. The same id with a different input
   * throws 'id-reused'. Also throws 'input-invalid', 'saga-id-invalid', 'overloaded', 'stopping', and any error from the
   * log.
   */
  start<Input, Results>(definition: RunDefinition<string, Input, Results>, id: string, input: unknown): Promise<StartedRun<Results>>
  /**
   * Waits until a run ends, even if another process executes it.
   *
   * ```ts
   * const { status } = await orchestrator.wait(checkout, 'order-1', { signal: AbortSignal.timeout(5_000) })
   * ```
   *
   * Throws 'saga-unknown' if the run does not exist.
   */
  wait<Input, Results>(definition: RunDefinition<string, Input, Results>, id: string, options?: WaitOptions): Promise<RunEnd<Results>>
  /** Returns the run with this id, or null if there is no such run. */
  get(id: string): Promise<RunView | null>
  /**
   * Lists runs in the order of their ids, optionally filtered by `status`. To get the next page, pass the last id as
   * `after`. Default: 100 runs of any status.
   */
  list(request?: {
    readonly status?: RunStatus | undefined
    readonly after?: string | undefined
    readonly limit?: number | undefined
  }): Promise<RunView[]>
  /** Lists the parked runs, which wait for an operator. */
  parked(request?: { readonly after?: string | undefined; readonly limit?: number | undefined }): Promise<RunView[]>
  /** Returns the journal records of a run, for inspection by an operator. */
  history(id: string): Promise<unknown[]>
  /** Resumes a parked run, so that it retries the call that caused it to be parked. Returns false if the run is not parked. */
  redrive(id: string): Promise<boolean>
  /**
   * Polls immediately for runs that no orchestrator process is executing. Call this, for example, after committing a
   * transaction that used `enqueueSaga`.
   */
  wake(): void
  /**
   * Deletes the runs of this orchestrator's definitions that ended more than `retentionMs` ago, and returns their
   * number. If `work` is true, this also happens automatically every `pruneEveryMs`.
   */
  prune(): Promise<number>
  readonly counts: { readonly working: number; readonly waiting: number; readonly waiters: number }
  /**
   * Stops starting new calls, and waits up to `closeTimeoutMs` for the calls in flight. Then releases the unfinished
   * runs to other processes.
   */
  close(): Promise<void>
}
