/** What statements, sessions and the server know of each other. */
import type { Socket } from '../net/socket.ts'
import type { Process } from '../world.ts'
import type { Locks } from './locks.ts'
import type { Key, Settings, SqlError, Transaction } from './transaction.ts'
import type { Columns, Row } from './wire.ts'

export type Table = Map<string | number, Row>

/** A table of the app. Without a key it takes everything, so that what is done twice is seen. */
export interface AppTable {
  readonly key: string | null
  readonly columns: Readonly<Record<string, 'text' | 'int'>>
}

export interface Result {
  readonly columns?: Columns
  readonly rows?: readonly Row[]
  /** `SELECT` and the number of rows, unless given. */
  readonly tag?: string
}

/** What a statement yields when it has to wait: calls `resume` later, with the error that ended the wait. */
export type Wait = (resume: (error?: SqlError) => void) => void
export type Values = readonly (string | null)[]
export type Statement = (session: Session, values: Values) => Generator<Wait, Result, void>

export interface Server {
  readonly name: string
  readonly schema: Readonly<Record<string, AppTable>>
  readonly sessions: Set<Session>
  readonly locks: Locks
  /** By the name that it was prepared under. */
  readonly prepared: Map<string, Transaction>
  readonly process: Process
  readonly startedAt: number
  readonly commitMsMax: number
  readonly isDiskFull: boolean
  readonly afterStatement: ((session: Session, text: string) => void) | null
  table(name: string): Table
  /** For processes, and for rows without a key. */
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
  /** Advisory locks of the session. */
  readonly advisoryLocks: Set<string>
  /** Ends with an error what the session waits for. */
  readonly interrupt: ((error: SqlError) => void) | null
  begin(): void
  /** Throws in a transaction that has failed: nothing runs there but its end. */
  assertNotAborted(): void
  commit(): Generator<Wait, void, void>
  /** The transaction outlives the session, until somebody ends it by this name. */
  prepare(name: string): Generator<Wait, void, void>
  /** Ends the transaction, and gives its locks to who waits for them. */
  rollback(): void
  /** By an administrator, or a time limit. A commit that is under way comes to its end. */
  terminate(code?: string): void
  /** Waits for a row, as long as the session may. */
  lock(table: string, key: Key, shared?: boolean): Generator<Wait, void, void>
  /** A row, as this transaction sees it. */
  get(table: string, key: Key): Row | undefined
  all(table: string): Row[]
  /** Returns whether a row was written; `onConflict` says what becomes of one that is there. */
  insert(table: string, key: Key, row: Row, constraint: string, onConflict?: (before: Row) => Row | null): Generator<Wait, boolean, void>
  /** Returns the row from before, or null when `next` leaves it as it is; a row of null is deleted. */
  change(table: string, key: Key, next: (row: Row) => Row | null | undefined): Generator<Wait, Row | null, void>
}
