/**
 * Runs the commits of a home in a SQLite file, one at a time. Headrace's tables are in the same file as the user's
 * tables, so one commit with one fsync makes a batch durable. The app's other SQLite files are called *secondary
 * files*.
 *
 *   begin    BEGIN IMMEDIATE on home and on the batch's secondary files, which record their changes.
 *   commit 1 Secondary files: update the file marker (last-batch-marker.ts), and collect the changes.
 *          2 Home commits outcomes, commands, events, the collected changes (the redo)
 *            and its own file marker. This is the commit point.
 *          3 Secondary files commit without fsync. The redo in home makes their changes durable.
 *
 * A failure before step 2 rolls everything back. If step 2 fails and it is unknown whether the commit is on disk, home
 * refuses every later call, and the next start determines the result. Nothing is retried after a failed fsync.
 *
 * If a file cannot commit in step 3 because the disk is full, the batch is still decided. The file is then *behind*,
 * and is neither read nor written until its redo has been applied.
 *
 * All statements run in the owner process, and block its event loop.
 */
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import type { BatchDecisions, BatchRecord, Committed, DecidingBatch, KnownId } from '../contract.ts'
import { homeClosedError } from '../batch-failures.ts'
import { createLastWriteTable } from './last-write.ts'
import { SqliteBatch } from './batch.ts'
import { type AppFile, isDiskFull, internalSqlError } from './app-file.ts'
import { type FileMarker, updateMarker } from './last-batch-marker.ts'
import type { Records } from './records/records.ts'
import type { SecondaryFile } from './redo/secondary-file.ts'
import { type SecondaryBatch, SecondaryFiles } from './redo/secondary-files.ts'

/** When the redo reaches this size, the secondary files are synced to disk, so that the redo can be deleted. */
const redoBytesMax = 16 * 1024 ** 2
const catchUpPauseMsMax = 1_000

/** The fields of home's marker that a commit may change, besides the batch number and `openMs`. */
type MarkChange = Partial<Pick<FileMarker, 'position' | 'open' | 'tried'>>

/** The SQLite files of an app, opened for writing. */
export interface HomeFiles {
  readonly file: AppFile
  readonly secondaries: ReadonlyMap<string, SecondaryFile>
  readonly records: Records
  /** Releases the lock on home. */
  readonly release: () => void
}

export class CommitRunner {
  readonly #file: AppFile
  readonly #secondaries: SecondaryFiles
  readonly #records: Records
  readonly #release: () => void
  /** Serializes the writes to home and the secondary files. No other part of Headrace writes to them. */
  readonly #writeLock = new Semaphore(1)
  readonly #lifetime = new Lifetime(homeClosedError)
  readonly #openMsBefore: number
  readonly #openedAt = performance.now()
  #batch: DecidingBatch | null = null
  #failure: HeadraceError | null = null

  constructor({ file, secondaries, records, release }: HomeFiles) {
    this.#file = file
    this.#secondaries = new SecondaryFiles(secondaries, records.redo)
    this.#records = records
    this.#release = release
    this.#openMsBefore = file.marker?.openMs ?? 0
    for (const each of [file, ...Array.from(secondaries.values(), (secondary) => secondary.file)]) createLastWriteTable(each)
  }

  async begin(databases: readonly string[], ids: readonly string[]): Promise<DecidingBatch> {
    await this.#writeLock.acquire()
    let secondaries: SecondaryBatch | null = null
    const abort = (): void => {
      secondaries?.abort()
      this.#file.rollback()
    }
    try {
      this.#throwIfFailed()
      if (this.#records.redo.bytes >= redoBytesMax) await this.#checkpointSecondaries()
      const others = await this.#secondaries.begin(databases.filter((name) => name !== this.#file.name))
      secondaries = others
      await this.#file.begin()
      this.#lifetime.throwIfClosed()
      const { outcomes, commands } = this.#records
      const waiting = new Map<string, KnownId>()
      if (commands.waiting > 0)
        for (const id of ids) {
          const known = commands.known(id)
          if (known !== null) waiting.set(id, known)
        }
      this.#batch = new SqliteBatch(
        new Map([this.#file, ...others.files].map((file) => [file.name, file])),
        { outcomes: outcomes.find(ids), waiting },
        {
          commit: (record, decisions) => this.#commit(others, record, decisions),
          abort,
          ended: () => {
            this.#batch = null
            this.#writeLock.release()
          },
        },
      )
      return this.#batch
    } catch (error) {
      abort()
      this.#writeLock.release()
      throw this.#recordIfFatal(error)
    }
  }

  close(): Promise<void> {
    return this.#lifetime.close(() => this.#close())
  }

  async #close(): Promise<void> {
    await this.#batch?.abort()
    await this.#writeLock.acquire()
    try {
      if (this.#failure !== null) return
      await this.#checkpointSecondaries()
      await this.writeLocked(() => undefined, { open: 0 })
      for (const file of this.files) file.truncateWal()
    } catch (error) {
      // Ignore a full disk, or another program's lock. All commits are in the WALs, and the next start continues from there.
      if (!isDiskFull(error) && !(HeadraceError.is(error) && error.code === 'sql-busy')) throw error
    } finally {
      this.#failure ??= homeClosedError()
      for (const file of this.files) file.close()
      this.#release()
      this.#writeLock.release()
    }
  }

  get files(): AppFile[] {
    return [this.#file, ...this.#secondaries.files]
  }

  /** The highest position that has been assigned to a command. */
  get position(): number {
    return this.#file.marker?.position ?? 0
  }

  /** How long home has been open in total. Outcomes expire by this clock, so a jump of the wall clock expires no id early. */
  get openMs(): number {
    return Math.floor(this.#openMsBefore + performance.now() - this.#openedAt)
  }

  #commit(secondaries: SecondaryBatch, record: BatchRecord, decisions?: BatchDecisions): Committed {
    const version = this.#decide(
      (batch) => {
        const redo = secondaries.prepare(batch)
        crashPoint('commit.before-decision')
        this.#records.commit(record, this.openMs)
        for (const each of redo) this.#records.redo.insert(each)
        for (const decision of decisions?.(batch) ?? []) this.#records.decide(decision)
        return batch
      },
      { position: Math.max(record.position, this.position), tried: null },
    )
    crashPoint('commit.after-decision')
    try {
      return { version, visible: secondaries.commit() ? null : this.#untilVisible() }
    } catch (error) {
      throw this.#recordIfFatal(error)
    } finally {
      crashPoint('commit.after-files')
    }
  }

  /**
   * Resolves when all decided batches have been applied to every file. Never resolves if home closes or fails first:
   * only the next start can then apply the batches, so this process must not send their outcomes.
   */
  async #untilVisible(): Promise<void> {
    for (let attempt = 0; this.#failure === null; attempt++) {
      await pause(backoffMs(attempt, 10, catchUpPauseMsMax), this.#lifetime.signal)
      if (await this.withWriteLock(() => this.#secondaries.catchUp()).catch(() => false)) return
    }
    await new Promise(() => {})
  }

  /** Syncs the secondary files to disk, and then deletes their redo from home. */
  async #checkpointSecondaries(): Promise<void> {
    if (this.#records.redo.bytes === 0) return
    const batches = this.#secondaries.checkpoint()
    if (batches === null) return
    crashPoint('checkpoint.before-drop')
    await this.writeLocked(() => this.#records.redo.drop(batches))
  }

  /** Runs `action` in a separate transaction on home, and commits it. */
  write<T>(action: () => T, change: MarkChange = {}): Promise<T> {
    return this.withWriteLock(() => this.writeLocked(action, change))
  }

  /** Like `write`, but for a caller that already holds the write lock. */
  async writeLocked<T>(action: () => T, change: MarkChange = {}): Promise<T> {
    await this.#file.begin()
    return this.#decide(action, change)
  }

  async withWriteLock<T>(run: () => Promise<T>): Promise<T> {
    await this.#writeLock.acquire()
    try {
      this.#throwIfFailed()
      return await run()
    } catch (error) {
      throw this.#recordIfFatal(error)
    } finally {
      this.#writeLock.release()
    }
  }

  /** Runs `action` in home's open transaction, and commits atomically. The changes are on disk when this method returns. */
  #decide<T>(action: (batch: number) => T, change: MarkChange = {}): T {
    const batch = (this.#file.marker as FileMarker).batch + 1
    // Headrace's own statements never fail by a command's fault. The commit can, because of a deferred constraint.
    let errorOf = internalSqlError
    try {
      const result = action(batch)
      updateMarker(this.#file, { batch, openMs: this.openMs, ...change })
      crashPoint('commit.inside-decision')
      errorOf = sqliteError
      this.#file.commit()
      this.#file.assertNotReplaced()
      return result
    } catch (error) {
      this.#file.rollback()
      throw this.#recordIfFatal(errorOf(this.#file.name, error))
    }
  }

  read<T>(action: () => T): T {
    this.#throwIfFailed()
    try {
      return action()
    } catch (error) {
      throw this.#recordIfFatal(internalSqlError(this.#file.name, error))
    }
  }

  #throwIfFailed(): void {
    if (this.#failure !== null) throw this.#failure
  }

  /** Marks home as failed after an error that leaves the state on disk uncertain. Only the next start can determine that state. */
  #recordIfFatal(error: unknown): unknown {
    if (HeadraceError.is(error) && ['storage-failed', 'fenced', 'data-corrupt', 'data-diverged'].includes(error.code))
      this.#failure ??= error
    return error
  }
}
