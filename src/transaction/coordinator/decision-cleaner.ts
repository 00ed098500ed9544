/**
 * Drops decisions and markers that nobody asks for any more, many with one call.
 *
 * What must hold: a decision is dropped before its markers. So whoever finds a
 * decision finds all of its markers, too; if one is missing, a person has ended
 * that branch by hand.
 *
 * An 'abort' that was decided because the connection was lost in the commit is
 * never dropped here: the commit may still arrive at home, and must find the
 * decision taken. That costs one row for each such loss.
 */
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { TransactionClock } from '../clock.ts'
import type { CoordinatorLimits } from './options.ts'
import type { Deployment } from './deployment.ts'

export interface CleanupEntry {
  readonly gid: string
  /** Whose decision goes; null when there is none to drop. */
  readonly home: string | null
  /** Whose markers go. */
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

  /** How many entries had no room; recovery drops their decisions later. */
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

  /** Makes a last round, after the one that is under way. */
  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      await this.#lifetime.settled()
      await this.#runRound()
    })
  }

  /** Drops nothing more: recovery finds the decisions that are left. */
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

  /** One round over everything that waits. A database that fails is left out until the next, so it holds the others up only once. */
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

  /** Drops each entry in the databases that `databasesOf` names, side by side. Returns the entries that are gone from all of them. */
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
