/** An app as its user holds it: defined, started, written to and asked in the user's own process. */
import type { AppStatus, InPartition, OldApp, Receipt } from '../deprecated/app/contract.ts'
import type { BlockedKey, DeadLetter } from '../home/contract.ts'
import type { Link, NodeAddress } from '../link/contract.ts'
import type { LogEngine } from '../command-log/contract.ts'
import type { QueueEngine } from '../queue/contract.ts'
import type { AnyCommand, Command } from './command.ts'
import type { Definition } from './definition.ts'
import type { AnyQuery, Query } from './query.ts'

/** The outcome of a command, as a document. */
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
      /** In general words. What was thrown is in `deadLetters.get(position)`. */
      readonly detail: string
    }

export interface SubmitOptions {
  /** 1 to 128 visible ASCII characters, unique per tenant and command. Default: a new UUID. */
  readonly id?: string | undefined
  /** Default: 'default'. */
  readonly tenant?: string | undefined
  /** Who sends it, as `check` of `identify` would tell: plain data. */
  readonly caller?: unknown
  /** Stops the waiting, never the command. */
  readonly signal?: AbortSignal | undefined
}

/** A command that is safe on disk and may have no outcome yet. */
export interface Enqueued<Result = unknown, Code extends string = string> {
  readonly id: string
  /** Waits for the outcome. */
  outcome(options?: { readonly signal?: AbortSignal | undefined }): Promise<Outcome<Result, Code>>
}

export interface DeadLetterBox {
  list(options?: { readonly after?: number | undefined; readonly limit?: number | undefined }): Promise<(DeadLetter & InPartition)[]>
  /** Throws 'dead-letter-unknown'. */
  get(position: number): Promise<DeadLetter & InPartition>
  /**
   * Lets the command be tried again, ahead of what waits behind it. When its id
   * was sent again since, and that command was applied or rejected ('decided') or
   * waits ('waiting'), the dead letter is only dropped, since an id applies once:
   * then it resolves with that word. Throws 'dead-letter-unknown'.
   */
  redrive(position: number): Promise<'waiting' | 'decided' | undefined>
  /** Gives it up and lets its key go on. Throws 'dead-letter-unknown'. */
  drop(position: number): Promise<void>
  blockedKeys(): Promise<(BlockedKey & InPartition)[]>
}

export interface StartOptions {
  readonly dataDir?: string | undefined
  /** Instead of the queue of the definition; 'none' leaves the one that home was used with, and what waits there. The app closes it. */
  readonly queue?: QueueEngine | LogEngine | 'none' | undefined
}

/** The type parameters carry the commands and queries to a typed client, which imports the type of the app alone. */
export interface App<
  Commands extends readonly AnyCommand[] = readonly AnyCommand[],
  Queries extends readonly AnyQuery[] = readonly AnyQuery[],
> extends OldApp {
  readonly kind: 'headrace-app'
  /** Types only; never present. */
  readonly types?: { readonly commands: Commands; readonly queries: Queries }
  readonly name: string
  readonly definition: Definition
  readonly deadLetters: DeadLetterBox
  /** What the routes of a server speak to. It answers 'app-not-started' until the app is started. */
  readonly link: Link
  /** How a server tells where it listens for this app, before or after the start. Returns the way to take it back. */
  listens?(address: NodeAddress): () => void
  /** Opens the databases, recovers, and takes commands. Once. */
  start(options?: StartOptions): Promise<void>
  /** Stops taking, finishes what is in flight, and closes; within stopTimeoutMs. What is safe on disk goes on at the next start. */
  stop(): Promise<void>
  status(): Promise<AppStatus>
  /** Submits a command and waits for its outcome. */
  submit<Name extends string, Input, Output, Result, Code extends string>(
    command: Command<Name, Input, Output, Result, Code>,
    input: NoInfer<Input>,
    options?: SubmitOptions,
  ): Promise<Outcome<Result, Code>>
  /** Submits a command and returns once it is safe on disk. */
  enqueue<Name extends string, Input, Output, Result, Code extends string>(
    command: Command<Name, Input, Output, Result, Code>,
    input: NoInfer<Input>,
    options?: SubmitOptions,
  ): Promise<Enqueued<Result, Code> & Receipt>
  /** Runs a query. Its answer is plain data, as a caller over HTTP gets it. */
  query<Name extends string, Input, Output, Result>(
    query: Query<Name, Input, Output, Result>,
    input: NoInfer<Input>,
    options?: Omit<SubmitOptions, 'id'>,
  ): Promise<Result>
}
