/** Defines what live queries need from the query service, and from the code that delivers results to one watcher. */
import type { QueryMessage } from '../link/contract.ts'
import type { Sender } from '../app/identify-caller.ts'
import type { HeadraceError } from '../std/errors/errors.ts'

export interface QuerySource {
  /** Checks the caller and the input, and returns the query's key. Throws 'query-not-watchable' if the query is not cached. */
  keyOf(message: QueryMessage): Promise<string>
  /** Reads a result from the databases, and never from the cache. */
  load(message: QueryMessage): Promise<LoadedBody>
  /** Resolves when the listeners have received the invalidations of all commits so far. Returns null if they already have. */
  waitUntilFresh(): Promise<void> | null
  /** Returns true while a result may change without an invalidation. */
  isBypassed(key: string): boolean
  /** Null stands for all keys. Returns a function that removes the listener. */
  onInvalidate(listener: (keys: Iterable<string> | null) => void): () => void
}

export interface LoadedBody {
  /** JSON text on one line. */
  readonly body: string
  /** What a query with `live` has read. */
  readonly reads?: {
    /** The memory that `watch` needs. */
    readonly bytes: number
    /**
     * Calls `onChange` at the next write that may affect the reads, and returns a function that cancels the call. Returns
     * null if there has been such a write since the load began.
     */
    watch(onChange: () => void): (() => void) | null
  }
}

/** All watchers of a query and key receive the same object. */
export interface Result {
  readonly digest: string
  /** JSON text on one line. */
  readonly body: string
}

export interface Watcher {
  /** False while the reader is behind. The watcher calls `Subscription.deliver` when its reader has caught up. */
  readonly isWritable: boolean
  /** Determines the caller's identity again. Throws if the caller has lost access. */
  identify(): Sender | Promise<Sender>
  send(result: Result): void
  /** Called at most once. No result follows. */
  end(error: HeadraceError): void
}

/** A rejection takes the place of a result, so it concerns all who would have shared that result. */
export const isQueryRejection = ({ code }: HeadraceError): boolean => code === 'query-rejected'

/** Returns true if an error concerns one caller or input, so that the other watchers of the key can go on. */
export const isCallerError = (error: HeadraceError): boolean => error.status < 500 && error.status !== 429 && !isQueryRejection(error)
