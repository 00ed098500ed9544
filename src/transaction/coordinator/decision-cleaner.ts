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

export interface Forgettable {
  readonly gid: string
  /** Whose decision goes; null when there is none to drop. */
  readonly home: string | null
  /** Whose markers go. */
  readonly participants: readonly string[]
}

export class Forgetter {
  readonly #deployment: Deployment
  readonly #limits: CoordinatorLimits
  readonly #clock: TransactionClock
  readonly #waiting = new Map<string, Forgettable>()
  readonly #life = new Lifetime()
  #runs = false
  #hasGivenUp = false
  #dropped = 0

  constructor(deployment: Deployment, limits: CoordinatorLimits, clock: TransactionClock) {
    this.#deployment = deployment
    this.#limits = limits
    this.#clock = clock
  }

  get waiting(): number {
    return this.#waiting.size
  }

  /** How many entries had no room; recovery drops their decisions later. */
  get leftToRecovery(): number {
    return this.#dropped
  }

  has(gid: string): boolean {
    return this.#waiting.has(gid)
  }

  add(entry: Forgettable): void {
    if (this.#waiting.size >= this.#limits.forgetMax) {
      const [oldest] = this.#waiting.keys()
      this.#waiting.delete(oldest as string)
      this.#dropped += 1
    }
    this.#waiting.set(entry.gid, entry)
    if (this.#runs || this.#life.isOver) return
    this.#runs = true
    detach(this.#life.keep(this.#run()))
  }

  /** Makes a last round, after the one that is under way. */
  close(): Promise<void> {
    return this.#life.close(async () => {
      await this.#life.settled()
      await this.#round()
    })
  }

  /** Drops nothing more: recovery finds the decisions that are left. */
  giveUp(): void {
    this.#hasGivenUp = true
    this.#life.end()
  }

  async #run(): Promise<void> {
    while (this.#waiting.size > 0) {
      await this.#clock.pause(this.#limits.forgetEveryMs, this.#life.signal)
      if (this.#life.isOver) break
      await this.#round()
    }
    this.#runs = false
  }

  /** One round over everything that waits. A database that fails is left out until the next, so it holds the others up only once. */
  async #round(): Promise<void> {
    const entries = [...this.#waiting.values()]
    const away = new Set<string>()
    for (let from = 0; from < entries.length; from += this.#limits.forgetBatchMax) {
      await this.#drop(entries.slice(from, from + this.#limits.forgetBatchMax), away)
    }
  }

  async #drop(entries: readonly Forgettable[], away: Set<string>): Promise<void> {
    crashPoint('transaction.before-forget')
    const homeOf = ({ home }: Forgettable): string[] => (home === null ? [] : [home])
    const othersOf = ({ home, participants }: Forgettable): string[] => participants.filter((name) => name !== home)
    const undecided = await this.#dropAt(entries, homeOf, away)
    for (const { gid } of await this.#dropAt(undecided, othersOf, away)) this.#waiting.delete(gid)
  }

  /** Drops each entry in the databases that `where` names, side by side. Returns the entries that are gone from all of them. */
  async #dropAt(entries: readonly Forgettable[], where: (entry: Forgettable) => string[], away: Set<string>): Promise<Forgettable[]> {
    if (this.#hasGivenUp) return []
    const byName = new Map<string, string[]>()
    for (const entry of entries) {
      for (const name of where(entry)) {
        const gids = byName.get(name) ?? []
        gids.push(entry.gid)
        byName.set(name, gids)
      }
    }
    await Promise.all(
      [...byName].map(async ([name, gids]) => {
        if (away.has(name)) return
        try {
          await (this.#deployment.participants.get(name) ?? this.#deployment.logs.get(name))?.forget(gids)
        } catch {
          away.add(name)
        }
      }),
    )
    return entries.filter((entry) => !where(entry).some((name) => away.has(name)))
  }
}
