/** The public types of an app object, which runs an app in the user's own process. */
import type { BlockedKey, DeadLetter } from '../home/contract.ts'
import type { Link, NodeAddress, OwnerStatus } from '../link/contract.ts'
import type { FollowUpList, FollowUpRef, FollowUpView } from '../link/follow-up-contract.ts'
import type { LogEngine } from '../components/log/contract.ts'
import type { QueueEngine } from '../components/queue/contract.ts'
import type { AnyCommand, Command } from '../app/command.ts'
import type { Definition } from '../app/definition.ts'
import type { AnyQuery, Query } from '../app/query.ts'

export type Outcome<Result = unknown, Code extends string = string> =
  | { readonly id: string; readonly command: string; readonly status: 'committed'; readonly position: number; readonly result: Result }
  | {
      readonly id: string
      readonly command: string
      readonly status: 'rejected'
      readonly position: number
      readonly code: Code
      readonly detail?: string
    }
  | {
      readonly id: string
      readonly command: string
      readonly status: 'failed'
      readonly position: number
      readonly code: string
      /** A generic description of the failure. `deadLetters.get(position)` returns the error that was thrown. */
      readonly detail: string
    }

export interface SubmitOptions {
  /** The command id: 1 to 128 visible ASCII characters, unique per tenant and command name. Default: a new UUID. */
  readonly id?: string | undefined
  /** The scope of the command's id and outcome. Default: 'default'. */
  readonly tenant?: string | undefined
  /** Plain data that describes the caller, in the form that the `check` function of `identify` would return. */
  readonly caller?: unknown
  /** Aborts the wait for the result. It never cancels the command itself. */
  readonly signal?: AbortSignal | undefined
}

/** A command that is stored durably and may not have an outcome yet. */
export interface Enqueued<Result = unknown, Code extends string = string> {
  readonly id: string
  outcome(options?: { readonly signal?: AbortSignal | undefined }): Promise<Outcome<Result, Code>>
}

export interface DeadLetterBox {
  list(options?: { readonly after?: number | undefined; readonly limit?: number | undefined }): Promise<DeadLetter[]>
  /** Throws 'dead-letter-unknown'. */
  get(position: number): Promise<DeadLetter>
  /**
   * Queues the dead letter's command again, ahead of the commands that are waiting behind it.
   *
   * ```ts
   * for (const { position } of await app.deadLetters.list()) {
   *   await app.deadLetters.redrive(position)
   * }
   * ```
   *
   * An id is applied only once. So if the same id has been resent in the meantime, and the resent command was applied
   * or rejected or is still waiting, the dead letter is dropped instead. The promise then resolves with 'decided' if
   * the resent command was applied or rejected, or with 'waiting' if it is still waiting. Throws 'dead-letter-unknown'.
   */
  redrive(position: number): Promise<'waiting' | 'decided' | undefined>
  /** Deletes the dead letter, and unblocks its key unless another dead letter blocks it. Throws 'dead-letter-unknown'. */
  drop(position: number): Promise<void>
  blockedKeys(): Promise<BlockedKey[]>
}

/** The stored follow-ups of an app, as `headrace scheduled` shows them. */
export interface FollowUpBox {
  /** Lists follow-ups in order of number, after the number `after`. Filters must match exactly. Default `limit`: 100. */
  list(options?: {
    readonly after?: number | undefined
    readonly limit?: number | undefined
    readonly command?: string | undefined
    readonly key?: string | undefined
    readonly name?: string | undefined
  }): Promise<FollowUpList>
  /** Throws 'follow-up-unknown'. */
  get(ref: FollowUpRef): Promise<FollowUpView>
  /** Removes a follow-up, so that it is not applied, and returns it. Throws 'follow-up-unknown' or 'follow-up-started'. */
  cancel(ref: FollowUpRef): Promise<FollowUpView>
  /**
   * Makes the next call of a failing `perform` due now, and returns the follow-up as it was. The call counts as an
   * attempt. Throws 'follow-up-unknown', 'follow-up-not-failing' or 'follow-up-running'.
   */
  retry(ref: FollowUpRef): Promise<FollowUpView>
  /**
   * Ends the attempts of a failing `perform`, as if they were used up: the command's `onPerformFailed` runs, or the
   * follow-up becomes a dead letter. The service may have done the work. Returns and throws like `retry`.
   */
  giveUp(ref: FollowUpRef): Promise<FollowUpView>
  /** Lets `perform` be called although home is a restored or moved copy. */
  allowPerform(): Promise<void>
}

export interface StartOptions {
  readonly dataDir?: string | undefined
  /**
   * Overrides the `queue` in the app's definition. The app closes the engine when it stops. Pass 'none' to stop using
   * the queue that is recorded in home. Commands that are waiting in that queue then stay there.
   */
  readonly queue?: QueueEngine | LogEngine | 'none' | undefined
}

/** An app, as returned by `defineApp`. A typed client needs to import only the app's type. */
export interface App<
  Commands extends readonly AnyCommand[] = readonly AnyCommand[],
  Queries extends readonly AnyQuery[] = readonly AnyQuery[],
> {
  readonly kind: 'headrace-app'
  /** Exists only for type inference. The property is never set at run time. */
  readonly types?: { readonly commands: Commands; readonly queries: Queries }
  readonly name: string
  readonly definition: Definition
  readonly deadLetters: DeadLetterBox
  readonly followUps: FollowUpBox
  /** How a server's routes call the app. The calls fail with 'app-not-started' until the app has started. */
  readonly link: Link
  /** Registers a server's address, before or after the app starts. Returns a function that unregisters the address. */
  listens?(address: NodeAddress): () => void
  /** Announces that a server will call `stop` after `delayMs`. The app starts its handovers, and still accepts commands. */
  announceStop?(delayMs: number): void
  /**
   * Opens the databases, runs recovery, and starts to accept commands.
   *
   * ```ts
   * await app.start({ dataDir: './data' })
   * await app.submit(buy, { sku: 'tea', buyer: 'ann', units: 2 })
   * await app.stop()
   * ```
   *
   * It can be called only once.
   */
  start(options?: StartOptions): Promise<void>
  /**
   * Stops accepting commands, finishes the work in flight and closes the app, within `stopTimeoutMs`.
   *
   * ```ts
   * process.once('SIGTERM', async () => {
   *   await app.stop()
   * })
   * ```
   *
   * Waiting commands that are stored durably are applied after the next start.
   */
  stop(): Promise<void>
  status(): Promise<OwnerStatus>
  /**
   * Submits a command and waits for its outcome.
   *
   * ```ts
   * const outcome = await app.submit(buy, { sku: 'tea', buyer: 'ann', units: 2 }, { id: 'order-1' })
   * if (outcome.status === 'committed') console.log(outcome.result.left)
   * if (outcome.status === 'rejected') console.log(outcome.code) // sold-out
   * ```
   *
   * Throws a `HeadraceError` if the command is refused or its outcome is unknown. If the error is `retryable`, resend
   * the command with the same `id`.
   */
  submit<Name extends string, Input, Output, Result, Code extends string>(
    command: Command<Name, Input, Output, Result, Code>,
    input: NoInfer<Input>,
    options?: SubmitOptions,
  ): Promise<Outcome<Result, Code>>
  /**
   * Submits a command and resolves as soon as the command is stored durably.
   *
   * ```ts
   * const enqueued = await app.enqueue(buy, { sku: 'tea', buyer: 'ann', units: 2 })
   * // The command now survives a crash.
   * const { status } = await enqueued.outcome()
   * ```
   */
  enqueue<Name extends string, Input, Output, Result, Code extends string>(
    command: Command<Name, Input, Output, Result, Code>,
    input: NoInfer<Input>,
    options?: SubmitOptions,
  ): Promise<Enqueued<Result, Code>>
  /**
   * Runs a query.
   *
   * ```ts
   * await app.submit(buy, { sku: 'tea', buyer: 'ann', units: 2 })
   * // After a command's outcome, every query sees its changes.
   * const units = await app.query(left, { sku: 'tea' })
   * ```
   *
   * The result is plain JSON data, the same as an HTTP client would receive.
   */
  query<Name extends string, Input, Output, Result>(
    query: Query<Name, Input, Output, Result>,
    input: NoInfer<Input>,
    options?: Omit<SubmitOptions, 'id'>,
  ): Promise<Result>
  /**
   * Yields the result of a query that has `live` or `key`, and then each changed result.
   *
   * ```ts
   * for await (const units of app.watch(left, { sku: 'tea' })) {
   *   if (units === 0) break
   * }
   * ```
   *
   * A slow loop skips to the newest result. The loop ends when `signal` aborts or the app stops. Until the first
   * result, it throws the same errors as `query`. After that, transient errors are retried.
   */
  watch<Name extends string, Input, Output, Result>(
    query: Query<Name, Input, Output, Result>,
    input: NoInfer<Input>,
    options?: Omit<SubmitOptions, 'id'>,
  ): AsyncIterableIterator<Result>
}
