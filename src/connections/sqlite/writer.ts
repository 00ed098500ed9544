/**
 * The one way to write to a SQLite file: a connection with one transaction at a time.
 *
 * A transaction begins with the write lock, so that it never fails later for
 * another's sake. One that does not await is `transaction`. One that stays open
 * across an `await` begins by `beginInTurn`: others of this process stand in line for it
 * (write-queue.ts). Other processes are waited for by timer (busy-retry.ts).
 *
 * What must hold: after an fsync that failed, nothing is written. The kernel has
 * marked the pages clean, so that a later fsync would succeed and say nothing of
 * them. Whoever opens the file again begins with what is there. SQLite's own
 * checkpoints keep such a failure to themselves, so the log is moved from here.
 */
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { type OpenOptions, openDatabase, type Synchronous } from './file.ts'
import { retryWhileBusy } from './busy-retry.ts'
import { mayBeFailedSync, sqliteError } from './errors.ts'
import { acquireTurn, type TurnOptions, waitAbortedError } from './write-queue.ts'

/** How long the thread itself waits for another process, in milliseconds; longer waits leave the event loop free. */
const busyMs = 5
/** Pages of the log after which it is moved into the file, as SQLite would. */
const walPagesMax = 1_000
/** A log that was short is not looked at again for so long, in milliseconds. */
const walCheckMs = 5

export interface WriterOptions extends Omit<OpenOptions, 'readOnly'> {
  /** Of whoever has the file. When it is over nothing begins, and who waits gets its refusal. */
  readonly lifetime?: Lifetime
  /** The log is moved by `checkpoint` alone. */
  readonly ownCheckpoints?: boolean
}

/** Pages of the log, and those of them that the file has. Both are -1 while another program moves the log. */
export interface WalPages {
  readonly log: number
  readonly checkpointed: number
}

export class SqliteWriter {
  /** For messages. */
  readonly name: string
  /** For statements. Transactions begin and end by the methods here. */
  readonly database: DatabaseSyncInstance
  readonly lifetime: Lifetime
  /** What all connections to the file have in common. */
  readonly #fileKey: unknown
  readonly #statements = new Map<string, StatementSyncInstance>()
  #synchronous: Synchronous
  /** On `performance.now()`. */
  #nextWalCheckAt: number
  #endTurn: (() => void) | null = null
  /** Why nothing is written any more. */
  #stopError: HeadraceError | null = null

  /** Opens the file. Throws what `openDatabase` throws. */
  constructor(name: string, path: string, { lifetime = new Lifetime(), ownCheckpoints = false, ...options }: WriterOptions) {
    this.name = name
    this.lifetime = lifetime
    this.database = openDatabase(name, path, { busyTimeoutMs: busyMs, ...options })
    this.database.exec('pragma wal_autocheckpoint = 0')
    this.#fileKey = this.database.location() ?? this
    this.#synchronous = options.synchronous
    this.#nextWalCheckAt = ownCheckpoints ? Number.POSITIVE_INFINITY : 0
  }

  /** For a user that is being opened: when a text does not fit the file, it is closed. */
  prepare<Name extends string>(texts: Readonly<Record<Name, string>>): Readonly<Record<Name, StatementSyncInstance>> {
    try {
      const prepared = Object.entries<string>(texts).map(([name, text]) => [name, this.database.prepare(text)])
      return Object.fromEntries(prepared) as Record<Name, StatementSyncInstance>
    } catch (error) {
      this.close()
      throw sqliteError(this.name, error)
    }
  }

  /** Throws when nothing may be written any more. */
  check(): void {
    if (this.#stopError !== null) throw this.#stopError
    this.lifetime.throwIfClosed()
  }

  /** Runs `read` on what this connection sees. */
  read<T>(read: () => T): T {
    this.lifetime.throwIfClosed()
    try {
      return read()
    } catch (error) {
      throw sqliteError(this.name, error)
    }
  }

  /** Whether the next commits wait for the disk. Between transactions. */
  setSynchronous(level: Synchronous): void {
    if (level === this.#synchronous) return
    this.check()
    this.database.exec(`pragma synchronous = ${level}`)
    this.#synchronous = level
  }

  /** Runs `action`, and again while others write to the file, until `deadline` on `performance.now()`. Throws 'sql-busy' then. */
  whenFree<T>(deadline: number, action: () => T): Promise<T> {
    return retryWhileBusy(this.name, deadline, action, this.lifetime.signal)
  }

  /** All of `write` or nothing. Throws 'sql-busy' while others write: see `whenFree`. */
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
   * Waits for the turn, and runs `begin` when the file is free; the turn ends with
   * the transaction. Throws 'sql-busy' after `waitMs`, and what `acquireTurn` throws.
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

  /** Runs `action` as `whenFree` does, while no transaction of this process is open across an `await`. */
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

  /** One try. Throws 'sql-busy' while others write. */
  begin(): void {
    this.check()
    if (performance.now() >= this.#nextWalCheckAt) this.#checkpointIfLarge()
    try {
      this.#statement('begin immediate').run()
    } catch (error) {
      throw this.handleError(error)
    }
  }

  /** When it throws, the transaction is undone here; after 'storage-failed' the disk may have it all the same. */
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

  /** Undoes the transaction, unless there is none: SQLite undoes one by itself on some errors. Never throws. */
  rollback(): void {
    try {
      if (this.database.isOpen && this.database.isTransaction) this.database.exec('rollback')
    } catch (error) {
      this.stop('could not roll back a transaction', sqliteError(this.name, error))
    }
    this.#endTurn?.()
    this.#endTurn = null
  }

  /** Moves the log into the file as far as readers let it; 'noop' only looks, and 'truncate' empties it, too. */
  checkpoint(mode: 'noop' | 'passive' | 'truncate'): WalPages {
    this.check()
    try {
      return this.#statement(checkpoints[mode]).get() as WalPages
    } catch (error) {
      throw this.handleError(error)
    }
  }

  /** The error of a statement that writes, as one of the table. Any of them may sync: a transaction that outgrows its memory spills into the log. */
  handleError(error: unknown): HeadraceError {
    const known = sqliteError(this.name, error)
    if (mayBeFailedSync(known)) this.stop('could not be synced to disk', known)
    return known
  }

  /** From now on `check` throws 'storage-failed'. */
  stop(what: string, cause: HeadraceError): void {
    this.#stopError ??= new HeadraceError(
      'storage-failed',
      `SQLite '${this.name}' ${what} (${cause.message}). This process no longer writes to the file. Check the disk, then restart the process.`,
      { details: { database: this.name }, cause },
    )
  }

  /** Undoes the transaction that is open: the driver would keep its lock. */
  close(): void {
    this.rollback()
    // The driver keeps a connection while there are statements of it.
    this.#statements.clear()
    try {
      if (this.database.isOpen) this.database.close()
    } catch (error) {
      throw sqliteError(this.name, error)
    }
  }

  /** A long log is tried before each transaction, until one begins it anew. */
  #checkpointIfLarge(): void {
    try {
      if (this.#hasLargeWal()) this.checkpoint('passive')
      else this.#nextWalCheckAt = performance.now() + walCheckMs
    } catch {
      // A full disk, or a file that is busy: everything stays in the log for now.
      this.check()
    }
  }

  /** The schema of a user may attach further files, and a checkpoint tells of the first one alone. */
  #hasLargeWal(): boolean {
    if (this.checkpoint('noop').log >= walPagesMax) return true
    const files = this.#statement('pragma database_list').all() as { readonly name: string; readonly file: string }[]
    return files.slice(1).some(({ name, file }) => {
      const pragma = `pragma "${name.replaceAll('"', '""')}".wal_checkpoint(noop)`
      return file !== '' && (this.#statement(pragma).get() as WalPages).log >= walPagesMax
    })
  }

  #statement(text: string): StatementSyncInstance {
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
