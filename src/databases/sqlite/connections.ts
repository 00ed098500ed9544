/**
 * A SQLite file that a coordinator uses, with other processes if need be.
 *
 * One connection writes, one only reads.
 *
 * What must hold:
 * - every commit is on disk when it returns (WAL, synchronous=FULL);
 * - what is read was on disk before: a log that an earlier process left is
 *   brought into the file with fsync first, since a commit whose fsync failed
 *   may stand in it, and in no safe place;
 * - after a commit whose fsync failed nothing is written or answered here any
 *   more: the next process to open the file finds out what is true.
 */
import { dirname } from 'node:path'
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { makeFolder } from '../../std/os/private-files.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { retryWhileBusy } from '../../connections/sqlite/busy-retry.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { abortError } from '../sql/abort-error.ts'
import { openDatabase, setUpFile } from '../../connections/sqlite/file.ts'
import type { TurnOptions } from '../../connections/sqlite/write-queue.ts'
import { SqliteWriter } from '../../connections/sqlite/writer.ts'
import { SystemTables, refuseAppFile } from './system-tables/statements.ts'
import { systemTables } from './system-tables/tables.ts'
import { stepsSetUp } from '../../connections/sqlite/migration-steps.ts'
import { applyUserSchema, type Schema } from './user-schema.ts'
import { DatabaseMethods } from './methods/methods.ts'

/** How long the thread itself waits for another process, in milliseconds; longer waits leave the event loop free. */
const busyTimeoutMs = 2
/** The longest that opening waits for other processes, and a read for one that holds the whole file, in milliseconds. */
const openWaitMs = 2_000
/** Work in one turn of the event loop, in milliseconds; then others have theirs. */
const blockingMsMax = 4
const cacheKiB = 16 * 1024

export interface ConnectionsOptions {
  readonly name: string
  readonly path: string
  readonly schema: Schema | null
}

interface OpenConnections {
  readonly writer: SqliteWriter
  readonly reader: DatabaseSyncInstance
  readonly writeMethods: DatabaseMethods
  readonly readMethods: DatabaseMethods
  /** Over the writer, and over the reader. */
  readonly systemTables: SystemTables
  readonly committedTables: SystemTables
}

/** A transaction that has begun. It ends by `commit` of the connections, or by `rollback` of its writer. */
export type WriteTransaction = Pick<OpenConnections, 'writer' | 'writeMethods' | 'systemTables'>

export class Connections {
  readonly name: string
  /** Over when they are closed. */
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

  /** Opens the file and makes its tables, once; what fails is tried again by the next call. */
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

  /** Sets the tables up again, as a first opening does. */
  async migrate(): Promise<void> {
    const { writer } = await this.open()
    await this.lifetime.call(() => writer.inTurn(openWaitMs, () => this.#setUp(writer)))
  }

  /** Takes the turn and the lock. Throws 'sql-busy' when either takes longer than `waitMs`, and what the signal says. */
  async begin(options: TurnOptions): Promise<WriteTransaction> {
    const opened = await this.open()
    try {
      await opened.writer.beginInTurn(options)
    } catch (error) {
      throw options.signal?.aborted === true ? abortError(`SQLite '${this.name}'`, options.signal) : error
    }
    return opened
  }

  /** Throws what COMMIT threw; then nothing of it is true, unless that is 'transaction-unknown'. */
  commit({ writer }: WriteTransaction, gid: string): void {
    try {
      writer.commit()
    } catch (error) {
      const mapped = sqliteError(this.name, error)
      if (mapped.code !== 'storage-failed') throw mapped
      // The log may hold the commit, and the disk may keep it or not.
      writer.stop('could not write a commit to disk', mapped)
      throw new HeadraceError(
        'transaction-unknown',
        `The disk failed during the commit of '${gid}' on SQLite '${this.name}'. The result of the commit is unknown until the file is opened again.`,
        { details: { database: this.name, gid }, cause: mapped },
      )
    }
  }

  /** Runs `write` in a transaction of its own, on disk when it resolves. */
  async write<T>(gid: string, waitMs: number, write: (systemTables: SystemTables) => T): Promise<T> {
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

  /** Runs `read` on committed data. */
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

  /** Everything here is synchronous: lets the event loop turn when it has not for a while. */
  async yieldIfDue(): Promise<void> {
    const now = performance.now()
    if (this.#blockingSince === 0) {
      this.#blockingSince = now
      // Runs when the loop turns by itself.
      setImmediate(() => {
        this.#blockingSince = 0
      })
    } else if (now - this.#blockingSince > blockingMsMax) await new Promise(setImmediate)
  }

  /** Undoes the transaction that is open. */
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
        systemTables: new SystemTables(name, writer.database),
        committedTables: new SystemTables(name, reader),
      }
    } catch (error) {
      writer.close()
      throw sqliteError(name, error)
    }
  }

  /** A file that is up to date waits for no transaction: whoever opens it may be inside of one. */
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
    // While others use the file a part may be left: then what is in the log is theirs, and known to be on disk.
    writer.checkpoint('passive')
  }

  #assertWalMode(writer: DatabaseSyncInstance): void {
    const { journal_mode: mode } = writer.prepare('pragma journal_mode').get() as { readonly journal_mode: string }
    if (mode === 'wal') return
    throw new HeadraceError(
      'database-unfit',
      `SQLite '${this.name}' (${this.#options.path}) stays in journal mode '${mode}'. In any mode other than 'wal', a power cut may lose acknowledged commits. Put the file on a local disk, and close programs that use it.`,
      { details: { database: this.name, mode } },
    )
  }
}
