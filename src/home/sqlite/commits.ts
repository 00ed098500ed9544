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
import { Permits } from '../../std/async/semaphore.ts'
import type { BatchDecisions, BatchRecord, Committed, DecidingBatch, KnownId } from '../contract.ts'
import { homeClosed } from '../batch-failures.ts'
import { SqliteBatch } from './batch.ts'
import { type AppFile, isFull, ownError } from './file.ts'
import { type Mark, moveMark } from './file-marker.ts'
import type { Records } from './records/records.ts'
import type { SideFile } from './redo/secondary-file.ts'
import { type SideBatch, SideFiles } from './redo/secondary-files.ts'

/** Bytes of redo after which the other files are brought to disk. */
const redoBytesMax = 16 * 1024 ** 2
const catchUpPauseMsMax = 1_000

/** What a commit may change in the mark, beside its number and the clock. */
type MarkChange = Partial<Pick<Mark, 'position' | 'open' | 'tried'>>

/** The files of an app, open to write. */
export interface HomeFiles {
  readonly file: AppFile
  readonly sides: ReadonlyMap<string, SideFile>
  readonly records: Records
  /** Gives the lock of home back. */
  readonly release: () => void
}

export class Commits {
  readonly #file: AppFile
  readonly #sides: SideFiles
  readonly #records: Records
  readonly #release: () => void
  /** Over all files, which no other writer of Headrace has. */
  readonly #turn = new Permits(1)
  readonly #life = new Lifetime(homeClosed)
  readonly #openMsBefore: number
  readonly #openedAt = performance.now()
  #batch: DecidingBatch | null = null
  #failure: HeadraceError | null = null

  constructor({ file, sides, records, release }: HomeFiles) {
    this.#file = file
    this.#sides = new SideFiles(sides, records.redo)
    this.#records = records
    this.#release = release
    this.#openMsBefore = file.mark?.openMs ?? 0
  }

  async begin(databases: readonly string[], ids: readonly string[]): Promise<DecidingBatch> {
    await this.#turn.take()
    let sides: SideBatch | null = null
    const abort = (): void => {
      sides?.abort()
      this.#file.rollback()
    }
    try {
      this.#mustWork()
      if (this.#records.redo.bytes >= redoBytesMax) await this.#moveSides()
      const others = await this.#sides.begin(databases.filter((name) => name !== this.#file.name))
      sides = others
      await this.#file.begin()
      this.#life.check()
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
            this.#turn.give()
          },
        },
      )
      return this.#batch
    } catch (error) {
      abort()
      this.#turn.give()
      throw this.#noted(error)
    }
  }

  close(): Promise<void> {
    return this.#life.close(() => this.#close())
  }

  async #close(): Promise<void> {
    await this.#batch?.abort()
    await this.#turn.take()
    try {
      if (this.#failure !== null) return
      await this.#moveSides()
      await this.writeInTurn(() => undefined, { open: 0 })
      for (const file of this.files) file.empty()
    } catch (error) {
      // A full disk, or another program's lock: the logs have everything, and the next start goes on from there.
      if (!isFull(error) && !(HeadraceError.is(error) && error.code === 'sql-busy')) throw error
    } finally {
      this.#failure ??= homeClosed()
      for (const file of this.files) file.close()
      this.#release()
      this.#turn.give()
    }
  }

  get files(): AppFile[] {
    return [this.#file, ...this.#sides.files]
  }

  /** The highest position that was given out. */
  get position(): number {
    return this.#file.mark?.position ?? 0
  }

  /** The clock that outcomes expire by: no wall clock that jumps makes home forget an id. */
  get openMs(): number {
    return Math.floor(this.#openMsBefore + performance.now() - this.#openedAt)
  }

  #commit(sides: SideBatch, record: BatchRecord, decisions?: BatchDecisions): Committed {
    const version = this.#decide(
      (batch) => {
        const redo = sides.prepare(batch)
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
      return { version, shown: sides.commit() ? null : this.#untilShown() }
    } catch (error) {
      throw this.#noted(error)
    } finally {
      crashPoint('commit.after-files')
    }
  }

  /** Resolves when every file has what was decided for it. When home ends before, only the next start sees to that, and nobody may be told here. */
  async #untilShown(): Promise<void> {
    for (let attempt = 0; this.#failure === null; attempt++) {
      await pause(backoffMs(attempt, 10, catchUpPauseMsMax), this.#life.signal)
      if (await this.inTurn(() => this.#sides.catchUp()).catch(() => false)) return
    }
    await new Promise(() => {})
  }

  /** Brings the other files to disk, and forgets their redo. */
  async #moveSides(): Promise<void> {
    if (this.#records.redo.bytes === 0) return
    const has = this.#sides.move()
    if (has === null) return
    crashPoint('checkpoint.before-drop')
    await this.writeInTurn(() => this.#records.redo.drop(has))
  }

  /** One commit of its own. */
  write<T>(action: () => T, change: MarkChange = {}): Promise<T> {
    return this.inTurn(() => this.writeInTurn(action, change))
  }

  /** The same, for who has the turn already. */
  async writeInTurn<T>(action: () => T, change: MarkChange = {}): Promise<T> {
    await this.#file.begin()
    return this.#decide(action, change)
  }

  /** Beside no batch, and no other write. */
  async inTurn<T>(run: () => Promise<T>): Promise<T> {
    await this.#turn.take()
    try {
      this.#mustWork()
      return await run()
    } catch (error) {
      throw this.#noted(error)
    } finally {
      this.#turn.give()
    }
  }

  /** Ends the open transaction of home: what `action` does is on disk when this returns, or nothing of it is true. */
  #decide<T>(action: (batch: number) => T, change: MarkChange = {}): T {
    const batch = (this.#file.mark as Mark).batch + 1
    // A statement of Headrace that fails is nobody's fault; the commit itself may fail by a deferred constraint of the app.
    let errorOf = ownError
    try {
      const result = action(batch)
      moveMark(this.#file, { batch, openMs: this.openMs, ...change })
      crashPoint('commit.inside-decision')
      errorOf = sqliteError
      this.#file.commit()
      this.#file.mustBeThere()
      return result
    } catch (error) {
      this.#file.rollback()
      throw this.#noted(errorOf(this.#file.name, error))
    }
  }

  read<T>(action: () => T): T {
    this.#mustWork()
    try {
      return action()
    } catch (error) {
      throw this.#noted(ownError(this.#file.name, error))
    }
  }

  #mustWork(): void {
    if (this.#failure !== null) throw this.#failure
  }

  /** After some errors only the next start knows what is true. */
  #noted(error: unknown): unknown {
    if (HeadraceError.is(error) && ['storage-failed', 'fenced', 'data-corrupt', 'data-diverged'].includes(error.code))
      this.#failure ??= error
    return error
  }
}
