/** The options of the in-memory database: its tables, its capabilities, and the faults and delays to inject into calls. */
import type { MemorySql } from './database.ts'
import type { MemoryStore, MemoryTable } from './store.ts'

export type MemoryCall =
  | 'begin'
  | 'statement'
  | 'prepare'
  | 'commit'
  | 'abort'
  | 'commitPrepared'
  | 'rollbackPrepared'
  | 'prepared'
  | 'marker'
  | 'settle'
  | 'decision'
  | 'decideAbort'
  | 'decisions'
  | 'forget'

/**
 * A fault to inject into a call:
 * - `refused`: the server rejects the call, and the connection stays open ('sql-conflict').
 * - `lost-before`: the connection is lost before the call takes effect.
 * - `lost-after`: the call takes effect, but the connection is lost before the response arrives.
 * - `late`: the client sees a lost connection, and the call takes effect afterwards.
 */
export type MemoryFault = 'refused' | 'lost-before' | 'lost-after' | 'late'

export interface MemoryOptions {
  readonly tables: Readonly<Record<string, MemoryTable>>
  /** Whether the database can prepare a branch for a two-phase commit. Default: true. */
  readonly canPrepare?: boolean | undefined
  /** Whether the database can store the commit decisions of global transactions. Default: true. */
  readonly canDecide?: boolean | undefined
  /**
   * The store that holds the data. Pass the same store to several handles to simulate several clients of one server.
   * Default: a new store.
   */
  readonly store?: MemoryStore | undefined
  /** Returns the fault to inject into a call, or null for no fault. Default: no faults. */
  readonly fault?: ((call: MemoryCall, gid: string) => MemoryFault | null) | undefined
  /** Returns the simulated network delay of a call in each direction, in milliseconds. Default: 0. */
  readonly delayMs?: ((call: MemoryCall) => number) | undefined
  /** Returns the delay after which a call with the `late` fault takes effect, in milliseconds. Default: 50. */
  readonly lateMs?: (() => number) | undefined
  /** How long a statement may wait for a row lock before it fails with 'row-locked', in milliseconds. Default: 1000. */
  readonly lockWaitMs?: number | undefined
  readonly pause?: ((ms: number, signal?: AbortSignal) => Promise<void>) | undefined
  /** A function that handles the statements of the `sql` template. By default, such statements are refused. */
  readonly sql?: MemorySql | undefined
}
