/**
 * One SQLite file of an app: its connection for writing, one transaction at a
 * time, and the mark that says whose it is and how far it has come.
 *
 * What must hold:
 * - Nothing runs outside of its transaction: SQLite undoes a transaction by
 *   itself on some errors, and a statement after that would be true at once, and
 *   alone.
 * - Another program's lock is waited for by timer, never inside SQLite: that
 *   would hold the event loop.
 * - What the tables of Headrace keep in memory changes only after the commit.
 */
import { statSync } from 'node:fs'
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import { retryWhileBusy } from '../../connections/sqlite/busy-retry.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { type WalPages, SqliteWriter } from '../../connections/sqlite/writer.ts'
import { applyUserSchema, type Schema } from '../../databases/sqlite/user-schema.ts'
import { DatabaseMethods } from '../../databases/sqlite/methods/methods.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CheckedFile, FileOptions } from './integrity-check.ts'
import { FileIdentity } from './file-identity.ts'
import type { FileMarker } from './file-marker.ts'

const cacheKiB = 64 * 1024
/** How long another program's lock on the file is waited for, in milliseconds; then 'sql-busy'. */
const lockWaitMsMax = 1_000
/**
 * Pages of the log after which it is moved into the file. SQLite has made room
 * for the index of 4,062 pages when it opens a log: beyond them a full disk could
 * fail a commit that is on disk already.
 */
const walPagesMax = 3_000
/**
 * A try to move a log sorts all of it, also when a reader lets nothing be moved. So a log that
 * is held up at this length is left alone for a time that grows with it: a millisecond for so many pages.
 */
const blockedPagesMin = 2 * walPagesMax
const blockedPagesPerMs = 100
/** A log that a reader has held up is cut to this again, in bytes. */
const walSizeLimitBytes = 64 * 1024 ** 2
/** … by so much each time that it begins anew: the commit waits until the file system has freed it. */
const walShrinkBytesMax = 16 * 1024 ** 2
/** Rows of one insert; what is left goes by the next smaller size. */
const insertSizes = [32, 8, 1]

export class AppFile {
  readonly name: string
  readonly path: string
  readonly #statements = new Map<string, StatementSyncInstance>()
  #database: DatabaseSyncInstance | null
  #writer: SqliteWriter | null = null
  #methods: DatabaseMethods | null = null
  #identity: FileIdentity | null = null
  /** What is to be done in memory when the open transaction commits. */
  #afterCommit: (() => void)[] = []
  /** Until when a log that is held up is left alone, on `performance.now()`. */
  #checkpointPausedUntil = 0
  marker: FileMarker | null

  /** Until `open` the file is only read: a start that is refused then has changed nothing. */
  constructor({ name, path }: FileOptions, { marker, reader }: CheckedFile) {
    this.name = name
    this.path = path
    this.marker = marker
    this.#database = reader
  }

  /** Opens the file to write. A commit is on disk when it returns. */
  async open(): Promise<void> {
    const reader = this.#database
    const options = { synchronous: 'full', cacheKiB, busyTimeoutMs: 0, ownCheckpoints: true } as const
    this.#writer = await retryWhileLocked(this.name, () => new SqliteWriter(this.name, this.path, options))
    const { database } = this.#writer
    this.#database = database
    this.#statements.clear()
    reader?.close()
    database.exec(`pragma journal_size_limit = ${walSizeLimitBytes}`)
    this.#methods = new DatabaseMethods(this.name, database)
    this.#identity = new FileIdentity(this.path)
  }

  /** From now on home remembers what this file commits: its commits do not wait for the disk. */
  relaxSync(): void {
    this.#openWriter.setSynchronous('normal')
  }

  /** False for a file that was not there, until it is opened to write. */
  get exists(): boolean {
    return this.#database !== null
  }

  get database(): DatabaseSyncInstance {
    if (this.#database === null) throw new HeadraceError('internal', `SQLite '${this.name}' is not open.`)
    return this.#database
  }

  get #openWriter(): SqliteWriter {
    if (this.#writer === null) throw new HeadraceError('internal', `SQLite '${this.name}' is not open for writing.`)
    return this.#writer
  }

  /** What handlers do with the file. */
  get methods(): DatabaseMethods {
    if (this.#methods === null) throw new HeadraceError('internal', `SQLite '${this.name}' is not open for writing.`)
    return this.#methods
  }

  /** Prepared once per text; the texts of Headrace are few. */
  run(text: string): StatementSyncInstance {
    const known = this.#statements.get(text)
    if (known !== undefined) return known
    const statement = this.database.prepare(text)
    this.#statements.set(text, statement)
    return statement
  }

  /** Inserts rows, many in a statement: the run of a statement costs as much as a row. `head` is the text up to `values`. */
  insertRows(head: string, rows: readonly (readonly (string | number | null)[])[]): void {
    let next = 0
    for (const count of insertSizes) {
      if (rows.length - next < count) continue
      const row = `(${Array(rows[0]?.length ?? 0)
        .fill('?')
        .join(', ')})`
      const insert = this.run(`${head} values ${Array(count).fill(row).join(', ')}`)
      for (; rows.length - next >= count; next += count) insert.run(...rows.slice(next, next + count).flat())
    }
  }

  /** Waits for other programs that write to the file. Throws 'sql-busy'. */
  async begin(waitMs?: number): Promise<void> {
    this.#checkpointIfDue()
    await retryWhileLocked(this.name, () => this.#openWriter.begin(), waitMs)
    this.#afterCommit = []
  }

  /** One transaction of Headrace's own, that waits as `begin` does. */
  async write(action: () => void | Promise<void>): Promise<void> {
    await this.begin()
    try {
      await action()
      this.commit()
    } catch (error) {
      this.rollback()
      throw internalSqlError(this.name, error)
    }
  }

  /** A transaction without a pause between its begin and its commit, so that several may be asked for at once. Changes nothing in memory. */
  writeSync<T>(action: () => T): T {
    return this.#openWriter.transaction(action)
  }

  /** Makes the tables of the app. Waits for other programs as `begin` does. */
  applySchema(schema: Schema | null): Promise<void> {
    return retryWhileLocked(this.name, () => applyUserSchema(this.name, this.database, schema))
  }

  get inTransaction(): boolean {
    return this.database.isTransaction
  }

  savepoint(action: 'savepoint' | 'rollback to' | 'release'): void {
    this.run(`${action} headrace`).run()
  }

  /** Does something in memory once the open transaction has committed. */
  afterCommit(action: () => void): void {
    this.#afterCommit.push(action)
  }

  commit(): void {
    this.#openWriter.commit()
    this.runCommitHooks()
  }

  /** Changes memory as the commit would. Before the commit, only for who drops that memory when the transaction fails. */
  runCommitHooks(): void {
    const after = this.#afterCommit
    this.#afterCommit = []
    for (const action of after) action()
  }

  /** Undoes the open transaction, if there is one. */
  rollback(): void {
    this.#afterCommit = []
    this.#writer?.rollback()
  }

  /** Throws 'storage-failed' when the file or its log was deleted or replaced: what is committed would be gone with it. */
  assertNotReplaced(): void {
    const path = this.#identity?.lostPath() ?? null
    if (path === null) return
    throw new HeadraceError(
      'storage-failed',
      `The file ${path} of SQLite '${this.name}' was deleted or replaced while this node had it open. Writes since then may be lost with the old file. The node has stopped writing. Restore the files, and start again.`,
      { details: { database: this.name, path } },
    )
  }

  /** Moves the log into the file, as far as readers let it, and never waits for them. True when the file has everything. */
  checkpoint(): boolean {
    return this.#checkpointPassive(this.#runCheckpoint('noop')) === 0
  }

  /** Moves the log into the file and empties it, unless somebody reads. */
  truncateWal(): void {
    this.#runCheckpoint('truncate')
  }

  close(): void {
    if (this.#writer === null) this.#database?.close()
    else this.#writer.close()
    this.#writer = null
    this.#database = null
    // The driver keeps a connection while there are statements of it.
    this.#statements.clear()
  }

  /**
   * Before a transaction: keeps the log within its bound, and notes when the file
   * itself has everything, whoever moved it there. Then the next commit may begin
   * the log anew (file-marker.ts).
   */
  #checkpointIfDue(): void {
    const pages = this.#runCheckpoint('noop')
    try {
      if (pages >= walPagesMax) this.#checkpointPassive(pages)
    } catch (error) {
      // A full disk: everything stays in the log for now.
      if (!isDiskFull(error)) throw error
    }
  }

  /** Takes and returns the pages of the log that the file does not have. The pause also lets a backup move the log that it has held up. */
  #checkpointPassive(pages: number): number {
    if (pages >= blockedPagesMin && performance.now() < this.#checkpointPausedUntil) return pages
    this.#limitWalShrink()
    const left = this.#runCheckpoint('passive')
    if (left >= blockedPagesMin && Number.isFinite(left)) this.#checkpointPausedUntil = performance.now() + left / blockedPagesPerMs
    return left
  }

  #limitWalShrink(): void {
    const bytes = statSync(`${this.database.location()}-wal`, { throwIfNoEntry: false })?.size ?? 0
    if (bytes > walSizeLimitBytes)
      this.database.exec(`pragma journal_size_limit = ${Math.max(walSizeLimitBytes, bytes - walShrinkBytesMax)}`)
  }

  /** Returns the pages of the log that the file does not have. */
  #runCheckpoint(mode: 'noop' | 'passive' | 'truncate'): number {
    const { log, checkpointed } = this.#checkpoint(mode)
    // Another program moves the log at this moment, and SQLite says -1 for both: how far it comes is not known.
    if (log < 0) return Number.POSITIVE_INFINITY
    if (log === checkpointed && this.marker !== null) this.marker = { ...this.marker, moved: this.marker.batch }
    return log - checkpointed
  }

  /** What fails in here is the fault of no command. */
  #checkpoint(mode: 'noop' | 'passive' | 'truncate'): WalPages {
    try {
      return this.#openWriter.checkpoint(mode)
    } catch (error) {
      throw internalSqlError(this.name, error)
    }
  }
}

/** Tries again, by timer, while another program writes to the file. Throws 'sql-busy'. */
export function retryWhileLocked<T>(name: string, action: () => T, waitMs = lockWaitMsMax): Promise<T> {
  return retryWhileBusy(name, performance.now() + waitMs, action)
}

export function isDiskFull(error: unknown): boolean {
  return sqliteError('', error).code === 'disk-full'
}

/** An error of a statement that is Headrace's own: it is never a caller's fault. */
export function internalSqlError(name: string, error: unknown): HeadraceError {
  const known = sqliteError(name, error)
  return known.code === 'sql-failed' ? new HeadraceError('storage-failed', known.message, { cause: error }) : known
}
