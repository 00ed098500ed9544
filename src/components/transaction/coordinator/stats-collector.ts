/**
 * Counts the results of transactions. For comparison, also predicts their success rates from the success rates of the
 * individual databases.
 */
import { measuredShare, type Share, successOfTry, successWithRetries } from '../success-rate-model.ts'
import type { Protocol } from './commit-protocol-planner.ts'

export type AttemptEnd = 'committed' | 'aborted' | 'unknown'

export interface ProtocolStats {
  readonly attempts: number
  readonly commits: number
  readonly aborts: number
  readonly unknown: number
}

export interface ParticipantStats {
  /** The number of transaction attempts that used this database. */
  readonly attempts: number
  /** The number of transaction attempts that failed because a statement or the BEGIN failed in this database. */
  readonly statementFailures: number
  readonly prepareFailures: number
  readonly commitFailures: number
  /**
   * The fraction of transaction attempts in which this database did not fail. This is pᵢ in the formula for the success
   * rate of an attempt, P = ∏ pᵢ.
   */
  readonly success: number
}

/** The measured and the predicted success rates of all transactions that use the same set of databases. */
export interface SetStats {
  readonly databases: readonly string[]
  readonly attempts: number
  readonly commits: number
  readonly transactions: number
  readonly transactionCommits: number
  readonly measuredTry: Share
  /**
   * The predicted success rate of one attempt of a transaction: the product ∏ pᵢ of the success rates of the databases
   * that the transaction uses.
   */
  readonly predictedTry: number
  readonly measured: Share
  /** The predicted success rate of a whole transaction, including its allowed retries. */
  readonly predicted: number
}

export interface TransactionStats {
  readonly protocols: Readonly<Record<Protocol, ProtocolStats>>
  readonly participants: Readonly<Record<string, ParticipantStats>>
  readonly sets: readonly SetStats[]
  /**
   * The number of attempts that were aborted by the caller's code, a deadline or an abort signal. These attempts do not
   * count as failures of any database.
   */
  readonly callerAborts: number
  readonly retries: number
}

/** All further sets of databases are counted together, in one entry with an empty list of databases. */
const setsMax = 64

type FailureKind = 'statement' | 'prepare' | 'commit'

export interface Failure {
  readonly participant: string
  readonly kind: FailureKind
}

export class StatsCollector {
  readonly #protocols = Object.fromEntries(
    (['none', 'one-phase', 'last-resource', 'two-phase'] as const).map((name) => [
      name,
      { attempts: 0, commits: 0, aborts: 0, unknown: 0 },
    ]),
  ) as Record<Protocol, { attempts: number; commits: number; aborts: number; unknown: number }>
  readonly #participants = new Map<string, { attempts: number; statement: number; prepare: number; commit: number }>()
  readonly #sets = new Map<
    string,
    { databases: string[]; attempts: number; commits: number; transactions: number; done: number; retriesMax: number }
  >()
  #callerAborts = 0
  #retries = 0

  /** `protocol` is null if the attempt was rolled back before a commit protocol was chosen. */
  recordAttempt(
    databases: readonly string[],
    protocol: Protocol | null,
    end: AttemptEnd,
    failures: readonly Failure[],
    byCaller: boolean,
  ): void {
    if (protocol !== null) {
      const row = this.#protocols[protocol]
      row.attempts += 1
      if (end === 'committed') row.commits += 1
      else if (end === 'aborted') row.aborts += 1
      else row.unknown += 1
    }
    // An attempt that the caller aborted says nothing about the reliability of the databases, so it is counted separately.
    if (byCaller) {
      this.#callerAborts += 1
      return
    }
    for (const name of databases) this.#participantCounters(name).attempts += 1
    for (const { participant, kind } of failures) this.#participantCounters(participant)[kind] += 1
    const set = this.#setCounters(databases)
    set.attempts += 1
    if (end === 'committed') set.commits += 1
  }

  recordTransaction(databases: readonly string[], committed: boolean, retries: number, retriesMax: number): void {
    const set = this.#setCounters(databases)
    set.transactions += 1
    if (committed) set.done += 1
    set.retriesMax = Math.max(set.retriesMax, retriesMax)
    this.#retries += retries
  }

  snapshot(): TransactionStats {
    const participants = Object.fromEntries(
      [...this.#participants].map(([name, { attempts, statement, prepare, commit }]) => [
        name,
        {
          attempts,
          statementFailures: statement,
          prepareFailures: prepare,
          commitFailures: commit,
          success: attempts === 0 ? 1 : Math.max(0, 1 - (statement + prepare + commit) / attempts),
        },
      ]),
    )
    const sets = [...this.#sets.values()].map(({ databases, attempts, commits, transactions, done, retriesMax }) => {
      const successes = databases.map((name) => participants[name]?.success ?? 1)
      return {
        databases,
        attempts,
        commits,
        transactions,
        transactionCommits: done,
        measuredTry: measuredShare(commits, attempts),
        predictedTry: successOfTry(successes),
        measured: measuredShare(done, transactions),
        predicted: successWithRetries(successes, retriesMax),
      }
    })
    return {
      protocols: structuredClone(this.#protocols),
      participants,
      sets,
      callerAborts: this.#callerAborts,
      retries: this.#retries,
    }
  }

  #participantCounters(name: string): { attempts: number; statement: number; prepare: number; commit: number } {
    return this.#participants.getOrInsertComputed(name, () => ({ attempts: 0, statement: 0, prepare: 0, commit: 0 }))
  }

  #setCounters(databases: readonly string[]): {
    attempts: number
    commits: number
    transactions: number
    done: number
    retriesMax: number
  } {
    const names = [...databases].sort()
    const key = this.#sets.size < setsMax || this.#sets.has(names.join('+')) ? names.join('+') : ''
    const row = this.#sets.get(key) ?? {
      databases: key === '' ? [] : names,
      attempts: 0,
      commits: 0,
      transactions: 0,
      done: 0,
      retriesMax: 0,
    }
    this.#sets.set(key, row)
    return row
  }
}
