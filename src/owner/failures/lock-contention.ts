/**
 * How batches get their turn at rows that other programs lock, too, in any order.
 *
 * A batch that waits while it holds rows may be part of a deadlock: then everybody
 * stands, and the database may end the other transaction. A batch that never waits
 * never gets a row for which others stand in line. So it waits while it holds nothing:
 *
 *   give way    a statement does not get its rows. They are noted for the keys of its
 *               commands, and for a while batches hardly wait for any row.
 *   take a turn the next try of those keys begins by waiting in line for those rows, of
 *               one table. Where they are not known, or were not enough, the handler
 *               itself waits, for one command or segment; for a deferred key, the commit.
 *   rest        a turn holds up all other keys, whether it comes or not: while there are
 *               any, none is taken for three times as long. If it does not come, the row may
 *               be held for long: ever longer, only rows that are seen to change get turns.
 *
 * Commands that give way all the same are split or set aside (owner/batch/apply.ts), and lose no try.
 * An app that meets nobody pays for none of this.
 */
import { databasesIn } from '../../app/table.ts'
import { isLockedAtCommit } from '../../databases/failure-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command.ts'
import { ConflictLog } from './conflict-log.ts'
import { conflictIn, isClosed, isStorageError } from './retry-policy.ts'
import type { Stalls } from '../health/stall-tracker.ts'
import { type RowAccess, createRowAccesses, type RowSelector, type ContendedRows, contendedRowsOf } from './contended-rows.ts'

/** How long a batch that may hold rows waits for another one, and for how long after a conflict, in milliseconds. */
const shortWaitMs = 10
const backOffPeriodMs = 1_000
/** The wait for a turn, in milliseconds. After `missesMin` misses a handler, or a commit, waits as long as a handler may take. */
const lockWaitMs = 125
const missesMin = 2
/**
 * The same for rows that have changed while a command waits for them: their line moves. Of several it may hold
 * some, and PostgreSQL ends a transaction that has waited a second in a deadlock.
 */
const changingRowsWaitMs = { one: 2_000, several: 800 }
/** The rest after a turn, in times of its wait. For rows that are not seen to change it doubles with each miss in a row, up to the second. */
const cooldownFactor = 3
const cooldownFactorMax = 64
/** The part of a turn that brings no rest, in milliseconds: to split the batch and set its keys aside would take as long. */
const cooldownExemptMs = { perKey: 2 * shortWaitMs, max: 250 }
/** A key is alone, and needs no rest, when no other had a command for so many milliseconds. */
const singleKeyMs = 5_000
/** Tries with a turn, until a batch is split: one for each of two tables. */
const lockAttemptsMax = 2
/** After so many milliseconds without a conflict all is forgotten. */
const resetAfterMs = 60_000
/** Keys whose rows are noted, and rows whose digests are, at most. */
const keysMax = 10_000

/** What the next try of a key waits for. */
interface LockRequest {
  readonly first: (ContendedRows & { readonly table: string; readonly rows: RowSelector }) | null
  /** The name of the command whose handler waits; null when none does. */
  readonly inHandlerOf: string | null
  readonly atCommit: boolean
}

/** The try under way: there is one at a time. */
interface Attempt {
  readonly requests: Map<string, LockRequest>
  /** Those that get no turn during a rest. They count again when their keys give way. */
  readonly deferredRequests: Map<string, LockRequest>
  /** A handler is still to wait for its turn. */
  isHandlerDue: boolean
  /** Its transaction is set to the long wait, also after a turn that did not come. */
  hasLongTimeout: boolean
  waitingSince: number | null
  hasWaited: boolean
  /** It has locked rows before its handlers. */
  hasPrelocked: boolean
  backedOff: boolean
}

function newAttempt(requests: Attempt['requests'], deferredRequests: Attempt['deferredRequests'] = new Map()): Attempt {
  const isHandlerDue = [...requests.values()].some(({ inHandlerOf }) => inHandlerOf !== null)
  return {
    requests,
    deferredRequests,
    isHandlerDue,
    hasLongTimeout: false,
    waitingSince: null,
    hasWaited: false,
    hasPrelocked: false,
    backedOff: false,
  }
}

export class LockContention {
  readonly #log: ConflictLog
  readonly #stalls: Stalls
  readonly #handlerTimeoutMs: number
  readonly #lockRequests = new Map<string, LockRequest>()
  /** The last conflict, and when it was, on the monotonic clock; null when it is forgotten. */
  #lastConflict: { readonly conflict: HeadraceError; readonly at: number } | null = null
  /** Digests of rows, as they were before their last turn, and when that was, on the clock of `acceptedAt`. */
  readonly #rowDigests = new Map<string, { readonly digest: string; readonly at: number }>()
  /** The key of the last command, and when one last had another key than the one before it. */
  readonly #keys = { last: '', changedAt: Number.NEGATIVE_INFINITY }
  /** Turns that did not come: in a row, and since all was forgotten. */
  #misses = { inRow: 0, all: 0 }
  /** Until when no turn is taken for rows that are not seen to change, and until when for none. */
  readonly #cooldownUntil = { unchangedRows: 0, all: 0 }
  #attempt = newAttempt(new Map())
  #skipsCooldown = false

  constructor(app: string, handlerTimeoutMs: number, stalls: Stalls) {
    this.#stalls = stalls
    this.#log = new ConflictLog(app)
    this.#handlerTimeoutMs = handlerTimeoutMs
  }

  /** Whether a try must call `beforeHandlers`, `afterHandlers` and `afterCommit`. */
  get isActive(): boolean {
    return this.#lastConflict !== null
  }

  /** Whether `beforeHandler` must be called ahead of a handler. */
  get watchesHandlers(): boolean {
    return this.#attempt.isHandlerDue || this.#attempt.hasLongTimeout
  }

  /** Whether the handler under way waits for a turn: then its time is not its own. */
  get isWaiting(): boolean {
    return this.#attempt.waitingSince !== null
  }

  /** Whether the try under way had no turn, and the next one may have. */
  get mayWaitForLocks(): boolean {
    return this.#attempt.requests.size === 0 && !this.#isCoolingDown
  }

  get #isCoolingDown(): boolean {
    const now = performance.now()
    return now < this.#cooldownUntil.all && now - this.#keys.changedAt < singleKeyMs
  }

  /** Before the handlers of a try. */
  async beforeHandlers(batch: Batch, commands: readonly Command[]): Promise<void> {
    const quietMs = performance.now() - (this.#lastConflict?.at ?? 0)
    this.#recordKeys(commands)
    const requests = this.#takeLockRequests(commands)
    // A try that had its rows and missed others is repeated at once: its turn would be lost.
    const skipsCooldown = this.#skipsCooldown
    this.#skipsCooldown = false
    this.#attempt = this.#isCoolingDown && !skipsCooldown ? newAttempt(new Map(), requests) : newAttempt(requests)
    if (this.#attempt.requests.size > 0) await this.#prelockRows(batch, commands)
    else if (quietMs > resetAfterMs) return this.#reset()
    else if (quietMs > backOffPeriodMs || commands.length === 0) return
    await this.#useShortWait(batch)
  }

  /** Before the handlers of one segment, or the `run` of one command, outside of its savepoint. */
  async beforeHandler(batch: Batch, commands: readonly Command[]): Promise<void> {
    if (this.#attempt.hasLongTimeout) return this.#useShortWait(batch)
    if (!commands.some(({ entry }) => this.#attempt.requests.get(entry.key)?.inHandlerOf === entry.command)) return
    this.#attempt.isHandlerDue = false
    await this.#waitInPlace(batch, commands[0]?.definition?.options.timeoutMs)
  }

  /** After the last handler. */
  async afterHandlers(batch: Batch): Promise<void> {
    this.#attempt.isHandlerDue = false
    if (this.#attempt.hasLongTimeout) await this.#useShortWait(batch)
    if (!this.#attempt.backedOff && [...this.#attempt.requests.values()].some(({ atCommit }) => atCommit)) await this.#waitInPlace(batch)
  }

  /** After the commit. */
  afterCommit(): void {
    this.#endWait()
    if (!this.#attempt.hasWaited || this.#attempt.backedOff) return
    this.#misses.inRow = 0
    this.#cooldownUntil.unchangedRows = 0
  }

  /** Takes note, if the error is a conflict with another transaction, and says whether it is one. */
  recordIfConflict(error: unknown, commands: readonly Command[]): boolean {
    const conflict = conflictIn(error)
    if (conflict === null) return false
    if (conflict === this.#lastConflict?.conflict) return true
    const now = performance.now()
    this.#lastConflict = { conflict, at: now }
    const contended = contendedRowsOf(conflict)
    this.#log.record(conflict, contended.table, commands)
    this.#stalls.recordLockConflict(conflict, contended.table, commands)
    this.#attempt.backedOff = true
    if (this.isWaiting) this.#recordMiss(this.#endWait())
    if (this.#lockRequests.size + commands.length > keysMax) this.#lockRequests.clear()
    const isAlone = commands.every(({ entry }) => entry.key === commands[0]?.entry.key)
    const { table, rows } = contended
    const first = table === null || rows === null ? null : { ...contended, table, rows }
    const atCommit = isLockedAtCommit(conflict)
    for (const { entry } of commands) {
      const previous = this.#attempt.requests.get(entry.key)
      // It has had its rows. What it misses now is behind a trigger or a foreign key, or a second row with a line of its own.
      const wasNotEnough =
        this.#attempt.hasPrelocked &&
        previous?.first != null &&
        previous.inHandlerOf === null &&
        (isAlone || previous.first.table === table)
      const inHandlerOf = wasNotEnough || first === null ? entry.command : null
      const request = atCommit
        ? { first: null, inHandlerOf: null, ...previous, atCommit }
        : { first: wasNotEnough ? previous.first : first, inHandlerOf, atCommit: previous?.atCommit === true }
      this.#lockRequests.set(entry.key, this.#attempt.deferredRequests.get(entry.key) ?? request)
    }
    return true
  }

  /** Whether a try that has given way so many times is repeated as it is. If not, it is too wide, or must wait. */
  shouldRetry(conflicts: number): boolean {
    if (conflicts > lockAttemptsMax) return false
    this.#skipsCooldown = this.#attempt.hasPrelocked
    if (this.#skipsCooldown || this.#isCoolingDown) return this.#skipsCooldown
    return this.#attempt.hasWaited || this.mayWaitForLocks || performance.now() >= this.#cooldownUntil.unchangedRows
  }

  /** Before a batch is split: each half finds out which rows it needs itself. */
  dropLockRequests(commands: readonly Command[]): void {
    for (const { entry } of commands) this.#lockRequests.delete(entry.key)
  }

  #recordKeys(commands: readonly Command[]): void {
    const other = commands.find(({ entry }) => entry.key !== this.#keys.last)
    if (other === undefined) return
    if (this.#keys.last !== '') this.#keys.changedAt = performance.now()
    this.#keys.last = other.entry.key
  }

  #takeLockRequests(commands: readonly Command[]): Map<string, LockRequest> {
    const taken = new Map<string, LockRequest>()
    const now = performance.now()
    for (const { entry } of commands) {
      const request = this.#lockRequests.get(entry.key)
      if (request !== undefined)
        taken.set(entry.key, now < this.#cooldownUntil.unchangedRows ? { ...request, inHandlerOf: null, atCommit: false } : request)
      this.#lockRequests.delete(entry.key)
    }
    return taken
  }

  /** Waits for the rows of the table that most keys want. Those of a second table it would wait for with rows in hand. */
  async #prelockRows(batch: Batch, commands: readonly Command[]): Promise<void> {
    const candidates = commands.flatMap((command) => {
      const first = this.#attempt.requests.get(command.entry.key)?.first
      return first == null ? [] : [{ command, ...first, place: `${first.database} ${first.table}` }]
    })
    const counts = new Map<string, number>()
    for (const { place } of candidates) counts.set(place, (counts.get(place) ?? 0) + 1)
    const [mostWanted] = [...counts].sort((a, b) => b[1] - a[1])[0] ?? []
    const chosen = candidates.filter(({ place }) => place === mostWanted)
    for (const { command, place } of candidates) if (place !== mostWanted) this.#attempt.requests.delete(command.entry.key)
    const [one] = chosen
    if (one === undefined) return
    const chosenCommands = chosen.map(({ command }) => command)
    try {
      const handle = databasesIn(one.command.definition?.options).find(({ name }) => name === one.database)
      const rows = new Set(chosen.map(({ rows }) => rows))
      const all = createRowAccesses(batch.database(one.database), handle?.engine, one.table, rows)
      const ms = await this.#waitMsFor(all, one.command.entry.acceptedAt)
      if (ms === null) return
      await this.#wait(batch, ms)
      const until = performance.now() + ms
      for (const access of all) {
        await access.lock()
        if (performance.now() > until) break
      }
      this.#attempt.hasPrelocked = true
    } catch (error) {
      if (this.recordIfConflict(error, chosenCommands) || isStorageError(error) || isClosed(error)) throw error
      // The statement is not the app's, so no command answers for it. Their handlers wait next time.
      throw new HeadraceError('row-locked', `The rows of '${one.table}' could not be locked in advance.`, {
        details: { database: one.database, lockedTable: one.table },
        cause: error,
      })
    }
  }

  /** Null: no turn is taken. A look from before `since` tells nothing: batches may have changed the rows themselves. */
  async #waitMsFor(all: readonly RowAccess[], since: number): Promise<number | null> {
    const at = Date.now()
    const rows = (await Promise.all(all.map((access) => access.readDigests()))).flat()
    const haveChanged = rows.every(([name, digest]) => {
      const seen = this.#rowDigests.get(name)
      return seen !== undefined && seen.at >= since && seen.digest !== digest
    })
    if (this.#rowDigests.size + rows.length > keysMax) this.#rowDigests.clear()
    for (const [name, digest] of rows.slice(0, keysMax)) this.#rowDigests.set(name, { digest, at })
    if (rows.length > 0 && haveChanged) return rows.length === 1 ? changingRowsWaitMs.one : changingRowsWaitMs.several
    return performance.now() < this.#cooldownUntil.unchangedRows ? null : lockWaitMs
  }

  #waitInPlace(batch: Batch, timeoutMs = this.#handlerTimeoutMs): Promise<void> {
    return this.#wait(
      batch,
      this.#misses.all < missesMin ? lockWaitMs : Math.max(lockWaitMs, Math.min(timeoutMs, changingRowsWaitMs.several)),
    )
  }

  async #wait(batch: Batch, ms: number): Promise<void> {
    await batch.waitForRows?.(ms)
    this.#attempt.hasLongTimeout = true
    this.#attempt.hasWaited = true
    this.#attempt.waitingSince = performance.now()
  }

  async #useShortWait(batch: Batch): Promise<void> {
    this.#endWait()
    this.#attempt.hasLongTimeout = false
    await batch.waitForRows?.(shortWaitMs)
  }

  /** Ends the wait under way, if any, with the rest that it brings. Gives its milliseconds. */
  #endWait(): number {
    const { waitingSince, requests } = this.#attempt
    if (waitingSince === null) return 0
    this.#attempt.waitingSince = null
    const now = performance.now()
    // The process may have stood still meanwhile.
    const waitedMs = Math.min(now - waitingSince, changingRowsWaitMs.one)
    const owedMs = Math.max(0, waitedMs - Math.min(requests.size * cooldownExemptMs.perKey, cooldownExemptMs.max))
    this.#cooldownUntil.all = (this.#isCoolingDown ? this.#cooldownUntil.all : now) + owedMs * cooldownFactor
    return waitedMs
  }

  #recordMiss(waitedMs: number): void {
    const factor = Math.min(cooldownFactor * 2 ** this.#misses.inRow, cooldownFactorMax)
    this.#cooldownUntil.unchangedRows = performance.now() + Math.min(Math.max(waitedMs, shortWaitMs), changingRowsWaitMs.several) * factor
    this.#misses.inRow += 1
    this.#misses.all += 1
  }

  #reset(): void {
    this.#lastConflict = null
    this.#lockRequests.clear()
    this.#rowDigests.clear()
    this.#misses = { inRow: 0, all: 0 }
  }
}
