/**
 * Runs the database transactions of a saga log. Each transaction writes a commit marker. If the response to a commit is
 * lost, that marker determines the result.
 */
import { randomBytes } from 'node:crypto'
import type { Database } from '../../../databases/contract.ts'
import type { BranchEnd, Participant } from '../../../databases/participant-contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { retry, isRetryable } from '../../../std/async/retry.ts'

const cleanupBatchSize = 50
/** While deleting fails, only this many markers stay queued. The oldest markers beyond that remain in the database. */
const markersMax = 1_000
const conflictsMax = 5
/** The minimum time for which the server allows a transaction to be idle. */
const idleMsMin = 1_000
const backoffOptions = { baseMs: 10, maxMs: 500, signal: undefined }

export class LogTransactions {
  readonly #participant: Participant
  readonly #statementTimeoutMs: number
  readonly #settleWaitMs: number
  readonly #prefix = `sagalog_${randomBytes(8).toString('hex')}`
  #sequence = 0
  /** The markers that can be deleted. If the process dies, they remain in the database, as one row each. */
  #finishedGids: string[] = []

  constructor(participant: Participant, statementTimeoutMs: number, settleWaitMs: number) {
    this.#participant = participant
    this.#statementTimeoutMs = statementTimeoutMs
    this.#settleWaitMs = settleWaitMs
  }

  /**
   * Retries the transaction if it is known to have been rolled back, by a conflict or during its commit. Also retries
   * once if the session was lost before the commit.
   */
  run<T>(work: (database: Database) => Promise<T>): Promise<T> {
    let isRolledBack = false
    let sessionsLost = 0
    const runAttempt = async (): Promise<T> => {
      isRolledBack = false
      this.#sequence += 1
      const gid = `${this.#prefix}_${this.#sequence.toString(36)}`
      const statementTimeoutMs = this.#statementTimeoutMs
      // A short idle timeout is safe, because no user code runs in this transaction. Without it, the session of a lost machine
      // would hold its locks and prevent the takeover of its runs.
      const branch = await this.#participant.begin({ gid, statementTimeoutMs, idleMsMax: Math.max(statementTimeoutMs, idleMsMin) })
      let result: { readonly value: T } | null = null
      try {
        result = { value: await work(branch.database) }
        await branch.commit()
      } catch (error) {
        await branch.abort()
        const code = HeadraceError.is(error) ? error.code : null
        const end = code === 'transaction-unknown' ? await this.#settle(gid) : null
        // 'engine-unavailable' means that the session was lost before a commit was sent, because a commit without a response
        // fails with 'transaction-unknown' instead. Retry once, because the server may be healthy: it also terminates a session
        // whose client process was busy for too long.
        const isFirstLoss = code === 'engine-unavailable' && ++sessionsLost === 1
        // Keep an abort marker. A delayed commit may still reach the database, and the marker must make that commit fail.
        isRolledBack = code === 'sql-conflict' || end === 'aborted' || isFirstLoss
        if (end !== 'committed' || result === null) throw error
      }
      this.#finishedGids.push(gid)
      if (this.#finishedGids.length % cleanupBatchSize === 0) await this.deleteMarkers()
      return result.value
    }
    return retry(runAttempt, { ...backoffOptions, shouldRetry: (_, attempt) => isRolledBack && attempt <= conflictsMax })
  }

  /** Never rejects. */
  async deleteMarkers(): Promise<void> {
    const gids = this.#finishedGids.splice(0)
    try {
      await this.#participant.forget(gids)
    } catch {
      this.#finishedGids = [...gids, ...this.#finishedGids].slice(-markersMax)
    }
  }

  /** Returns null if the database does not report the result of the commit within `settleWaitMs`. */
  #settle(gid: string): Promise<BranchEnd | null> {
    return retry(() => this.#participant.settle(gid), {
      ...backoffOptions,
      shouldRetry: isRetryable,
      maxElapsedMs: this.#settleWaitMs,
    }).catch(() => null)
  }
}
