/** The transactions of a saga log in a database. A commit whose answer is lost is asked for by its marker. */
import { randomBytes } from 'node:crypto'
import type { Database } from '../../databases/contract.ts'
import type { BranchEnd, Participant } from '../../databases/participant-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry, isRetryable } from '../../std/async/retry.ts'

/** Markers of commits that are over, dropped together. */
const cleanupBatchSize = 50
/** Markers that wait to be dropped while that fails; past it the oldest stay in the database. */
const markersMax = 1_000
/** How often a transaction that was undone is repeated. */
const conflictsMax = 5
/** The least time that the server lets a transaction idle, in milliseconds. */
const idleMsMin = 1_000
const backoffOptions = { baseMs: 10, maxMs: 500, signal: undefined }

export class LogTransactions {
  readonly #participant: Participant
  readonly #statementTimeoutMs: number
  readonly #settleWaitMs: number
  readonly #prefix = `sagalog_${randomBytes(8).toString('hex')}`
  #sequence = 0
  /** Gids of commits whose markers nobody asks for any more. Those of a process that dies stay, a row each. */
  #finishedGids: string[] = []

  constructor(participant: Participant, statementTimeoutMs: number, settleWaitMs: number) {
    this.#participant = participant
    this.#statementTimeoutMs = statementTimeoutMs
    this.#settleWaitMs = settleWaitMs
  }

  /** One transaction, repeated when it is known to be undone by a conflict or in its commit, and once when its session ended before. */
  run<T>(work: (database: Database) => Promise<T>): Promise<T> {
    let isRolledBack = false
    let sessionsLost = 0
    const runAttempt = async (): Promise<T> => {
      isRolledBack = false
      this.#sequence += 1
      const gid = `${this.#prefix}_${this.#sequence.toString(36)}`
      const statementTimeoutMs = this.#statementTimeoutMs
      // No code of the user runs in it. The session of a machine that is lost would keep its runs from being taken over.
      const branch = await this.#participant.begin({ gid, statementTimeoutMs, idleMsMax: Math.max(statementTimeoutMs, idleMsMin) })
      let result: { readonly value: T } | null = null
      try {
        result = { value: await work(branch.database) }
        await branch.commit()
      } catch (error) {
        await branch.abort()
        const code = HeadraceError.is(error) ? error.code : null
        const end = code === 'transaction-unknown' ? await this.#settle(gid) : null
        // A commit that was sent is 'transaction-unknown'. The server also ends the session of a process that was busy for too long.
        const isFirstLoss = code === 'engine-unavailable' && ++sessionsLost === 1
        // The marker of one that was undone stays: its commit may still arrive, and must find the marker taken.
        isRolledBack = code === 'sql-conflict' || end === 'aborted' || isFirstLoss
        if (end !== 'committed' || result === null) throw error
      }
      this.#finishedGids.push(gid)
      if (this.#finishedGids.length % cleanupBatchSize === 0) await this.deleteMarkers()
      return result.value
    }
    return retry(runAttempt, { ...backoffOptions, shouldRetry: (_, attempt) => isRolledBack && attempt <= conflictsMax })
  }

  /** Drops the markers of the commits that are over. Never rejects. */
  async deleteMarkers(): Promise<void> {
    const gids = this.#finishedGids.splice(0)
    try {
      await this.#participant.forget(gids)
    } catch {
      this.#finishedGids = [...gids, ...this.#finishedGids].slice(-markersMax)
    }
  }

  /** Null when the database does not tell in time. */
  #settle(gid: string): Promise<BranchEnd | null> {
    return retry(() => this.#participant.settle(gid), {
      ...backoffOptions,
      shouldRetry: isRetryable,
      maxElapsedMs: this.#settleWaitMs,
    }).catch(() => null)
  }
}
