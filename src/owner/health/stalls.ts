/**
 * What commands wait for, and since when: the work that the loop has in hand, and
 * the keys whose rows another transaction holds. It is read from memory, so it
 * answers while home does not.
 */
import type { ErrorCode } from '../../std/errors/error-table.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command.ts'

/** Held keys that are remembered. Those that were held first stay. */
const keysMax = 1_000
/** A key is forgotten when its next try is late by so many milliseconds: its commands were refused, or dropped. */
const lateMsMax = 10_000
/** Commits are slow when each of the last ones took the first time, and all together the second; they are told for the third. In milliseconds. */
const slowMs = { each: 500, together: 3_000, told: 10_000 }

/** 'keep' and 'read' move waiting commands to and from home. 'begin', 'handlers' and 'commit' are the steps of a batch. */
export type Step = 'keep' | 'read' | 'begin' | 'handlers' | 'commit'

export interface WorkInHand {
  readonly step: Step
  /** Since that step began, in milliseconds. */
  readonly stepMs: number
  /** Since the work began, or committed a part of its commands; all tries count. */
  readonly ms: number
  readonly commands: number
  /** Why the last try failed, where the storage was the cause. The work is tried again. */
  readonly failure: { readonly code: ErrorCode; readonly message: string } | null
}

export interface HeldKey {
  readonly key: string
  readonly command: string
  readonly database: string
  readonly table: string | null
  /** The row in that table, where the server names it. */
  readonly row?: string | undefined
  /** Since a command of the key first gave way, with no outcome for the key since, in milliseconds. */
  readonly ms: number
}

export interface Stalled {
  /** Null while the loop is idle. */
  readonly work: WorkInHand | null
  /** The one that has waited longest comes first. */
  readonly held: readonly HeldKey[]
}

export class Stalls {
  readonly #forgetMs: number
  readonly #now: () => number
  #work: { step: Step; stepAt: number; at: number; commands: number; failure: WorkInHand['failure'] } | null = null
  #failed: { readonly error: HeadraceError; readonly at: number } | null = null
  readonly #held = new Map<string, Omit<HeldKey, 'ms'> & { readonly since: number; readonly metAt: number }>()
  #slow: { readonly count: number; readonly ms: number; readonly at: number } | null = null

  /** `retryMaxMs` is the longest pause between two tries of a key; `now` is a monotonic clock, in milliseconds. */
  constructor(retryMaxMs: number, now: () => number = () => performance.now()) {
    this.#forgetMs = retryMaxMs + lateMsMax
    this.#now = now
  }

  /** The loop takes work in hand, until `ended`. */
  begins(step: Step, commands: number): void {
    const at = this.#now()
    this.#work = { step, stepAt: at, at, commands, failure: null }
  }

  step(step: Step): void {
    if (this.#work === null) return
    this.#work.step = step
    this.#work.stepAt = this.#now()
  }

  /** The failure of the storage that work has met lately, also if that work has ended since: its commands may have been refused. */
  get lastFailure(): HeadraceError | null {
    const failed = this.#failed
    return failed !== null && (this.#work?.failure != null || this.#now() - failed.at < lateMsMax) ? failed.error : null
  }

  failed(error: HeadraceError): void {
    const { code, message } = error
    this.#failed = { error, at: this.#now() }
    if (this.#work !== null) this.#work.failure = { code, message }
  }

  /** These commands have given way to another transaction. `table` is that of the statement, where the server names none. */
  gaveWay(conflict: HeadraceError, table: string | null, commands: readonly Command[]): void {
    const metAt = this.#now()
    if (this.#held.size >= keysMax) this.#forget(metAt)
    const { database, lockedTable = table, lockedRow } = conflict.details ?? {}
    // Only the statement tells the schema.
    const named = table?.endsWith(`.${lockedTable}`) ? table : lockedTable
    const place = { database: String(database), table: named === null ? null : String(named) }
    for (const { entry } of commands) {
      const { key, command } = entry
      const known = this.#held.get(key)
      if (known === undefined && this.#held.size >= keysMax) continue
      const since = known === undefined || metAt - known.metAt > this.#forgetMs ? metAt : known.since
      const row = typeof lockedRow === 'string' ? lockedRow : undefined
      this.#held.set(key, { key, command, ...place, row, since, metAt })
    }
  }

  committed({ outcomes, repeated }: { outcomes: ReadonlyMap<Command, unknown>; repeated: ReadonlySet<Command> }): void {
    if (this.#work !== null) {
      this.#work.at = this.#now()
      this.#work.failure = null
    }
    if (this.#held.size === 0) return
    for (const command of outcomes.keys()) if (!repeated.has(command)) this.#held.delete(command.entry.key)
  }

  /** The commit of a file holds the thread, so nobody sees it while it lasts. */
  commitTook(ms: number): void {
    this.#slow = ms < slowMs.each ? null : { count: (this.#slow?.count ?? 0) + 1, ms: (this.#slow?.ms ?? 0) + ms, at: this.#now() }
  }

  /** The last commits, and their time together; null unless they were slow. */
  get slowCommits(): { readonly count: number; readonly ms: number } | null {
    const slow = this.#slow
    return slow !== null && slow.ms >= slowMs.together && this.#now() - slow.at <= slowMs.told ? slow : null
  }

  ended(): void {
    this.#work = null
  }

  read(): Stalled {
    const now = this.#now()
    this.#forget(now)
    const work = this.#work
    return {
      work: work && { step: work.step, stepMs: now - work.stepAt, ms: now - work.at, commands: work.commands, failure: work.failure },
      held: [...this.#held.values()].map(({ since, metAt: _, ...held }) => ({ ...held, ms: now - since })).sort((a, b) => b.ms - a.ms),
    }
  }

  #forget(now: number): void {
    for (const { key, metAt } of this.#held.values()) if (now - metAt > this.#forgetMs) this.#held.delete(key)
  }
}
