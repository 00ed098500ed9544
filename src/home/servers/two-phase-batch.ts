/**
 * Commits one batch to home and to the other database servers (PostgreSQL, MySQL and MariaDB), using two-phase commit.
 *
 *   begin    Home looks up the ids. A branch begins with the first call to its database.
 *   commit 1 All branches that wrote are prepared, concurrently.
 *          2 Home commits the batch's record and the decision. This is the commit point.
 *          3 Phase 2: all branches commit, concurrently.
 *
 * If a crash leaves branches prepared, the next owner resolves them according to home's decisions (takeover.ts).
 *
 * Invariants:
 * - A prepared branch is rolled back only if home has not committed the decision, and never will.
 * - A command is not charged with the failure of an unresponsive database. A statement timeout counts against the
 *   command only if the database responds to other requests.
 */
import type { Database, ReadDatabase } from '../../databases/contract.ts'
import type { Decision, Participant } from '../../databases/participant-contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { isRetryable } from '../../std/async/retry.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CommitReceipt, GlobalTransaction } from '../../components/transaction/global-transaction-contract.ts'
import { BatchFailures, isConflict } from '../batch-failures.ts'
import type { Batch, BatchRecord, Committed, DecidingBatch } from '../contract.ts'

/**
 * The errors after which home may have committed. An owner is also fenced if it loses the response to its commit, and
 * another node takes over before it can ask.
 */
const unknownCodes: ReadonlySet<string> = new Set(['storage-failed', 'fenced'])

interface BatchHooks {
  /** Returns the notes that home commits with this decision, so that lost batches can be detected (batch-notes.ts). */
  notesOf(decision: Decision, batch: number): Decision[]
  /** Tracks a decided transaction. Returns null if it is visible in all of its databases, or a promise that resolves when it is. */
  trackPhase2(receipt: CommitReceipt<Committed>): Promise<void> | null
  /** Reports that one of the batch's databases may be unavailable. */
  markSuspect(): void
}

export class TwoPhaseBatch implements Batch {
  readonly outcomes: Batch['outcomes']
  readonly waiting: Batch['waiting']
  readonly #inner: DecidingBatch
  readonly #global: GlobalTransaction
  readonly #servers: ReadonlyMap<string, Participant>
  readonly #hooks: BatchHooks
  readonly #failures = new BatchFailures()

  constructor(inner: DecidingBatch, global: GlobalTransaction, servers: ReadonlyMap<string, Participant>, hooks: BatchHooks) {
    this.outcomes = inner.outcomes
    this.waiting = inner.waiting
    this.#inner = inner
    this.#global = global
    this.#servers = servers
    this.#hooks = hooks
  }

  get failure(): unknown {
    return this.#failures.first ?? this.#inner.failure
  }

  get roundTrips(): number {
    // Calls to home overlap with calls to the other servers, or follow them. The sum is the upper bound.
    return this.#failures.roundTrips + (this.#inner.roundTrips ?? 0)
  }

  async stalled(ms: number): Promise<boolean> {
    const areServersStalled = async (): Promise<boolean> => (await this.#failures.stalled(ms)) || this.#isSlowToBegin(ms)
    const [servers, home] = await Promise.all([areServersStalled(), this.#inner.stalled?.(ms)])
    if (servers) this.#hooks.markSuspect()
    return servers || home === true
  }

  /**
   * Returns true if a branch is still waiting for its transaction to begin after `ms`. The delay allows for a branch
   * that the handler has only just requested. This check is needed because a database server may delay new logins even
   * though it responds on its open connections.
   */
  async #isSlowToBegin(ms: number): Promise<boolean> {
    if (this.#global.isBeginning?.() !== true) return false
    await pause(ms)
    return this.#global.isBeginning()
  }

  database(name: string): Database {
    const server = this.#servers.get(name)
    if (server === undefined) return this.#inner.database(name)
    const database = this.#global.database(name)
    return this.#failures.watch(database, server)
  }

  committed(name: string): ReadDatabase | undefined {
    return this.#servers.get(name)?.reader ?? this.#inner.committed?.(name)
  }

  async waitForRows(ms: number): Promise<void> {
    const servers = this.#failures.trackInternal(this.#global.waitForRows?.(ms) ?? Promise.resolve())
    await settleAll(this.#inner.waitForRows?.(ms) ?? Promise.resolve(), servers)
  }

  searchPathsOf(database: string, table: string): string[] {
    return (this.#servers.has(database) ? this.#global : this.#inner).searchPathsOf?.(database, table) ?? []
  }

  get wroteCheckedTable(): boolean {
    return this.#global.wroteCheckedTable === true || this.#inner.wroteCheckedTable === true
  }

  endScope(waits: boolean): Promise<void> {
    const servers = this.#failures.trackScopeEnd(this.#global.endScope?.(waits) ?? Promise.resolve())
    return settleAll(this.#inner.endScope?.(waits) ?? Promise.resolve(), servers)
  }

  async savepoint(): Promise<void> {
    await settleAll(this.#inner.savepoint(), this.#failures.trackInternal(this.#global.savepoint()))
  }

  async rollbackToSavepoint(): Promise<void> {
    const undo = async (): Promise<void> => {
      await this.#global.rollbackToSavepoint()
      await this.#global.releaseSavepoint()
      // A rollback does not clear the user variables of MySQL.
      await this.#global.endScope?.(false)
    }
    await settleAll(this.#inner.rollbackToSavepoint(), this.#failures.trackRollback(undo()))
  }

  async releaseSavepoint(): Promise<void> {
    // Check for failed statements first. If the release fails, the savepoint must still be open on all databases.
    await this.#global.check()
    await this.#inner.releaseSavepoint()
    await this.#failures.trackInternal(this.#global.releaseSavepoint())
  }

  async commit(record: BatchRecord): Promise<Committed> {
    let refused: unknown = null
    const decide = async ({
      gid,
      participants,
    }: {
      readonly gid: string
      readonly participants: readonly string[]
    }): Promise<Committed> => {
      try {
        if (participants.length === 0) return await this.#inner.commit(record)
        const decision: Decision = { gid, verdict: 'commit', participants, decidedAt: Date.now() }
        return await this.#inner.commit(record, (batch) => [decision, ...this.#hooks.notesOf(decision, batch)])
      } catch (error) {
        refused = error
        if (HeadraceError.is(error) && !unknownCodes.has(error.code)) throw error
        // Only home can determine whether the decision is on disk. No branch may be rolled back until then.
        throw new HeadraceError('transaction-unknown', undefined, { cause: error })
      }
    }
    try {
      if (record.isShared === true && (await this.#global.keptScopesApart?.()) === false) {
        refused = new HeadraceError('sql-failed', 'A command whose stored programs leave session state must commit alone.')
        throw refused
      }
      const receipt = await this.#global.commit({ decide })
      const { decided } = receipt
      if (decided === undefined) throw refused
      const visible = this.#hooks.trackPhase2(receipt)
      if (visible === null) return decided
      return { ...decided, visible: decided.visible === null ? visible : settleAll(decided.visible, visible) }
    } catch (error) {
      await Promise.all([this.#inner.abort(), this.#global.abort()])
      if (refused === null && !isConflict(error)) this.#hooks.markSuspect()
      throw refused ?? this.#failures.translateTimeout(error)
    }
  }

  async abort(): Promise<void> {
    if (isRetryable(this.#failures.first) && !isConflict(this.#failures.first)) this.#hooks.markSuspect()
    await Promise.all([this.#inner.abort(), this.#global.abort()])
  }
}

/** Waits for all promises, so that no call remains in flight. Then throws the first error in the list. */
async function settleAll(...running: Promise<void>[]): Promise<void> {
  const done = await Promise.allSettled(running)
  for (const each of done) if (each.status === 'rejected') throw each.reason
}
