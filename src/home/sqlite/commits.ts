/**
 * The commits of a home in a SQLite file, one at a time. Headrace's tables stand
 * beside the user's, so that one commit with one fsync makes a batch true.
 *
 *   begin    BEGIN IMMEDIATE on home, and on the other files of the batch, which record their changes.
 *   commit 1 the other files: mark moved, changes taken
 *          2 home: outcomes, commands, events, the changes of the others as redo, its mark. This decides.
 *          3 the other files commit, without fsync: the redo stands in for it.
 *
 * A failure before step 2 undoes everything. When step 2 leaves open whether the
 * commit is on disk, home has failed: every later call is refused, and the next
 * start finds out. Nothing is tried again after a failed fsync. When a file
 * cannot take step 3, since the disk is full, the batch is decided all the same:
 * the file is *behind*, and nothing reads or writes it before its redo is applied.
 * All statements run in the process of the owner, and hold its event loop.
 */
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import type { BatchDecisions, BatchRecord, Committed, DecidingBatch, KnownId } from '../contract.ts'
import { homeClosedError } from '../batch-failures.ts'
import { SqliteBatch } from './batch.ts'
import { type AppFile, isDiskFull, internalSqlError } from './file.ts'
import { type FileMarker, updateMarker } from './file-marker.ts'
import type { Records } from './records/records.ts'
import type { SecondaryFile } from './redo/secondary-file.ts'
import { type SecondaryBatch, SecondaryFiles } from './redo/secondary-files.ts'

/** Bytes of redo after which the other files are brought to disk. */
const redoBytesMax = 16 * 1024 ** 2
const catchUpPauseMsMax = 1_000

/** What a commit may change in the mark, beside its number and the clock. */
type MarkChange = Partial<Pick<FileMarker, 'position' | 'open' | 'tried'>>

/** The files of an app, open to write. */
export interface HomeFiles {
  readonly file: AppFile
  readonly secondaries: ReadonlyMap<string, SecondaryFile>
  readonly records: Records
  /** Gives the lock of home back. */
  readonly release: () => void
}

export class Commits {
  readonly #file: AppFile
  readonly #secondaries: SecondaryFiles
  readonly #records: Records
  readonly #release: () => void
  /** Over all files, which no other writer of Headrace has. */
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
      // A full disk, or another program's lock: the logs have everything, and the next start goes on from there.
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

  /** The highest position that was given out. */
  get position(): number {
    return this.#file.marker?.position ?? 0
  }

  /** The clock that outcomes expire by: no wall clock that jumps makes home forget an id. */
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

  /** Resolves when every file has what was decided for it. When home ends before, only the next start sees to that, and nobody may be told here. */
  async #untilVisible(): Promise<void> {
    for (let attempt = 0; this.#failure === null; attempt++) {
      await pause(backoffMs(attempt, 10, catchUpPauseMsMax), this.#lifetime.signal)
      if (await this.withWriteLock(() => this.#secondaries.catchUp()).catch(() => false)) return
    }
    await new Promise(() => {})
  }

  /** Brings the other files to disk, and forgets their redo. */
  async #checkpointSecondaries(): Promise<void> {
    if (this.#records.redo.bytes === 0) return
    const batches = this.#secondaries.checkpoint()
    if (batches === null) return
    crashPoint('checkpoint.before-drop')
    await this.writeLocked(() => this.#records.redo.drop(batches))
  }

  /** One commit of its own. */
  write<T>(action: () => T, change: MarkChange = {}): Promise<T> {
    return this.withWriteLock(() => this.writeLocked(action, change))
  }

  /** The same, for who has the turn already. */
  async writeLocked<T>(action: () => T, change: MarkChange = {}): Promise<T> {
    await this.#file.begin()
    return this.#decide(action, change)
  }

  /** Beside no batch, and no other write. */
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

  /** Ends the open transaction of home: what `action` does is on disk when this returns, or nothing of it is true. */
  #decide<T>(action: (batch: number) => T, change: MarkChange = {}): T {
    const batch = (this.#file.marker as FileMarker).batch + 1
    // A statement of Headrace that fails is nobody's fault; the commit itself may fail by a deferred constraint of the app.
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

  /** After some errors only the next start knows what is true. */
  #recordIfFatal(error: unknown): unknown {
    if (HeadraceError.is(error) && ['storage-failed', 'fenced', 'data-corrupt', 'data-diverged'].includes(error.code))
      this.#failure ??= error
    return error
  }
}
