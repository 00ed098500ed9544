/** The databases of one batch: one transaction on each file, with one savepoint over all of them. */
import type { Database } from '../../databases/contract.ts'
import { writeHandle } from '../../databases/sqlite/handle.ts'
import type { RowSet } from '../../databases/sqlite/methods/packed-rows.ts'
import type { Verb } from '../../databases/sqlite/methods/methods.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BatchDecisions, BatchRecord, Committed, DecidingBatch, KnownId, StoredOutcome } from '../contract.ts'
import type { AppFile } from './file.ts'

/** What a batch asks of its home. */
export interface BatchEnds {
  commit(record: BatchRecord, decisions?: BatchDecisions): Committed
  /** Undoes the transactions. Never throws. */
  abort(): void
  /** The batch has ended, and the next one may begin. Called once. */
  ended(): void
}

export class SqliteBatch implements DecidingBatch {
  readonly outcomes: ReadonlyMap<string, StoredOutcome>
  readonly waiting: ReadonlyMap<string, KnownId>
  readonly #files: ReadonlyMap<string, AppFile>
  readonly #handles = new Map<string, Database>()
  readonly #ends: BatchEnds
  #open = true
  #failure: unknown = null

  constructor(
    files: ReadonlyMap<string, AppFile>,
    known: { readonly outcomes: ReadonlyMap<string, StoredOutcome>; readonly waiting: ReadonlyMap<string, KnownId> },
    ends: BatchEnds,
  ) {
    this.#files = files
    this.outcomes = known.outcomes
    this.waiting = known.waiting
    this.#ends = ends
  }

  get failure(): unknown {
    return this.#failure
  }

  database(name: string): Database {
    const known = this.#handles.get(name)
    if (known !== undefined) return known
    const file = this.#files.get(name)
    if (file === undefined) throw new HeadraceError('internal', `The batch was begun without the database '${name}'.`)
    const handle = writeHandle(async (verb) => this.#run(file, verb))
    this.#handles.set(name, handle)
    return handle
  }

  async savepoint(): Promise<void> {
    this.#onAll('savepoint')
  }

  async rollbackToSavepoint(): Promise<void> {
    this.#onAll('rollback to')
    this.#onAll('release')
    this.#failure = null
  }

  async releaseSavepoint(): Promise<void> {
    if (this.#failure !== null) throw this.#failure
    this.#onAll('release')
  }

  async commit(record: BatchRecord, decisions?: BatchDecisions): Promise<Committed> {
    this.#end()
    try {
      if (this.#failure !== null) throw this.#failure
      this.#mustBeWhole()
      return this.#ends.commit(record, decisions)
    } catch (error) {
      this.#ends.abort()
      throw error
    } finally {
      this.#ends.ended()
    }
  }

  async abort(): Promise<void> {
    if (!this.#open) return
    this.#end()
    this.#ends.abort()
    this.#ends.ended()
  }

  #run(file: AppFile, verb: Verb): RowSet | number {
    this.#mustGoOn(`on '${file.name}'`)
    try {
      return file.verbs.run(verb)
    } catch (error) {
      this.#failure ??= error
      throw error
    }
  }

  #onAll(action: 'savepoint' | 'rollback to' | 'release'): void {
    this.#mustGoOn('of this batch')
    try {
      for (const file of this.#files.values()) file.savepoint(action)
    } catch (error) {
      this.#failure ??= error
      throw error
    }
  }

  #mustGoOn(where: string): void {
    if (!this.#open)
      throw new HeadraceError(
        'transaction-closed',
        `The transaction ${where} has ended. Await every database call before the handler returns.`,
      )
    this.#mustBeWhole()
  }

  /**
   * SQLite undoes a transaction by itself on some errors, also on those of a read
   * of home beside the batch. No savepoint brings it back, and the next statement
   * would be true at once, and alone.
   */
  #mustBeWhole(): void {
    for (const { name, inTransaction } of this.#files.values()) {
      if (inTransaction) continue
      this.#failure ??= new HeadraceError('transaction-aborted', `SQLite '${name}' has rolled back the transaction of a batch on its own.`)
      throw this.#failure
    }
  }

  #end(): void {
    if (!this.#open) throw new HeadraceError('transaction-closed')
    this.#open = false
  }
}
