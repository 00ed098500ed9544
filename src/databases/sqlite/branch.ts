/**
 * A branch: the part of a transaction that runs in one SQLite file.
 *
 * States: open → committed or aborted. Beside `open` it may have *failed*: a
 * statement ended with an error, and until the savepoint from before it is
 * rolled back nothing but `abort` is taken.
 *
 * It has the file to itself from its begin to its end, and every statement runs
 * when it is called: nothing is ever under way.
 *
 * What must hold: nothing runs outside of its transaction. SQLite undoes the
 * whole transaction on some errors (`on conflict rollback`, a full disk), and a
 * statement after that would be true at once, and alone.
 */
import type { Database } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Branch, BranchStart, Decision } from '../participant-contract.ts'
import { type ClientMethods, lentClient } from '../../connections/scoped-client.ts'
import { givenUp } from '../sql/abort-error.ts'
import { writeHandle } from './handle.ts'
import type { RowSet } from './methods/packed-rows.ts'
import type { Connections, Writing } from './connections.ts'
import type { Verb } from './methods/methods.ts'

const methods: ClientMethods = {
  sends: new Set(['exec', 'prepare', 'createTagStore', 'applyChangeset', 'run', 'get', 'all', 'iterate']),
  givesBack: new Set(['close', Symbol.dispose]),
}
/** The branch that has the file, by the connection that writes. */
const holders = new WeakMap<object, SqliteBranch>()
const savepointName = 'headrace'
/** SELECT writes nothing in SQLite; what begins otherwise may. */
const plainRead = /^\s*(select\b|values\b|with\b(?!.*\b(insert|update|delete|replace)\b))/is

export class SqliteBranch implements Branch {
  readonly participant: string
  readonly gid: string
  readonly database: Database
  readonly #file: Connections
  readonly #writing: Writing
  readonly #signal: AbortSignal | undefined
  /** Takes back that the closing of the file undoes it. */
  readonly #forget: () => void
  #open = true
  #wrote = false
  #savepoint = false
  #client: object | null = null
  /** The first failure since the last savepoint that was rolled back. */
  #failed: HeadraceError | null = null
  /** A failure that no savepoint rescues. */
  #undone: HeadraceError | null = null

  constructor(file: Connections, writing: Writing, { gid, signal }: BranchStart) {
    this.participant = file.name
    this.gid = gid
    this.#file = file
    this.#writing = writing
    this.#signal = signal
    this.#forget = file.life.atClose(() => this.#undo())
    signal?.addEventListener('abort', this.#stop)
    holders.set(writing.writer, this)
    this.database = writeHandle(async (verb) => {
      const result = this.#run(verb)
      await file.breathe()
      return result
    })
  }

  get client(): unknown {
    this.#mustBeOpen()
    this.#wrote = true
    const { database } = this.#writing.writer
    const mustGoOn = (target: object, given: readonly unknown[]): void => {
      if (target === database) this.#lend()
      else this.#mayRun(textOf(target, given))
    }
    this.#client ??= lentClient(database, methods, mustGoOn, (error) => {
      throw error
    })
    return this.#client
  }

  #lend(): void {
    this.#mustBeOpen()
    this.#mustBeBegun()
    this.#wrote = true
  }

  /** All branches write through one connection, so an app may keep a statement for the next ones: it is part of the one that is open. */
  #mayRun(text: string): void {
    const open = holders.get(this.#writing.writer)
    const reads = plainRead.test(text)
    if (open === undefined) {
      if (!reads) throw this.#closed()
      return
    }
    open.#mustBeBegun()
    if (!reads) open.#wrote = true
  }

  get wrote(): boolean {
    return this.#wrote
  }

  async savepoint(): Promise<void> {
    this.#mustGoOn('a savepoint')
    // One level: the older one goes when a newer one is set.
    if (this.#savepoint) this.#control(`release ${savepointName}`)
    this.#control(`savepoint ${savepointName}`)
    this.#savepoint = true
  }

  async rollbackToSavepoint(): Promise<void> {
    this.#mustBeOpen()
    if (this.#undone !== null) throw this.#votedToAbort('a savepoint', this.#undone)
    if (!this.#savepoint) throw new HeadraceError('internal', 'There is no savepoint to roll back to.')
    this.#control(`rollback to ${savepointName}`)
    this.#failed = null
  }

  async releaseSavepoint(): Promise<void> {
    this.#mustGoOn('a savepoint')
    if (!this.#savepoint) return
    this.#control(`release ${savepointName}`)
    this.#savepoint = false
  }

  async prepare(): Promise<void> {
    this.#mustBeOpen()
    this.#undone = new HeadraceError(
      'prepare-unavailable',
      `SQLite '${this.participant}' cannot prepare. It must be home, and every other database that the transaction writes to must be able to prepare.`,
      { details: { database: this.participant } },
    )
    throw this.#undone
  }

  async commit(decision?: Decision): Promise<void> {
    this.#mustBeOpen()
    this.#end()
    const { own, writer } = this.#writing
    try {
      this.#mustBeWhole('commit')
      own.mark(this.gid, 'committed')
      if (decision !== undefined) own.decide(decision)
    } catch (error) {
      writer.rollback()
      throw writer.failed(error)
    }
    this.#file.commit(this.#writing, this.gid)
    await this.#file.breathe()
  }

  async abort(): Promise<void> {
    this.#undo()
  }

  #undo(): void {
    if (!this.#open) return
    this.#end()
    this.#writing.writer.rollback()
  }

  #end(): void {
    this.#open = false
    this.#signal?.removeEventListener('abort', this.#stop)
    holders.delete(this.#writing.writer)
    this.#forget()
  }

  readonly #stop = (): void => {
    this.#undone ??= givenUp(`SQLite '${this.participant}'`, this.#signal)
  }

  #run(verb: Verb): RowSet | number {
    this.#mustGoOn('a statement')
    if (verb.verb !== 'selectIn' && verb.verb !== 'selectKeys' && !(verb.verb === 'sql' && plainRead.test(verb.parts.join('?'))))
      this.#wrote = true
    try {
      return this.#writing.writes.run(verb)
    } catch (error) {
      throw this.#fail(error)
    }
  }

  #control(text: string): void {
    try {
      this.#writing.writer.database.exec(text)
    } catch (error) {
      throw this.#fail(error)
    }
  }

  #fail(error: unknown): HeadraceError {
    const known = this.#writing.writer.failed(error)
    this.#failed ??= known
    if (!this.#writing.writer.database.isTransaction) this.#undone ??= known
    return known
  }

  #mustGoOn(doing: string): void {
    this.#mustBeOpen()
    this.#mustBeWhole(doing)
  }

  #mustBeOpen(): void {
    if (!this.#open) throw this.#closed()
  }

  #closed(): HeadraceError {
    return new HeadraceError('transaction-closed', `The transaction '${this.gid}' on SQLite '${this.participant}' has ended.`)
  }

  #mustBeWhole(doing: string): void {
    const failure = this.#undone ?? this.#failed
    if (failure !== null) throw this.#votedToAbort(doing, failure)
    this.#mustBeBegun()
  }

  #mustBeBegun(): void {
    if (this.#writing.writer.database.isTransaction) return
    this.#undone ??= new HeadraceError(
      'transaction-closed',
      `The transaction of SQLite '${this.participant}' was ended through its client, or SQLite rolled it back after an error in that client.`,
    )
    throw this.#undone
  }

  #votedToAbort(doing: string, { code, message, details }: HeadraceError): HeadraceError {
    return new HeadraceError(code, `${message} The transaction can only be rolled back, so ${doing} is refused.`, {
      ...(details === undefined ? {} : { details }),
    })
  }
}

/** The text of a prepared statement, or of one that a store of statements is given. */
function textOf(target: object, given: readonly unknown[]): string {
  return 'sourceSQL' in target ? String(target.sourceSQL) : (given[0] as readonly string[]).join('?')
}
