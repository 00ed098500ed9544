/**
 * Group commit for a SQLite file. A group consists of the calls from one turn of the event loop, plus the calls that
 * arrived while the previous group was waiting for the file. A group shares one transaction and one fsync. Its calls
 * run in arrival order, and their promises settle after the commit.
 *
 * Invariants:
 * - A call that fails because of its input does not affect the other calls.
 * - A call that throws a `HeadraceError` has written nothing.
 * - A call may be run again after its writes were rolled back.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { endOfTurn, Coalescer } from '../../std/async/coalescer.ts'
import { sqliteError } from './errors.ts'
import type { SqliteWriter } from './writer.ts'

export interface GroupCommitOptions<Note> {
  readonly groupCallsMax: number
  /** How long a call waits for other writers to release the file, including its time in the queue. */
  readonly timeoutMs: number
  /** Called after each commit, with the note that the caller attached to each call. */
  readonly committed?: (group: readonly { readonly note: Note }[]) => void
}

interface Call<Note> {
  readonly run: () => unknown
  readonly durable: boolean
  readonly note: Note
  /** The `performance.now()` time at which the call stops waiting for other writers. */
  readonly deadline: number
  readonly result: PromiseWithResolvers<unknown>
}

export class GroupCommit<Note = void> {
  readonly #file: SqliteWriter
  readonly #options: GroupCommitOptions<Note>
  readonly #calls: Call<Note>[] = []
  readonly #coalescer = new Coalescer(() => this.#runGroup(), endOfTurn)

  /** When the file's lifetime ends, calls that are not yet committed are rejected with the lifetime's closed error. */
  constructor(file: SqliteWriter, options: GroupCommitOptions<Note>) {
    this.#file = file
    this.#options = options
    file.lifetime.onClose(() => {
      for (const { result } of this.#calls.splice(0)) result.reject(file.lifetime.signal.reason)
    })
  }

  /** The number of calls that are not in a group yet. */
  get waiting(): number {
    return this.#calls.length
  }

  /** Calls `run` in the next group. Its commit waits for an fsync only if at least one of its calls is `durable`. */
  call<T>(run: () => T, durable: boolean, note: Note): Promise<T> {
    const result = Promise.withResolvers<unknown>()
    try {
      this.#file.check()
      this.#calls.push({ run, durable, note, deadline: performance.now() + this.#options.timeoutMs, result })
      this.#coalescer.trigger()
    } catch (error) {
      result.reject(error)
    }
    return result.promise as Promise<T>
  }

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
      // One call caused the error. Run the group again with a savepoint per call, which is too expensive for every group.
      settlers = file.transaction(() => group.map(({ run, result }) => runCall(() => this.#runInSavepoint(run), result)))
    }
    for (const settle of settlers) settle()
    this.#options.committed?.(group)
  }

  /** If the call itself fails, only its own writes are rolled back, and the error is thrown as a `HeadraceError`. */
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

/** Returns a function that settles the call. A `HeadraceError` rejects only this call, and any other error aborts the group. */
function runCall(run: () => unknown, result: PromiseWithResolvers<unknown>): () => void {
  try {
    const value = run()
    return () => result.resolve(value)
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    return () => result.reject(error)
  }
}
