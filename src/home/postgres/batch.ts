/** A batch whose database is home itself: one transaction. */
import type { Database } from '../../databases/contract.ts'
import type { Participant } from '../../databases/participant-contract.ts'
import type { PostgresBranch } from '../../databases/postgres/branch.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Batch, BatchRecord, Committed, KnownId, StoredOutcome } from '../contract.ts'
import { BatchFailures } from '../batch-failures.ts'

export interface BatchDependencies {
  readonly participant: Participant
  /** The names that the database has in the app. */
  readonly names: ReadonlySet<string>
  readonly branch: PostgresBranch
  readonly outcomes: ReadonlyMap<string, StoredOutcome>
  readonly waiting: ReadonlyMap<string, KnownId>
  readonly commit: (record: BatchRecord) => Promise<Committed>
  /** The batch has ended, and the next one may begin. Called once. */
  readonly ended: () => void
}

export class PostgresBatch implements Batch {
  readonly outcomes: BatchDependencies['outcomes']
  readonly waiting: BatchDependencies['waiting']
  readonly #dependencies: BatchDependencies
  readonly #failures = new BatchFailures()
  readonly #database: Database
  /** Rejects when the last savepoint was not set: a rollback would go back to the one before it. */
  #savepoint = Promise.resolve()
  /** While that savepoint has no answer. */
  #isSavepointPending = false
  #open = true
  /** Some calls get their answers only with that of the commit. */
  #waitsForCommit = false

  constructor(dependencies: BatchDependencies) {
    this.#dependencies = dependencies
    this.outcomes = dependencies.outcomes
    this.waiting = dependencies.waiting
    this.#database = this.#failures.watch(dependencies.branch.database, dependencies.participant)
  }

  get failure(): unknown {
    return this.#failures.first
  }

  /** A savepoint is no command's own statement, and is answered before the statements behind it begin. */
  async stalled(ms: number): Promise<boolean> {
    return this.#isSavepointPending || this.#failures.stalled(ms)
  }

  database(name: string): Database {
    if (this.#dependencies.names.has(name)) return this.#database
    throw new HeadraceError('internal', `The batch was begun without the database '${name}'.`)
  }

  get roundTrips(): number {
    return this.#failures.roundTrips
  }

  together<T>(calls: () => T, withCommit: boolean): T {
    this.#waitsForCommit = withCommit
    return this.#dependencies.branch.pipelineCalls(calls, withCommit)
  }

  waitForRows(ms: number): Promise<void> {
    return this.#failures.trackInternal(this.#dependencies.branch.waitForRows(ms))
  }

  /** Does not wait for the server: the first statement behind it shares its round trip. A failure is that of the batch, which nothing undoes. */
  async savepoint(): Promise<void> {
    this.#isSavepointPending = true
    this.#savepoint = this.#failures.trackInternal(this.#dependencies.branch.savepoint().finally(() => (this.#isSavepointPending = false)))
  }

  rollbackToSavepoint(): Promise<void> {
    return this.#failures.trackRollback(this.#savepoint.then(() => this.#dependencies.branch.rollbackToSavepoint()))
  }

  /** Sends nothing: the message of the next savepoint releases this one, and so does the commit. */
  releaseSavepoint(): Promise<void> {
    return this.#failures.check()
  }

  async commit(record: BatchRecord): Promise<Committed> {
    this.#end()
    try {
      if (!this.#waitsForCommit) await this.#failures.check()
      return await this.#dependencies.commit(record)
    } catch (error) {
      await this.#dependencies.branch.abort()
      // The failure of a call that went with the commit says more than that of the commit.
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
