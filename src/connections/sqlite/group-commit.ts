/**
 * Group commit on a SQLite file: the calls of one turn of the event loop, and those
 * that came while the last group waited for the file, share one transaction and
 * one wait for the disk. They run in the order in which they were made, and are
 * answered after the commit.
 *
 * What must hold: a call that fails for what it was given harms no other. One that
 * throws an error of Headrace has written nothing. A call may be run again, after
 * what it wrote was undone.
 */
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { endOfTurn, Coalescer } from '../../std/async/coalescer.ts'
import { sqliteError } from './errors.ts'
import type { SqliteWriter } from './writer.ts'

export interface GroupCommitOptions<Note> {
  /** Calls in one transaction. */
  readonly groupCallsMax: number
  /** How long a call waits while others write to the file, in milliseconds, its time in line included. */
  readonly timeoutMs: number
  /** After each commit, with what its calls have noted. */
  readonly committed?: (group: readonly { readonly note: Note }[]) => void
}

interface Call<Note> {
  readonly run: () => unknown
  readonly durable: boolean
  readonly note: Note
  /** When it stops waiting for other writers, on `performance.now()`. */
  readonly deadline: number
  readonly result: Deferred<unknown>
}

export class GroupCommit<Note = void> {
  readonly #file: SqliteWriter
  readonly #options: GroupCommitOptions<Note>
  readonly #calls: Call<Note>[] = []
  readonly #coalescer = new Coalescer(() => this.#runGroup(), endOfTurn)

  /** Calls that are not committed when the lifetime of the file ends get its refusal. */
  constructor(file: SqliteWriter, options: GroupCommitOptions<Note>) {
    this.#file = file
    this.#options = options
    file.lifetime.onClose(() => {
      for (const { result } of this.#calls.splice(0)) result.reject(file.lifetime.signal.reason)
    })
  }

  /** Calls that are in no group yet. */
  get waiting(): number {
    return this.#calls.length
  }

  /** Runs `run` in the next group. Only a group with a call that is `durable` waits for the disk. */
  call<T>(run: () => T, durable: boolean, note: Note): Promise<T> {
    const result = deferred<unknown>()
    try {
      this.#file.check()
      this.#calls.push({ run, durable, note, deadline: performance.now() + this.#options.timeoutMs, result })
      this.#coalescer.trigger()
    } catch (error) {
      result.reject(error)
    }
    return result.promise as Promise<T>
  }

  /** Resolves when every call has its answer. */
  settled(): Promise<void> {
    return this.#coalescer.settled()
  }

  async #runGroup(): Promise<void> {
    const group = this.#calls.splice(0, this.#options.groupCallsMax)
    const last = group.at(-1)
    if (last === undefined) return
    if (this.#calls.length > 0) this.#coalescer.trigger()
    try {
      await this.#file.whenFree(last.deadline, () => this.#commit(group))
    } catch (error) {
      for (const { result } of group) result.reject(error)
    }
  }

  #commit(group: readonly Call<Note>[]): void {
    const file = this.#file
    file.setSynchronous(group.some(({ durable }) => durable) ? 'full' : 'normal')
    let settlers: (() => void)[]
    try {
      settlers = file.transaction(() => group.map(({ run, result }) => runCall(run, result)))
    } catch (error) {
      if (sqliteError(file.name, error).code !== 'sql-failed') throw error
      // No error of the file, but of one call. Now each has a savepoint, which costs too much for every group.
      settlers = file.transaction(() => group.map(({ run, result }) => runCall(() => this.#runInSavepoint(run), result)))
    }
    for (const settle of settlers) settle()
    this.#options.committed?.(group)
  }

  /** Runs a call whose own failure undoes only what it has written, and is a refusal then. */
  #runInSavepoint(run: () => unknown): unknown {
    const { database, name } = this.#file
    database.exec('savepoint call')
    try {
      const value = run()
      database.exec('release call')
      return value
    } catch (error) {
      const translated = sqliteError(name, error)
      if (!database.isTransaction || (translated !== error && translated.code !== 'sql-failed')) throw error
      database.exec('rollback to call; release call')
      throw translated
    }
  }
}

/** Runs a call, and returns what answers it. Any error but a refusal ends the group. */
function runCall(run: () => unknown, result: Deferred<unknown>): () => void {
  try {
    const value = run()
    return () => result.resolve(value)
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    return () => result.reject(error)
  }
}
