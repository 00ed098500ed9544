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
const slowMs = { each: 500, together: 3_000, reported: 10_000 }

/** 'keep' and 'read' move waiting commands to and from home. 'begin', 'handlers' and 'commit' are the steps of a batch. */
export type BatchPhase = 'keep' | 'read' | 'begin' | 'handlers' | 'commit'

export interface CurrentWork {
  readonly phase: BatchPhase
  /** Since that step began, in milliseconds. */
  readonly phaseMs: number
  /** Since the work began, or committed a part of its commands; all tries count. */
  readonly ms: number
  readonly commands: number
  /** Why the last try failed, where the storage was the cause. The work is tried again. */
  readonly failure: { readonly code: ErrorCode; readonly message: string } | null
}

export interface LockBlockedKey {
  readonly key: string
  readonly command: string
  readonly database: string
  readonly table: string | null
  /** The row in that table, where the server names it. */
  readonly row?: string | undefined
  /** Since a command of the key first gave way, with no outcome for the key since, in milliseconds. */
  readonly ms: number
}

export interface StallSnapshot {
  /** Null while the loop is idle. */
  readonly work: CurrentWork | null
  /** The one that has waited longest comes first. */
  readonly lockBlocked: readonly LockBlockedKey[]
}

export class Stalls {
  readonly #expiryMs: number
  readonly #now: () => number
  #work: { phase: BatchPhase; phaseAt: number; at: number; commands: number; failure: CurrentWork['failure'] } | null = null
  #lastFailure: { readonly error: HeadraceError; readonly at: number } | null = null
  readonly #lockBlocked = new Map<string, Omit<LockBlockedKey, 'ms'> & { readonly since: number; readonly lastConflictAt: number }>()
  #slow: { readonly count: number; readonly ms: number; readonly at: number } | null = null

  /** `retryMaxMs` is the longest pause between two tries of a key; `now` is a monotonic clock, in milliseconds. */
  constructor(retryMaxMs: number, now: () => number = () => performance.now()) {
    this.#expiryMs = retryMaxMs + lateMsMax
    this.#now = now
  }

  /** The loop takes work in hand, until `workEnded`. */
  workStarted(phase: BatchPhase, commands: number): void {
    const at = this.#now()
    this.#work = { phase, phaseAt: at, at, commands, failure: null }
  }

  enterPhase(phase: BatchPhase): void {
    if (this.#work === null) return
    this.#work.phase = phase
    this.#work.phaseAt = this.#now()
  }

  /** The failure of the storage that work has met lately, also if that work has ended since: its commands may have been refused. */
  get lastFailure(): HeadraceError | null {
    const failed = this.#lastFailure
    return failed !== null && (this.#work?.failure != null || this.#now() - failed.at < lateMsMax) ? failed.error : null
  }

  recordFailure(error: HeadraceError): void {
    const { code, message } = error
    this.#lastFailure = { error, at: this.#now() }
    if (this.#work !== null) this.#work.failure = { code, message }
  }

  /** These commands have given way to another transaction. `table` is that of the statement, where the server names none. */
  recordLockConflict(conflict: HeadraceError, table: string | null, commands: readonly Command[]): void {
    const lastConflictAt = this.#now()
    if (this.#lockBlocked.size >= keysMax) this.#expireKeys(lastConflictAt)
    const { database, lockedTable = table, lockedRow } = conflict.details ?? {}
    // Only the statement tells the schema.
    const tableName = table?.endsWith(`.${lockedTable}`) ? table : lockedTable
    const location = { database: String(database), table: tableName === null ? null : String(tableName) }
    for (const { entry } of commands) {
      const { key, command } = entry
      const known = this.#lockBlocked.get(key)
      if (known === undefined && this.#lockBlocked.size >= keysMax) continue
      const since = known === undefined || lastConflictAt - known.lastConflictAt > this.#expiryMs ? lastConflictAt : known.since
      const row = typeof lockedRow === 'string' ? lockedRow : undefined
      this.#lockBlocked.set(key, { key, command, ...location, row, since, lastConflictAt })
    }
  }

  recordCommit({ outcomes, repeated }: { outcomes: ReadonlyMap<Command, unknown>; repeated: ReadonlySet<Command> }): void {
    if (this.#work !== null) {
      this.#work.at = this.#now()
      this.#work.failure = null
    }
    if (this.#lockBlocked.size === 0) return
    for (const command of outcomes.keys()) if (!repeated.has(command)) this.#lockBlocked.delete(command.entry.key)
  }

  /** The commit of a file holds the thread, so nobody sees it while it lasts. */
  recordCommitTime(ms: number): void {
    this.#slow = ms < slowMs.each ? null : { count: (this.#slow?.count ?? 0) + 1, ms: (this.#slow?.ms ?? 0) + ms, at: this.#now() }
  }

  /** The last commits, and their time together; null unless they were slow. */
  get slowCommits(): { readonly count: number; readonly ms: number } | null {
    const slow = this.#slow
    return slow !== null && slow.ms >= slowMs.together && this.#now() - slow.at <= slowMs.reported ? slow : null
  }

  workEnded(): void {
    this.#work = null
  }

  read(): StallSnapshot {
    const now = this.#now()
    this.#expireKeys(now)
    const work = this.#work
    return {
      work: work && { phase: work.phase, phaseMs: now - work.phaseAt, ms: now - work.at, commands: work.commands, failure: work.failure },
      lockBlocked: [...this.#lockBlocked.values()]
        .map(({ since, lastConflictAt: _, ...held }) => ({ ...held, ms: now - since }))
        .sort((a, b) => b.ms - a.ms),
    }
  }

  #expireKeys(now: number): void {
    for (const { key, lastConflictAt } of this.#lockBlocked.values())
      if (now - lastConflictAt > this.#expiryMs) this.#lockBlocked.delete(key)
  }
}
