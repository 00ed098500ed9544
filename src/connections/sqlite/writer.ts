/**
 * All writes to a SQLite file go through `SqliteWriter`, a connection that runs one transaction at a time.
 *
 * A transaction acquires the write lock when it begins, so another writer cannot make it fail later. Use `transaction`
 * for a synchronous transaction. Use `beginInTurn` for a transaction that stays open across an `await`: other writers
 * in this process then queue behind it (write-queue.ts). Waits for other processes use retries on a timer
 * (busy-retry.ts).
 *
 * Invariant: nothing is written after a failed fsync. The kernel has marked the affected pages as clean, so a later
 * fsync would succeed without reporting their loss. The next connection that opens the file starts from the data that
 * is actually there. SQLite's automatic checkpoints hide a failed fsync, so this class runs the checkpoints of the
 * write-ahead log (WAL) itself.
 */
import type { DatabaseSync, StatementSync } from 'node:sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { type OpenOptions, openDatabase, type Synchronous } from './file.ts'
import { retryWhileBusy } from './busy-retry.ts'
import { mayBeFailedSync, sqliteError } from './errors.ts'
import { acquireTurn, type TurnOptions, waitAbortedError } from './write-queue.ts'

/** How long the thread blocks for another process. Longer waits are asynchronous, so that the event loop stays free. */
const busyMs = 5
/** This many pages trigger a checkpoint, as with SQLite's automatic checkpoints. */
const walPagesMax = 1_000
/** After the WAL was found to be small, its size is not checked again for this many milliseconds. */
const walCheckMs = 5

export interface WriterOptions extends Omit<OpenOptions, 'readOnly'> {
  /** Once this lifetime has ended, no transaction can begin, and waiting callers are rejected with its closed error. */
  readonly lifetime?: Lifetime
  /** If true, the caller must call `checkpoint` itself. */
  readonly ownCheckpoints?: boolean
}

/**
 * The number of pages in the WAL, and how many of them have been copied to the database file. Both are -1 while another
 * program is running a checkpoint.
 */
export interface WalPages {
  readonly log: number
  readonly checkpointed: number
}

export class SqliteWriter {
  readonly name: string
  /** Begin and end transactions only through the methods of this class. */
  readonly database: DatabaseSync
  readonly lifetime: Lifetime
  /** Identifies the file in the write queue. All connections to the same file have the same key. */
  readonly #fileKey: unknown
  readonly #statements = new Map<string, StatementSync>()
  #synchronous: Synchronous
  #nextWalCheckAt: number
  #endTurn: (() => void) | null = null
  /** The error that permanently stopped all writes. Null while writing is allowed. */
  #stopError: HeadraceError | null = null

  /** Throws the same errors as `openDatabase`. */
  constructor(name: string, path: string, { lifetime = new Lifetime(), ownCheckpoints = false, ...options }: WriterOptions) {
    this.name = name
    this.lifetime = lifetime
    this.database = openDatabase(name, path, { busyTimeoutMs: busyMs, ...options })
    this.database.exec('pragma wal_autocheckpoint = 0')
    this.#fileKey = this.database.location() ?? this
    this.#synchronous = options.synchronous
    this.#nextWalCheckAt = ownCheckpoints ? Number.POSITIVE_INFINITY : 0
  }

  /** For a component that is being opened. If a statement cannot be prepared, closes the writer and throws. */
  prepare<Name extends string>(texts: Readonly<Record<Name, string>>): Readonly<Record<Name, StatementSync>> {
    try {
      const prepared = Object.entries<string>(texts).map(([name, text]) => [name, this.database.prepare(text)])
      return Object.fromEntries(prepared) as Record<Name, StatementSync>
    } catch (error) {
      this.close()
      throw sqliteError(this.name, error)
    }
  }

  /** Throws if writing is no longer allowed, because of a storage failure or because the lifetime has ended. */
  check(): void {
    if (this.#stopError !== null) throw this.#stopError
    this.lifetime.throwIfClosed()
  }

  read<T>(read: () => T): T {
    this.lifetime.throwIfClosed()
    try {
      return read()
    } catch (error) {
      throw sqliteError(this.name, error)
    }
  }

  /** Sets whether the following commits wait for an fsync. Call this only between transactions. */
  setSynchronous(level: Synchronous): void {
    if (level === this.#synchronous) return
    this.check()
    this.database.exec(`pragma synchronous = ${level}`)
    this.#synchronous = level
  }

  /** Retries `action` while another connection is writing. Throws 'sql-busy' after `deadline`, a `performance.now()` time. */
  whenFree<T>(deadline: number, action: () => T): Promise<T> {
    return retryWhileBusy(this.name, deadline, action, this.lifetime.signal)
  }

  /** Throws 'sql-busy' if another connection is writing. Use `whenFree` to retry in that case. */
  transaction<T>(write: () => T): T {
    this.begin()
    try {
      const result = write()
      this.commit()
      return result
    } catch (error) {
      this.rollback()
      throw this.handleError(error)
    }
  }

  /**
   * Waits behind the other writers of this process, then begins a transaction as soon as the file is unlocked. The next
   * writer may proceed when the transaction ends. Throws 'sql-busy' after `waitMs`, and any error of `acquireTurn`.
   */
  async beginInTurn(options: TurnOptions): Promise<void> {
    const { waitMs, signal } = options
    const deadline = performance.now() + waitMs
    const endTurn = await acquireTurn(this.#fileKey, this, options)
    const begin = (): void => {
      if (signal?.aborted === true) throw waitAbortedError(this.name, signal)
      this.begin()
      this.#endTurn = endTurn
    }
    try {
      await retryWhileBusy(this.name, deadline, begin, signal ?? this.lifetime.signal)
    } catch (error) {
      endTurn()
      throw error
    }
  }

  /** Like `whenFree`, but first waits for the turn, so that no transaction of this process is open across an `await`. */
  async inTurn<T>(waitMs: number, action: () => T): Promise<T> {
    const deadline = performance.now() + waitMs
    const endTurn = await acquireTurn(this.#fileKey, this, { gid: null, waitMs })
    try {
      return await this.whenFree(deadline, () => {
        this.check()
        return action()
      })
    } catch (error) {
      throw this.handleError(error)
    } finally {
      endTurn()
    }
  }

  /** Makes a single attempt to begin a transaction. Throws 'sql-busy' if another connection is writing. */
  begin(): void {
    this.check()
    if (performance.now() >= this.#nextWalCheckAt) this.#checkpointIfLarge()
    try {
      this.#statement('begin immediate').run()
    } catch (error) {
      throw this.handleError(error)
    }
  }

  /** A commit that throws is rolled back on this connection. After 'storage-failed', it may still have reached the disk. */
  commit(): void {
    try {
      if (this.#stopError !== null) throw this.#stopError
      this.#statement('commit').run()
    } catch (error) {
      throw this.handleError(error)
    } finally {
      this.rollback()
    }
  }

  /** SQLite itself rolls back after some errors, so there may be no open transaction. Never throws. */
  rollback(): void {
    try {
      if (this.database.isOpen && this.database.isTransaction) this.database.exec('rollback')
    } catch (error) {
      this.stop('could not roll back a transaction', sqliteError(this.name, error))
    }
    this.#endTurn?.()
    this.#endTurn = null
  }

  /**
   * Copies the WAL into the database file, as far as active readers allow. The mode 'noop' only reports the page
   * counts, and 'truncate' also empties the WAL.
   */
  checkpoint(mode: 'noop' | 'passive' | 'truncate'): WalPages {
    this.check()
    try {
      return this.#statement(checkpoints[mode]).get() as unknown as WalPages
    } catch (error) {
      throw this.handleError(error)
    }
  }

  /**
   * Converts the error of a write statement to a `HeadraceError`, and stops all further writes if an fsync may have
   * failed. Any write statement can cause an fsync, because a transaction that exceeds the page cache spills into the
   * WAL.
   */
  handleError(error: unknown): HeadraceError {
    const known = sqliteError(this.name, error)
    if (mayBeFailedSync(known)) this.stop('could not be synced to disk', known)
    return known
  }

  /** Stops all further writes. After this call, `check` throws 'storage-failed'. */
  stop(what: string, cause: HeadraceError): void {
    this.#stopError ??= new HeadraceError(
      'storage-failed',
      `SQLite '${this.name}' ${what} (${cause.message}). This process no longer writes to the file. Check the disk, then restart the process.`,
      { details: { database: this.name }, cause },
    )
  }

  /** Rolls back an open transaction, which also ends its turn. */
  close(): void {
    this.rollback()
    try {
      if (this.database.isOpen) this.database.close()
    } catch (error) {
      throw sqliteError(this.name, error)
    }
  }

  /** The checkpoint is repeated before each transaction, until a transaction restarts the WAL from its beginning. */
  #checkpointIfLarge(): void {
    try {
      if (this.#hasLargeWal()) this.checkpoint('passive')
      else this.#nextWalCheckAt = performance.now() + walCheckMs
    } catch {
      // The checkpoint failed, for example because the disk is full or the file is busy. The data stays in the WAL for now.
      this.check()
    }
  }

  /** Also looks at the files that the user's schema attaches, because a checkpoint reports the pages of the first file only. */
  #hasLargeWal(): boolean {
    if (this.checkpoint('noop').log >= walPagesMax) return true
    const files = this.#statement('pragma database_list').all() as { readonly name: string; readonly file: string }[]
    return files.slice(1).some(({ name, file }) => {
      const pragma = `pragma "${name.replaceAll('"', '""')}".wal_checkpoint(noop)`
      return file !== '' && (this.#statement(pragma).get() as unknown as WalPages).log >= walPagesMax
    })
  }

  #statement(text: string): StatementSync {
    const known = this.#statements.get(text)
    if (known !== undefined) return known
    const statement = this.database.prepare(text)
    this.#statements.set(text, statement)
    return statement
  }
}

const checkpoints = {
  noop: 'pragma wal_checkpoint(noop)',
  passive: 'pragma wal_checkpoint(passive)',
  truncate: 'pragma wal_checkpoint(truncate)',
} as const
