/** Implements home's transaction of a batch, for a PostgreSQL database that is home. */
import type { Database, ReadDatabase } from '../../databases/contract.ts'
import type { Participant } from '../../databases/participant-contract.ts'
import type { PostgresBranch } from '../../databases/postgres/branch.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BatchDecisions, BatchRecord, Committed, DecidingBatch, KnownId, StoredOutcome } from '../contract.ts'
import { BatchFailures } from '../batch-failures.ts'

export interface BatchDependencies {
  readonly participant: Participant
  /** The names under which the app refers to this database. */
  readonly names: ReadonlySet<string>
  readonly branch: PostgresBranch
  readonly outcomes: ReadonlyMap<string, StoredOutcome>
  readonly waiting: ReadonlyMap<string, KnownId>
  readonly commit: DecidingBatch['commit']
  /** Called exactly once, when the batch has ended and the next batch may begin. */
  readonly ended: () => void
}

export class PostgresBatch implements DecidingBatch {
  readonly outcomes: BatchDependencies['outcomes']
  readonly waiting: BatchDependencies['waiting']
  readonly #dependencies: BatchDependencies
  readonly #failures = new BatchFailures()
  readonly #database: Database
  /** If the latest savepoint could not be set, no rollback is sent, because it would go back to the previous savepoint. */
  #savepoint = Promise.resolve()
  #isSavepointPending = false
  #open = true
  /** True if some statements are sent with the commit, so that their results arrive only with its response. */
  #waitsForCommit = false

  constructor(dependencies: BatchDependencies) {
    this.#dependencies = dependencies
    this.outcomes = dependencies.outcomes
    this.waiting = dependencies.waiting
    this.#database = this.#failures.watch(dependencies.branch.database, dependencies.participant)
  }

  get isAbandoned(): boolean {
    return this.#dependencies.branch.isAborted
  }

  get failure(): unknown {
    return this.#failures.first
  }

  /**
   * Returns true if the batch is held up by the database server itself, and not by a command's statement. An unanswered
   * SAVEPOINT shows this, because it is not a command's statement and the server responds to it before running the
   * statements that follow.
   */
  async stalled(ms: number): Promise<boolean> {
    return this.#isSavepointPending || this.#failures.stalled(ms)
  }

  database(name: string): Database {
    if (this.#dependencies.names.has(name)) return this.#database
    throw new HeadraceError('internal', `The batch was begun without the database '${name}'.`)
  }

  committed(): ReadDatabase {
    return this.#dependencies.participant.reader
  }

  get roundTrips(): number {
    return this.#failures.roundTrips
  }

  pipelineCalls<T>(calls: () => T, withCommit: boolean): T {
    this.#waitsForCommit = withCommit
    return this.#dependencies.branch.pipelineCalls(calls, withCommit)
  }

  waitForRows(ms: number): Promise<void> {
    return this.#failures.trackInternal(this.#dependencies.branch.waitForRows(ms))
  }

  searchPathsOf(_database: string, table: string): string[] {
    return this.#dependencies.branch.searchPathsOf(table)
  }

  get wroteCheckedTable(): boolean {
    return this.#dependencies.branch.wroteCheckedTable
  }

  endScope(waits: boolean): Promise<void> {
    const ended = this.#dependencies.branch.endScope(waits)
    return waits ? this.#failures.trackScopeEnd(ended) : ended
  }

  /**
   * Sets a savepoint without waiting for the server, so that the next statement shares its round trip. If setting the
   * savepoint fails, the whole batch fails, and no rollback can clear that failure.
   */
  async savepoint(): Promise<void> {
    this.#isSavepointPending = true
    this.#savepoint = this.#failures.trackInternal(this.#dependencies.branch.savepoint().finally(() => (this.#isSavepointPending = false)))
  }

  rollbackToSavepoint(): Promise<void> {
    return this.#failures.trackRollback(this.#savepoint.then(() => this.#dependencies.branch.rollbackToSavepoint()))
  }

  /** Sends nothing, and only checks for a failed call. The next savepoint or the commit releases the savepoint. */
  releaseSavepoint(): Promise<void> {
    return this.#failures.check()
  }

  async commit(record: BatchRecord, decisions?: BatchDecisions): Promise<Committed> {
    this.#end()
    try {
      if (!this.#waitsForCommit) await this.#failures.check()
      this.#dependencies.branch.endTemporaryTables(record.isShared === true)
      return await this.#dependencies.commit(record, decisions)
    } catch (error) {
      await this.#dependencies.branch.abort()
      // If a statement that was sent with the commit failed, throw its error, which is more specific than the commit's error.
      if (this.#waitsForCommit) await this.#failures.check()
      throw this.#failures.translateTimeout(error)
    } finally {
      this.#dependencies.ended()
    }
  }

  async abort(): Promise<void> {
    if (!this.#open) return
    this.#end()
    await this.#dependencies.branch.abort()
    this.#dependencies.ended()
  }

  #end(): void {
    if (!this.#open) throw new HeadraceError('transaction-closed')
    this.#open = false
  }
}
