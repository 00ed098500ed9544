/**
 * Home in a SQLite file of the app. Headrace's tables stand beside the user's,
 * so that one commit with one fsync makes a batch true.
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
import { sqliteError } from '../../connections/sqlite-errors.ts'
import type { Decision, DecisionLog } from '../../databases/participant-contract.ts'
import { backoffMs, pause } from '../../std/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { Mutex } from '../../std/mutex.ts'
import type { DeadItem } from '../../queue/feed-contract.ts'
import type {
  BatchRecord,
  BlockedKey,
  Committed,
  DeadLetter,
  DecidingBatch,
  DecidingHome,
  Entry,
  HomeCounts,
  KnownId,
  QueuedEvent,
  Redriven,
  StoredOutcome,
} from '../contract.ts'
import { homeClosed, unlessClosed } from '../failures.ts'
import { SqliteBatch } from './batch.ts'
import { type AppFile, isFull, ownError } from './file.ts'
import { type Mark, moveMark } from './mark.ts'
import type { SideFile } from './side-file.ts'
import { type SideBatch, SideFiles } from './side-files.ts'
import type { Records } from './records.ts'

/** Bytes of redo after which the other files are brought to disk. */
const redoBytesMax = 16 * 1024 ** 2
const catchUpPauseMsMax = 1_000

/** What the start found (start.ts). */
export interface Found {
  readonly file: AppFile
  readonly sides: ReadonlyMap<string, SideFile>
  readonly records: Records
  readonly redone: number
  readonly interrupted: boolean
  readonly tried: Entry | null
  readonly release: () => void
}

export class SqliteHome implements DecidingHome {
  readonly firstPosition: number
  readonly shared = false
  readonly redone: number
  readonly interrupted: boolean
  readonly tried: Entry | null
  readonly identity: string
  readonly epoch: number
  readonly decisions: DecisionLog
  readonly #file: AppFile
  readonly #sides: SideFiles
  readonly #records: Records
  readonly #retentionMs: number
  readonly #release: () => void
  readonly #turn = new Mutex()
  readonly #life = new Lifetime(homeClosed)
  readonly #openMsBefore: number
  readonly #openedAt = performance.now()
  #batch: DecidingBatch | null = null
  #failure: HeadraceError | null = null

  constructor({ file, sides, records, redone, interrupted, tried, release }: Found, outcomeRetentionMs: number, logName: string) {
    const { position, home, epoch, openMs } = file.mark as Mark
    this.firstPosition = (position ?? 0) + 1
    this.redone = redone
    this.interrupted = interrupted
    this.tried = tried
    this.identity = home
    this.epoch = epoch
    this.decisions = this.#decisionLog(records, logName)
    this.#file = file
    this.#sides = new SideFiles(sides, records.redo)
    this.#records = records
    this.#retentionMs = outcomeRetentionMs
    this.#release = release
    this.#openMsBefore = openMs ?? 0
  }

  async append(entries: readonly Entry[]): Promise<KnownId[]> {
    // Not always the last: a command that somebody wants safe may come after later ones.
    const position = entries.reduce((highest, entry) => Math.max(highest, entry.position), this.#position)
    const append = (): KnownId[] => {
      const known = this.#records.append(entries)
      crashPoint('append.before-commit')
      return known
    }
    const known = await this.#write(append, { position })
    crashPoint('append.after-commit')
    return known
  }

  async read(options: Parameters<DecidingHome['read']>[0]): Promise<Entry[]> {
    return this.#read(() => this.#records.commands.read(options))
  }

  async parked(options: Parameters<DecidingHome['parked']>[0]): Promise<Entry[]> {
    return this.#read(() => this.#records.commands.readParked(options))
  }

  suspect(positions: readonly number[]): Promise<void> {
    return this.#write(() => this.#records.suspect(positions))
  }

  trying(position: number): Promise<void> {
    return this.#write(() => this.#records.count(position, 1, 0), { tried: position })
  }

  excuse(position: number): Promise<void> {
    return this.#write(() => this.#records.count(position, -1, 1), { tried: null })
  }

  async begin(databases: readonly string[], ids: readonly string[]): Promise<DecidingBatch> {
    await this.#turn.acquire()
    let sides: SideBatch | null = null
    const abort = (): void => {
      sides?.abort()
      this.#file.rollback()
    }
    try {
      this.#mustWork()
      if (this.#records.redo.bytes >= redoBytesMax) await this.#moveMembers()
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
          commit: (record, decision) => this.#commit(others, record, decision),
          abort,
          ended: () => {
            this.#batch = null
            this.#turn.release()
          },
        },
      )
      return this.#batch
    } catch (error) {
      abort()
      this.#turn.release()
      throw this.#noted(error)
    }
  }

  async outcomes(ids: readonly string[]): Promise<Map<string, StoredOutcome>> {
    return this.#read(() => this.#records.outcomes.find(ids))
  }

  async waiting(id: string): Promise<KnownId | null> {
    return this.#read(() => this.#records.commands.known(id))
  }

  async counts(): Promise<HomeCounts> {
    return this.#read(() => this.#records.counts())
  }

  async blockedKeys(): Promise<BlockedKey[]> {
    return this.#read(() => this.#records.commands.blockedKeys())
  }

  async deadLetters({ after, limit }: { readonly after: number; readonly limit: number }): Promise<DeadLetter[]> {
    return this.#read(() => this.#records.dead.list(after, limit))
  }

  async deadLetter(position: number): Promise<DeadLetter | null> {
    return this.#read(() => this.#records.dead.find(position))
  }

  redrive(position: number): Promise<Redriven | null> {
    return this.#write(() => {
      const letter = this.#records.dead.find(position)
      return letter === null ? null : this.#records.redrive(letter)
    })
  }

  drop(position: number): Promise<{ readonly key: string; readonly blocked: boolean } | null> {
    return this.#write(() => {
      const letter = this.#records.dead.find(position)
      return letter === null ? null : { key: letter.key, blocked: this.#records.drop(letter) }
    })
  }

  async events(limit: number, after = 0): Promise<QueuedEvent[]> {
    return this.#read(() => this.#records.events.list(limit, after))
  }

  forgetEvents(numbers: readonly number[]): Promise<void> {
    return this.#write(() => this.#records.events.forget(numbers))
  }

  markEvents(events: readonly QueuedEvent[]): Promise<number> {
    return this.#write(() => this.#records.events.mark(events))
  }

  async deadEvents({ after, limit }: { readonly after: number; readonly limit: number }): Promise<DeadItem[]> {
    return this.#read(() => this.#records.events.dead(after, limit))
  }

  dropEvent(n: number): Promise<boolean> {
    return this.#write(() => this.#records.events.drop(n))
  }

  probe(): Promise<void> {
    return this.#write(() => undefined)
  }

  prune(): Promise<number> {
    return unlessClosed(this.#prune())
  }

  async #prune(): Promise<number> {
    for (const file of this.#files) this.#read(() => file.mustBeThere())
    const { outcomes } = this.#records
    if (outcomes.isLate(this.#openMs, this.#retentionMs)) await this.#write(() => outcomes.endPage(this.#openMs))
    if (!outcomes.isDue(this.#openMs, this.#retentionMs)) return 0
    while (await this.#keepSomeOfDead()) await new Promise(setImmediate)
    return this.#write(() => outcomes.dropPage(this.#openMs, this.#retentionMs))
  }

  /** The outcomes of dead letters outlive their page. There may be many, so they are written anew some at a time. False when none is left. */
  #keepSomeOfDead(): Promise<boolean> {
    const { dead, outcomes } = this.#records
    return this.#inTurn(async () => {
      const next = dead.size === 0 ? null : this.#read(() => outcomes.nextFailed(this.#openMs, this.#retentionMs))
      if (next === null) return false
      const kept = next.failed.filter(({ position }) => dead.has(position))
      if (kept.length > 0) {
        await this.#file.begin()
        this.#decide(() => outcomes.insert(kept, this.#openMs))
      }
      outcomes.passed(next.last, kept.length)
      return true
    })
  }

  close(): Promise<void> {
    return this.#life.close(() => this.#close())
  }

  async #close(): Promise<void> {
    await this.#batch?.abort()
    await this.#turn.acquire()
    try {
      if (this.#failure !== null) return
      await this.#moveMembers()
      await this.#file.begin()
      this.#decide(() => undefined, { open: 0 })
      for (const file of this.#files) file.empty()
    } catch (error) {
      // A full disk, or another program's lock: the logs have everything, and the next start goes on from there.
      if (!isFull(error) && !(HeadraceError.is(error) && error.code === 'sql-busy')) throw error
    } finally {
      this.#failure ??= homeClosed()
      for (const file of this.#files) file.close()
      this.#release()
      this.#turn.release()
    }
  }

  get #files(): AppFile[] {
    return [this.#file, ...this.#sides.files]
  }

  get #position(): number {
    return this.#file.mark?.position ?? 0
  }

  /** The clock that outcomes expire by: no wall clock that jumps makes home forget an id. */
  get #openMs(): number {
    return Math.floor(this.#openMsBefore + performance.now() - this.#openedAt)
  }

  #commit(sides: SideBatch, record: BatchRecord, decision: Decision | null): Committed {
    const version = this.#decide(
      (batch) => {
        const redo = sides.prepare(batch)
        crashPoint('commit.before-decision')
        this.#records.commit(record, this.#openMs)
        for (const each of redo) this.#records.redo.insert(each)
        if (decision !== null) this.#records.decide(decision)
        return batch
      },
      { position: Math.max(record.position, this.#position), tried: null },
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
      if (await this.#inTurn(() => this.#sides.catchUp()).catch(() => false)) return
    }
    await new Promise(() => {})
  }

  /** Brings the other files to disk, and forgets their redo. */
  async #moveMembers(): Promise<void> {
    if (this.#records.redo.bytes === 0) return
    const has = this.#sides.move()
    if (has === null) return
    crashPoint('checkpoint.before-drop')
    await this.#file.begin()
    this.#decide(() => this.#records.redo.drop(has))
  }

  /** One commit of its own. */
  #write<T>(action: () => T, change: Partial<Mark> = {}): Promise<T> {
    return this.#inTurn(async () => {
      await this.#file.begin()
      return this.#decide(action, change)
    })
  }

  /** Beside no batch, and no other write. */
  async #inTurn<T>(run: () => Promise<T>): Promise<T> {
    await this.#turn.acquire()
    try {
      this.#mustWork()
      return await run()
    } catch (error) {
      throw this.#noted(error)
    } finally {
      this.#turn.release()
    }
  }

  /** Ends the open transaction of home: what `action` does is on disk when this returns, or nothing of it is true. */
  #decide<T>(action: (batch: number) => T, change: Partial<Mark> = {}): T {
    const batch = (this.#file.mark as Mark).batch + 1
    // A statement of Headrace that fails is nobody's fault; the commit itself may fail by a deferred constraint of the app.
    let errorOf = ownError
    try {
      const result = action(batch)
      moveMark(this.#file, { ...change, batch, openMs: this.#openMs })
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

  #read<T>(action: () => T): T {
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

  #decisionLog({ decisions }: Records, name: string): DecisionLog {
    return {
      name,
      decision: async (gid) => this.#read(() => decisions.find(gid)),
      decideAbort: (gid, participants) =>
        this.#write(() => decisions.find(gid) ?? this.#records.decide({ gid, verdict: 'abort', participants, decidedAt: Date.now() })),
      decisions: async (prefix, limit) => this.#read(() => decisions.list(prefix, limit)),
      forget: (gids) => this.#write(() => decisions.forget(gids)),
    }
  }
}
