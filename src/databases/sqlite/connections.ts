/**
 * Manages the connections to a SQLite file that a transaction coordinator uses. Other processes may use the same file.
 *
 * There is one connection for writing, and one read-only connection.
 *
 * Invariants:
 * - Every commit is on disk when it returns (WAL, synchronous=FULL).
 * - Reads return only data that is on disk. A WAL left by an earlier process may contain a commit whose fsync failed,
 *   so the WAL is first checkpointed into the file with fsync.
 * - After the fsync of a commit has failed, this process refuses all further reads and writes. The next process that
 *   opens the file finds out whether the commit survived.
 */
import { dirname } from 'node:path'
import type { DatabaseSync } from 'node:sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { makeFolder } from '../../std/os/private-files.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { retryWhileBusy } from '../../connections/sqlite/busy-retry.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { abortError } from '../sql/abort-error.ts'
import { openDatabase, setUpFile } from '../../connections/sqlite/file.ts'
import type { TurnOptions } from '../../connections/sqlite/write-queue.ts'
import { SqliteWriter } from '../../connections/sqlite/writer.ts'
import { SystemTableStatements, refuseAppFile } from './system-tables/statements.ts'
import { systemTables } from './system-tables/tables.ts'
import { stepsSetUp } from '../../connections/sqlite/migration-steps.ts'
import { applyUserSchema, type Schema } from './user-schema.ts'
import { DatabaseMethods } from './methods/database-methods.ts'

/** How long SQLite may block the thread for another process's lock. Longer waits are asynchronous. */
const busyTimeoutMs = 2
/** Applies to opening the file, and to a read while another process has locked the whole file. */
const openWaitMs = 2_000
/** How long database calls may block the event loop before they yield to other work. */
const blockingMsMax = 4
const cacheKiB = 16 * 1024

export interface ConnectionsOptions {
  readonly name: string
  readonly path: string
  readonly schema: Schema | null
}

interface OpenConnections {
  readonly writer: SqliteWriter
  readonly reader: DatabaseSync
  readonly writeMethods: DatabaseMethods
  readonly readMethods: DatabaseMethods
  /** `systemTables` uses the writer connection, and `committedTables` the read-only connection. */
  readonly systemTables: SystemTableStatements
  readonly committedTables: SystemTableStatements
}

/** An open write transaction. Finish it with `Connections.commit`, or with `writer.rollback()`. */
export type WriteTransaction = Pick<OpenConnections, 'writer' | 'writeMethods' | 'systemTables'>

export class Connections {
  readonly name: string
  readonly lifetime: Lifetime
  readonly #options: ConnectionsOptions
  #connections: Promise<OpenConnections> | null = null
  #blockingSince = 0

  constructor(options: ConnectionsOptions) {
    this.#options = options
    const { name } = options
    this.name = name
    this.lifetime = new Lifetime(
      () => new HeadraceError('engine-unavailable', `SQLite '${name}' is closed in this process.`, { details: { database: name } }),
    )
  }

  /** Opens the file and creates its tables on first use. If opening fails, the next call retries. */
  async open(): Promise<OpenConnections> {
    this.lifetime.throwIfClosed()
    if (this.#connections === null) {
      const opening = this.#open()
      this.#connections = opening
      opening.catch(() => {
        if (this.#connections === opening) this.#connections = null
      })
    }
    const opened = await this.#connections
    opened.writer.check()
    return opened
  }

  /** Creates or upgrades Headrace's tables and applies the user's schema, in the same way as when the file is opened. */
  async migrate(): Promise<void> {
    const { writer } = await this.open()
    await this.lifetime.call(() => writer.inTurn(openWaitMs, () => this.#setUp(writer)))
  }

  /**
   * Waits for the other writers in this process, and then acquires SQLite's write lock. Throws 'sql-busy' if the wait
   * exceeds `waitMs`, or an abort error if the signal is aborted.
   */
  async begin(options: TurnOptions): Promise<WriteTransaction> {
    const opened = await this.open()
    try {
      await opened.writer.beginInTurn(options)
    } catch (error) {
      throw options.signal?.aborted === true ? abortError(`SQLite '${this.name}'`, options.signal) : error
    }
    return opened
  }

  /** Commits the transaction. If this throws, nothing was committed, unless the error is 'transaction-unknown'. */
  commit({ writer }: WriteTransaction, gid: string): void {
    try {
      writer.commit()
    } catch (error) {
      const mapped = sqliteError(this.name, error)
      if (mapped.code !== 'storage-failed') throw mapped
      // The commit may have been written to the WAL, but it is unknown whether it has reached the disk.
      writer.stop('could not write a commit to disk', mapped)
      throw new HeadraceError(
        'transaction-unknown',
        `The disk failed during the commit of '${gid}' on SQLite '${this.name}'. The result of the commit is unknown until the file is opened again.`,
        { details: { database: this.name, gid }, cause: mapped },
      )
    }
  }

  /** Runs `write` in a separate transaction, and resolves when the commit is on disk. */
  async write<T>(gid: string, waitMs: number, write: (systemTables: SystemTableStatements) => T): Promise<T> {
    const transaction = await this.begin({ gid: null, waitMs })
    let result: T
    try {
      this.lifetime.throwIfClosed()
      result = write(transaction.systemTables)
    } catch (error) {
      transaction.writer.rollback()
      throw transaction.writer.handleError(error)
    }
    this.commit(transaction, gid)
    await this.yieldIfDue()
    return result
  }

  /** Runs `read` on the read-only connection, which sees only committed data. */
  async read<T>(read: (connections: Pick<OpenConnections, 'readMethods' | 'committedTables'>) => T): Promise<T> {
    const connections = await this.open()
    const { writer } = connections
    const result = await writer.whenFree(performance.now() + openWaitMs, () => {
      writer.check()
      return read(connections)
    })
    await this.yieldIfDue()
    return result
  }

  /** All SQLite calls are synchronous, so the event loop must get a turn after `blockingMsMax`. */
  async yieldIfDue(): Promise<void> {
    const now = performance.now()
    if (this.#blockingSince === 0) {
      this.#blockingSince = now
      // Reset the measurement of blocking time as soon as the event loop runs again.
      setImmediate(() => {
        this.#blockingSince = 0
      })
    } else if (now - this.#blockingSince > blockingMsMax) await new Promise(setImmediate)
  }

  /** Closes both connections, and rolls back the open transaction, if any. */
  close(): Promise<void> {
    return this.lifetime.close(async () => {
      await this.lifetime.settled()
      const connections = await this.#connections?.catch(() => null)
      if (connections === null || connections === undefined) return
      connections.reader.close()
      connections.writer.close()
    })
  }

  async #open(): Promise<OpenConnections> {
    const { name, path } = this.#options
    const deadline = performance.now() + openWaitMs
    try {
      makeFolder(dirname(path))
    } catch (error) {
      const reason = errorMessage(error)
      throw new HeadraceError('data-unreadable', `The folder of SQLite '${name}' cannot be used: ${reason}.`, { cause: error })
    }
    const settings = { synchronous: 'full', cacheKiB, busyTimeoutMs } as const
    const whenFree = <T>(open: () => T): Promise<T> =>
      retryWhileBusy(name, deadline, () => {
        this.lifetime.throwIfClosed()
        return open()
      })
    const writer = await whenFree(() => new SqliteWriter(name, path, { ...settings, lifetime: this.lifetime }))
    try {
      this.#assertWalMode(writer.database)
      await this.#setUpOnOpen(writer)
      const reader = await whenFree(() => openDatabase(name, path, { ...settings, readOnly: true }))
      return {
        writer,
        reader,
        writeMethods: new DatabaseMethods(name, writer.database),
        readMethods: new DatabaseMethods(name, reader, { readOnly: true }),
        systemTables: new SystemTableStatements(name, writer.database),
        committedTables: new SystemTableStatements(name, reader),
      }
    } catch (error) {
      writer.close()
      throw sqliteError(name, error)
    }
  }

  /** An up-to-date file needs no wait for other transactions. The caller may itself be inside a transaction on this file. */
  async #setUpOnOpen(writer: SqliteWriter): Promise<void> {
    try {
      writer.check()
      this.#setUp(writer)
    } catch (error) {
      if (writer.handleError(error).code !== 'sql-busy') throw error
      await writer.inTurn(openWaitMs, () => this.#setUp(writer))
    }
  }

  #setUp(writer: SqliteWriter): void {
    const { name, path, schema } = this.#options
    const { database } = writer
    const steps = stepsSetUp(systemTables, `SQLite '${name}'`)
    setUpFile(database, {
      ...steps,
      isDue() {
        refuseAppFile(name, database.location() ?? path, database)
        return steps.isDue(database)
      },
    })
    applyUserSchema(name, database, schema)
    // The checkpoint may be incomplete while other processes use the file. The rest of the WAL is then their commits,
    // which are known to be on disk.
    writer.checkpoint('passive')
  }

  #assertWalMode(writer: DatabaseSync): void {
    const { journal_mode: mode } = writer.prepare('pragma journal_mode').get() as { readonly journal_mode: string }
    if (mode === 'wal') return
    throw new HeadraceError(
      'database-unfit',
      `SQLite '${this.name}' (${this.#options.path}) stays in journal mode '${mode}'. In any mode other than 'wal', a power cut may lose acknowledged commits. Put the file on a local disk, and close programs that use it.`,
      { details: { database: this.name, mode } },
    )
  }
}
