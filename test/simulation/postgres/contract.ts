/** The interfaces between the statements, the sessions and the server of the simulated PostgreSQL. */
import type { Socket } from '../net/socket.ts'
import type { Process } from '../world.ts'
import type { Locks } from './locks.ts'
import type { Key, Settings, SqlError, Transaction } from './transaction.ts'
import type { Columns, Row } from './wire.ts'

export type Table = Map<string | number, Row>

/** A table of the simulated app. A table without a key accepts duplicate rows, which makes a command that was applied twice visible. */
export interface AppTable {
  readonly key: string | null
  readonly columns: Readonly<Record<string, 'text' | 'int'>>
}

export interface Result {
  readonly columns?: Columns
  readonly rows?: readonly Row[]
  /** The command tag of the result. Defaults to `SELECT` followed by the number of rows. */
  readonly tag?: string
}

/**
 * A statement yields this function when it has to wait. The function calls `resume` when the wait ends, and passes an
 * error if the wait failed.
 */
export type Wait = (resume: (error?: SqlError) => void) => void
export type Values = readonly (string | null)[]
export type Statement = (session: Session, values: Values) => Generator<Wait, Result, void>

export interface Server {
  /** The number of partitions that have a schema. */
  readonly partitionCount: number
  readonly name: string
  readonly schema: Readonly<Record<string, AppTable>>
  readonly sessions: Set<Session>
  readonly locks: Locks
  /** The prepared transactions, keyed by the identifier given to PREPARE TRANSACTION. */
  readonly prepared: Map<string, Transaction>
  readonly process: Process
  readonly startedAt: number
  readonly commitMsMax: number
  readonly isDiskFull: boolean
  readonly afterStatement: ((session: Session, text: string) => void) | null
  table(name: string): Table
  /** Returns a unique number, which is used as the process id of a session or to identify a row in a table without a key. */
  nextId(): number
  apply(transaction: Transaction): void
}

export interface Session {
  readonly server: Server
  readonly host: string
  readonly pid: number
  readonly socket: Socket
  readonly transaction: Transaction | null
  readonly settings: Settings
  /** The session-level advisory locks that this session holds. */
  readonly advisoryLocks: Set<string>
  /** Aborts the session's current lock wait with the given error. Null if the session is not waiting for a lock. */
  readonly interrupt: ((error: SqlError) => void) | null
  begin(): void
  /** Throws if the transaction has failed. A failed transaction accepts only the statements that end it. */
  assertNotAborted(): void
  commit(): Generator<Wait, void, void>
  /** Prepares the transaction. It then outlives the session, until any session commits it or rolls it back under this name. */
  prepare(name: string): Generator<Wait, void, void>
  /** Ends the transaction, and grants its locks to the transactions that are waiting for them. */
  rollback(): void
  /** Terminates the session, as an administrator or a timeout would. A commit in progress finishes first. */
  terminate(code?: string): void
  /** Locks a row. Waits for the lock if necessary, up to the session's timeouts. */
  lock(table: string, key: Key, shared?: boolean): Generator<Wait, void, void>
  /** Returns a row as the current transaction sees it. */
  get(table: string, key: Key): Row | undefined
  all(table: string): Row[]
  /** Writes or deletes a row without locking it. */
  write(table: string, key: Key, row: Row | null): void
  /**
   * Inserts a row, and returns true if a row was written. If the key already exists, `onConflict` returns the
   * replacement row, or null to keep the existing row.
   */
  insert(table: string, key: Key, row: Row, constraint: string, onConflict?: (before: Row) => Row | null): Generator<Wait, boolean, void>
  /**
   * Replaces a row with the result of `next`, and returns the old row. If `next` returns null, the row is deleted. If
   * the row is missing or `next` returns undefined, nothing changes and null is returned.
   */
  change(table: string, key: Key, next: (row: Row) => Row | null | undefined): Generator<Wait, Row | null, void>
}
