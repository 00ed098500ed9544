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
import { endOfTurn, Rounds } from '../../std/async/coalescer.ts'
import { sqliteError } from './errors.ts'
import type { SqliteWriter } from './writer.ts'

export interface GroupOptions<Note> {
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
  readonly until: number
  readonly answer: Deferred<unknown>
}

export class CommitGroups<Note = void> {
  readonly #file: SqliteWriter
  readonly #options: GroupOptions<Note>
  readonly #calls: Call<Note>[] = []
  readonly #rounds = new Rounds(() => this.#round(), endOfTurn)

  /** Calls that are not committed when the lifetime of the file ends get its refusal. */
  constructor(file: SqliteWriter, options: GroupOptions<Note>) {
    this.#file = file
    this.#options = options
    file.life.atClose(() => {
      for (const { answer } of this.#calls.splice(0)) answer.reject(file.life.signal.reason)
    })
  }

  /** Calls that are in no group yet. */
  get waiting(): number {
    return this.#calls.length
  }

  /** Runs `run` in the next group. Only a group with a call that is `durable` waits for the disk. */
  call<T>(run: () => T, durable: boolean, note: Note): Promise<T> {
    const answer = deferred<unknown>()
    try {
      this.#file.check()
      this.#calls.push({ run, durable, note, until: performance.now() + this.#options.timeoutMs, answer })
      this.#rounds.ask()
    } catch (error) {
      answer.reject(error)
    }
    return answer.promise as Promise<T>
  }

  /** Resolves when every call has its answer. */
  settled(): Promise<void> {
    return this.#rounds.settled()
  }

  async #round(): Promise<void> {
    const group = this.#calls.splice(0, this.#options.groupCallsMax)
    const last = group.at(-1)
    if (last === undefined) return
    if (this.#calls.length > 0) this.#rounds.ask()
    try {
      await this.#file.whenFree(last.until, () => this.#commit(group))
    } catch (error) {
      for (const { answer } of group) answer.reject(error)
    }
  }

  #commit(group: readonly Call<Note>[]): void {
    const file = this.#file
    file.setSynchronous(group.some(({ durable }) => durable) ? 'full' : 'normal')
    let answers: (() => void)[]
    try {
      answers = file.transaction(() => group.map(({ run, answer }) => answerOf(run, answer)))
    } catch (error) {
      if (sqliteError(file.name, error).code !== 'sql-failed') throw error
      // No error of the file, but of one call. Now each has a savepoint, which costs too much for every group.
      answers = file.transaction(() => group.map(({ run, answer }) => answerOf(() => this.#alone(run), answer)))
    }
    for (const answer of answers) answer()
    this.#options.committed?.(group)
  }

  /** Runs a call whose own failure undoes only what it has written, and is a refusal then. */
  #alone(run: () => unknown): unknown {
    const { database, name } = this.#file
    database.exec('savepoint call')
    try {
      const value = run()
      database.exec('release call')
      return value
    } catch (error) {
      const why = sqliteError(name, error)
      if (!database.isTransaction || (why !== error && why.code !== 'sql-failed')) throw error
      database.exec('rollback to call; release call')
      throw why
    }
  }
}

/** Runs a call, and returns what answers it. Any error but a refusal ends the group. */
function answerOf(run: () => unknown, answer: Deferred<unknown>): () => void {
  try {
    const value = run()
    return () => answer.resolve(value)
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    return () => answer.reject(error)
  }
}
