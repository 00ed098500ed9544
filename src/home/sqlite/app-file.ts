/**
 * One SQLite file of an app. Holds the file's write connection, which runs one transaction at a time, and its file
 * marker, which records the file's home and last batch.
 *
 * Invariants:
 * - No statement runs outside its transaction. SQLite rolls back a transaction automatically on some errors, and a
 *   later statement would then run in autocommit mode.
 * - Another program's lock is awaited by retrying on a timer. Waiting inside SQLite would block the event loop.
 * - The in-memory state of Headrace's tables changes only after the commit.
 */
import { statSync } from 'node:fs'
import type { DatabaseSync, StatementSync } from 'node:sqlite'
import { retryWhileBusy } from '../../connections/sqlite/busy-retry.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { type WalPages, SqliteWriter } from '../../connections/sqlite/writer.ts'
import { applyUserSchema, type Schema } from '../../databases/sqlite/user-schema.ts'
import { DatabaseMethods } from '../../databases/sqlite/methods/database-methods.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CheckedFile, FileOptions } from './integrity-check.ts'
import { IdWatcher } from './id-watcher.ts'
import type { FileMarker } from './last-batch-marker.ts'

const cacheKiB = 64 * 1024
/** How long to wait for another program's lock on the file before throwing 'sql-busy'. */
const lockWaitMsMax = 1_000
/**
 * The WAL is checkpointed when it reaches this many pages. SQLite allocates index space for 4,062 pages when it opens a
 * WAL. A larger WAL needs more index space, so a full disk could fail a commit that is already on disk.
 */
const walPagesMax = 3_000
/**
 * Each checkpoint attempt sorts the whole WAL, even if an open read transaction prevents any progress. So if at least
 * `blockedPagesMin` WAL pages remain after a checkpoint, the next attempt is delayed.
 */
const blockedPagesMin = 2 * walPagesMax
const blockedPagesPerMs = 100
/** A WAL that has grown because a reader blocked checkpoints is truncated back to this size. */
const walSizeLimitBytes = 64 * 1024 ** 2
/** Limits how far the WAL shrinks at each restart, because the commit waits until the file system has freed the space. */
const walShrinkBytesMax = 16 * 1024 ** 2
/** The sizes of a multi-row INSERT, in rows. Leftover rows that do not fill a statement use the next smaller size. */
const insertSizes = [32, 8, 1]

export class AppFile {
  readonly name: string
  readonly path: string
  readonly #statements = new Map<string, StatementSync>()
  #database: DatabaseSync | null
  #writer: SqliteWriter | null = null
  #methods: DatabaseMethods | null = null
  #identity: FileIdentity | null = null
  #afterCommit: (() => void)[] = []
  /** The `performance.now()` time until which checkpoints are skipped, because a reader blocked the last one. */
  #checkpointPausedUntil = 0
  #idWatcher: IdWatcher | null = null
  marker: FileMarker | null

  /** The file stays read-only until `open`, so a start that is refused before that call changes nothing. */
  constructor({ name, path }: FileOptions, { marker, reader }: CheckedFile) {
    this.name = name
    this.path = path
    this.marker = marker
    this.#database = reader
  }

  /** Opens the file for writing, in a mode in which every commit is on disk when it returns. */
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
    this.#idWatcher = new IdWatcher(database, () => this.schemaVersion)
    this.#identity = new FileIdentity(this.path)
  }

  /** Makes this file's commits return without waiting for fsync. Call it once home stores the redo of this file's changes. */
  relaxSync(): void {
    this.#openWriter.setSynchronous('normal')
  }

  /** False if the file did not exist at startup and has not yet been opened for writing. */
  get exists(): boolean {
    return this.#database !== null
  }

  get database(): DatabaseSync {
    if (this.#database === null) throw new HeadraceError('internal', `SQLite '${this.name}' is not open.`)
    return this.#database
  }

  get #openWriter(): SqliteWriter {
    if (this.#writer === null) throw new HeadraceError('internal', `SQLite '${this.name}' is not open for writing.`)
    return this.#writer
  }

  get methods(): DatabaseMethods {
    if (this.#methods === null) throw new HeadraceError('internal', `SQLite '${this.name}' is not open for writing.`)
    return this.#methods
  }

  get idWatcher(): IdWatcher {
    if (this.#idWatcher === null) throw new HeadraceError('internal', `SQLite '${this.name}' is not open for writing.`)
    return this.#idWatcher
  }

  get schemaVersion(): number {
    return (this.statement('pragma schema_version').get() as { schema_version: number }).schema_version
  }

  /** Caches the statement. The cache stays small, because Headrace uses few distinct texts. */
  statement(text: string): StatementSync {
    const known = this.#statements.get(text)
    if (known !== undefined) return known
    const statement = this.database.prepare(text)
    this.#statements.set(text, statement)
    return statement
  }

  /** Executing a statement costs as much as inserting a row, so each inserts many. `head` is the SQL before `values`. */
  insertRows(head: string, rows: readonly (readonly (string | number | null)[])[]): void {
    let next = 0
    for (const count of insertSizes) {
      if (rows.length - next < count) continue
      const row = `(${Array(rows[0]?.length ?? 0)
        .fill('?')
        .join(', ')})`
      const insert = this.statement(`${head} values ${Array(count).fill(row).join(', ')}`)
      for (; rows.length - next >= count; next += count) insert.run(...rows.slice(next, next + count).flat())
    }
  }

  /** First waits for other programs that are writing to the file. Throws 'sql-busy' if the wait times out. */
  async begin(waitMs?: number): Promise<void> {
    this.#checkpointIfDue()
    await retryWhileLocked(this.name, () => this.#openWriter.begin(), waitMs)
    this.#afterCommit = []
    this.idWatcher.forgetIds()
    if (!this.idWatcher.isOutdated) return
    this.rollback()
    this.idWatcher.dropTriggers()
    await this.begin(waitMs)
  }

  /** Runs Headrace's own statements in one transaction. Waits for other programs' locks as `begin` does. */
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

  /** Runs a whole transaction synchronously, so that callers cannot interleave. Does not run the `afterCommit` actions. */
  writeSync<T>(action: () => T): T {
    return this.#openWriter.transaction(action)
  }

  /** Creates the app's tables. Waits for other programs' locks as `begin` does. */
  applySchema(schema: Schema | null): Promise<void> {
    return retryWhileLocked(this.name, () => applyUserSchema(this.name, this.database, schema))
  }

  get inTransaction(): boolean {
    return this.database.isTransaction
  }

  savepoint(action: 'savepoint' | 'rollback to' | 'release'): void {
    this.statement(`${action} headrace`).run()
  }

  /** Registers an in-memory update to run after the open transaction has committed. */
  afterCommit(action: () => void): void {
    this.#afterCommit.push(action)
  }

  commit(): void {
    this.#openWriter.commit()
    this.runCommitHooks()
  }

  /** Runs the `afterCommit` actions. Call it before the commit only if you discard the in-memory state after a failure. */
  runCommitHooks(): void {
    const after = this.#afterCommit
    this.#afterCommit = []
    for (const action of after) action()
  }

  rollback(): void {
    this.#afterCommit = []
    this.#writer?.rollback()
  }

  /** Throws 'storage-failed' if the file or its WAL was deleted or replaced, because commits would be lost with the old file. */
  assertNotReplaced(): void {
    const path = this.#identity?.lostPath() ?? null
    if (path === null) return
    throw new HeadraceError(
      'storage-failed',
      `The file ${path} of SQLite '${this.name}' was deleted or replaced while this node had it open. Writes since then may be lost with the old file. The node has stopped writing. Restore the files, and start again.`,
      { details: { database: this.name, path } },
    )
  }

  /** Checkpoints as much as readers allow, and never waits for them. Returns true if all commits are then in the main file. */
  checkpoint(): boolean {
    return this.#checkpointPassive(this.#runCheckpoint('noop')) === 0
  }

  /** Checkpoints and truncates the WAL, unless a reader is using it. */
  truncateWal(): void {
    this.#runCheckpoint('truncate')
  }

  close(): void {
    if (this.#writer === null) this.#database?.close()
    else this.#writer.close()
    this.#writer = null
    this.#database = null
    this.#statements.clear()
  }

  /**
   * Runs before each transaction. Once all commits are in the main file, the marker records that, even if another
   * process ran the checkpoint. The next commit may then overwrite the WAL from its beginning (last-batch-marker.ts).
   */
  #checkpointIfDue(): void {
    const pages = this.#runCheckpoint('noop')
    try {
      if (pages >= walPagesMax) this.#checkpointPassive(pages)
    } catch (error) {
      // If the disk is full, the pages stay in the WAL until a later checkpoint.
      if (!isDiskFull(error)) throw error
    }
  }

  /**
   * Returns how many of the `pages` in the WAL remain. If a reader blocks the checkpoint, further checkpoints pause for
   * a while. If that reader is a backup, the pause also lets it run its own checkpoint.
   */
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

  /** Returns the number of WAL pages that are not yet in the main file. */
  #runCheckpoint(mode: 'noop' | 'passive' | 'truncate'): number {
    const { log, checkpointed } = this.#checkpoint(mode)
    // SQLite returns -1 for both counts while another program is running a checkpoint. The progress of that checkpoint is unknown.
    if (log < 0) return Number.POSITIVE_INFINITY
    if (log === checkpointed && this.marker !== null) this.marker = { ...this.marker, moved: this.marker.batch }
    return log - checkpointed
  }

  /** No command is at fault if a checkpoint fails, so 'sql-failed' is reported as 'storage-failed'. */
  #checkpoint(mode: 'noop' | 'passive' | 'truncate'): WalPages {
    try {
      return this.#openWriter.checkpoint(mode)
    } catch (error) {
      throw internalSqlError(this.name, error)
    }
  }
}

/** Retries `action` on a timer while another program is writing to the file. Throws 'sql-busy' after `waitMs`. */
export function retryWhileLocked<T>(name: string, action: () => T, waitMs = lockWaitMsMax): Promise<T> {
  return retryWhileBusy(name, performance.now() + waitMs, action)
}

export function isDiskFull(error: unknown): boolean {
  return sqliteError('', error).code === 'disk-full'
}

/** An error of Headrace's own statement is never a caller's fault, so 'sql-failed' becomes 'storage-failed'. */
export function internalSqlError(name: string, error: unknown): HeadraceError {
  const known = sqliteError(name, error)
  return known.code === 'sql-failed' ? new HeadraceError('storage-failed', known.message, { cause: error }) : known
}

const identityCheckEveryMs = 100

/** Detects that an open SQLite file or its WAL has been deleted or replaced. */
class FileIdentity {
  readonly #paths: readonly string[]
  #known: readonly (string | null)[]
  #checkedAt = performance.now()

  constructor(path: string) {
    this.#paths = [path, `${path}-wal`]
    this.#known = this.#paths.map(identityOf)
  }

  /** Returns null if no file has changed, or if the last check was less than `identityCheckEveryMs` ago. */
  lostPath(): string | null {
    const now = performance.now()
    if (now - this.#checkedAt < identityCheckEveryMs) return null
    this.#checkedAt = now
    const found = this.#paths.map(identityOf)
    // A WAL that did not exist at the last check is not lost. Its identity is recorded once it appears.
    const lost = this.#paths.find((_, index) => this.#known[index] !== null && this.#known[index] !== found[index])
    this.#known = found
    return lost ?? null
  }
}

function identityOf(path: string): string | null {
  const stats = statSync(path, { throwIfNoEntry: false })
  return stats === undefined ? null : `${stats.dev}:${stats.ino}`
}
