/**
 * Deletes, in batches, the decisions and commit markers of finished transactions.
 *
 * Invariant: a decision is deleted before its markers. A process that finds a decision therefore also finds all of its
 * markers. If a marker is missing, an operator has ended that branch manually.
 *
 * If the connection was lost during a commit and 'abort' was then decided, that decision is never deleted here. The
 * commit may still reach home, and must fail there because a decision already exists. Each such lost connection costs
 * one row.
 */
import { crashPoint } from '../../../std/crash-point.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import type { TransactionClock } from '../clock.ts'
import type { CoordinatorLimits } from './options.ts'
import type { Deployment } from './deployment-databases.ts'

export interface CleanupEntry {
  readonly gid: string
  /** Null if there is no decision to delete. */
  readonly home: string | null
  /** The databases from which the markers are deleted. */
  readonly participants: readonly string[]
}

export class DecisionCleaner {
  readonly #deployment: Deployment
  readonly #limits: CoordinatorLimits
  readonly #clock: TransactionClock
  readonly #pending = new Map<string, CleanupEntry>()
  readonly #lifetime = new Lifetime()
  #isRunning = false
  #isAborted = false
  #overflowCount = 0

  constructor(deployment: Deployment, limits: CoordinatorLimits, clock: TransactionClock) {
    this.#deployment = deployment
    this.#limits = limits
    this.#clock = clock
  }

  get pending(): number {
    return this.#pending.size
  }

  /** The number of entries that were discarded because the cleanup queue was full. Recovery deletes their decisions later. */
  get leftToRecovery(): number {
    return this.#overflowCount
  }

  has(gid: string): boolean {
    return this.#pending.has(gid)
  }

  add(entry: CleanupEntry): void {
    if (this.#pending.size >= this.#limits.forgetMax) {
      const [oldest] = this.#pending.keys()
      this.#pending.delete(oldest as string)
      this.#overflowCount += 1
    }
    this.#pending.set(entry.gid, entry)
    if (this.#isRunning || this.#lifetime.isClosed) return
    this.#isRunning = true
    detach(this.#lifetime.track(this.#run()))
  }

  /** Waits for the cleanup round in progress, then runs a final round. */
  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      await this.#lifetime.settled()
      await this.#runRound()
    })
  }

  /** Stops all further deletions. Recovery later finds the remaining decisions. */
  abort(): void {
    this.#isAborted = true
    this.#lifetime.end()
  }

  async #run(): Promise<void> {
    while (this.#pending.size > 0) {
      await this.#clock.pause(this.#limits.forgetEveryMs, this.#lifetime.signal)
      if (this.#lifetime.isClosed) break
      await this.#runRound()
    }
    this.#isRunning = false
  }

  /** A database that fails is skipped until the next round, so that it delays the other databases only once. */
  async #runRound(): Promise<void> {
    const entries = [...this.#pending.values()]
    const unavailable = new Set<string>()
    for (let from = 0; from < entries.length; from += this.#limits.forgetBatchMax) {
      await this.#deleteBatch(entries.slice(from, from + this.#limits.forgetBatchMax), unavailable)
    }
  }

  async #deleteBatch(entries: readonly CleanupEntry[], unavailable: Set<string>): Promise<void> {
    crashPoint('transaction.before-forget')
    const homeOf = ({ home }: CleanupEntry): string[] => (home === null ? [] : [home])
    const othersOf = ({ home, participants }: CleanupEntry): string[] => participants.filter((name) => name !== home)
    const decisionDeleted = await this.#deleteFrom(entries, homeOf, unavailable)
    for (const { gid } of await this.#deleteFrom(decisionDeleted, othersOf, unavailable)) this.#pending.delete(gid)
  }

  /** Calls the databases concurrently. Returns the entries whose deletion succeeded in all of their databases. */
  async #deleteFrom(
    entries: readonly CleanupEntry[],
    databasesOf: (entry: CleanupEntry) => string[],
    unavailable: Set<string>,
  ): Promise<CleanupEntry[]> {
    if (this.#isAborted) return []
    const byName = new Map<string, string[]>()
    for (const entry of entries) {
      for (const name of databasesOf(entry)) {
        const gids = byName.get(name) ?? []
        gids.push(entry.gid)
        byName.set(name, gids)
      }
    }
    await Promise.all(
      [...byName].map(async ([name, gids]) => {
        if (unavailable.has(name)) return
        try {
          await (this.#deployment.participants.get(name) ?? this.#deployment.logs.get(name))?.forget(gids)
        } catch {
          unavailable.add(name)
        }
      }),
    )
    return entries.filter((entry) => !databasesOf(entry).some((name) => unavailable.has(name)))
  }
}
