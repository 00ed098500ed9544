/**
 * Tracks what commands are waiting for, and for how long: the current work of the batch loop, and the keys whose rows
 * another transaction has locked. The state is held in memory, so it is available while home is unresponsive.
 */
import type { ErrorCode } from '../../std/errors/error-table.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../../owner/command-state.ts'
import type { BatchPhase, StallObserver } from '../../owner/observer.ts'

/** At this limit, the keys that were blocked first are retained. */
const keysMax = 1_000
/** A key whose next attempt is this overdue is forgotten, because its commands must have been refused or dropped. */
const lateMsMax = 10_000
/** Consecutive commits are slow if each took `each`, and all took `together`. They are then reported for `reported`. */
const slowMs = { each: 500, together: 3_000, reported: 10_000 }

export interface CurrentWork {
  readonly phase: BatchPhase
  readonly phaseMs: number
  /** The time since the work began, or last committed some of its commands. Includes all attempts. */
  readonly ms: number
  readonly commands: number
  /** The storage error of the last attempt, after which the work is retried. Null if there was none. */
  readonly failure: { readonly code: ErrorCode; readonly message: string } | null
}

export interface LockBlockedKey {
  readonly key: string
  readonly command: string
  readonly database: string
  readonly table: string | null
  /** The locked row, if the server reports it. */
  readonly row?: string | undefined
  /** The time since a command of this key first backed off because of a lock. Any outcome for the key resets it. */
  readonly ms: number
}

export interface StallSnapshot {
  /** Null while the loop is idle. */
  readonly work: CurrentWork | null
  /** The longest wait is first. */
  readonly lockBlocked: readonly LockBlockedKey[]
}

export class StallTracker implements StallObserver {
  readonly #expiryMs: number
  readonly #now: () => number
  #work: { phase: BatchPhase; phaseAt: number; at: number; commands: number; failure: CurrentWork['failure'] } | null = null
  #lastFailure: { readonly error: HeadraceError; readonly at: number } | null = null
  readonly #lockBlocked = new Map<string, Omit<LockBlockedKey, 'ms'> & { readonly since: number; readonly lastConflictAt: number }>()
  #slow: { readonly count: number; readonly ms: number; readonly at: number } | null = null

  /** `retryMaxMs` is the longest delay between two attempts for a key. `now` is a monotonic clock. */
  constructor(retryMaxMs: number, now: () => number = () => performance.now()) {
    this.#expiryMs = retryMaxMs + lateMsMax
    this.#now = now
  }

  workStarted(phase: BatchPhase, commands: number): void {
    const at = this.#now()
    this.#work = { phase, phaseAt: at, at, commands, failure: null }
  }

  enterPhase(phase: BatchPhase): void {
    if (this.#work === null) return
    this.#work.phase = phase
    this.#work.phaseAt = this.#now()
  }

  /**
   * Null if there was no recent storage error. The error outlasts the retries, because the loop may have refused the
   * commands.
   */
  get lastFailure(): HeadraceError | null {
    const failed = this.#lastFailure
    return failed !== null && (this.#work?.failure != null || this.#now() - failed.at < lateMsMax) ? failed.error : null
  }

  recordFailure(error: HeadraceError): void {
    const { code, message } = error
    this.#lastFailure = { error, at: this.#now() }
    if (this.#work !== null) this.#work.failure = { code, message }
  }

  recordLockConflict(conflict: HeadraceError, table: string | null, commands: readonly Command[]): void {
    const lastConflictAt = this.#now()
    if (this.#lockBlocked.size >= keysMax) this.#expireKeys(lastConflictAt)
    const { database, lockedTable = table, lockedRow } = conflict.details ?? {}
    // Prefer the table name from the statement, because only that name includes the schema.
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

  /** A SQLite commit blocks the thread, so it cannot be observed while it is in progress. */
  recordCommitTime(ms: number): void {
    this.#slow = ms < slowMs.each ? null : { count: (this.#slow?.count ?? 0) + 1, ms: (this.#slow?.ms ?? 0) + ms, at: this.#now() }
  }

  /** Null if the recent commits were not slow. */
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
