/**
 * Lets batches acquire rows that other programs also lock, in any order.
 *
 * A batch that waits for a lock while it holds other locks may cause a deadlock. All transactions involved then stall,
 * and the database may abort the other program's transaction. But a batch that never waits never gets a row for which
 * other transactions are queued. A batch therefore waits while it holds no locks:
 *
 *   back off    A statement fails to lock its rows. The rows are recorded for the keys of its
 *               commands, and for a while all batches use a very short lock timeout.
 *   lock wait   The next attempt for those keys first waits for the recorded rows of one table.
 *               If the rows are unknown or were not sufficient, the handler itself waits, for one
 *               command or segment. For a deferred constraint, the commit waits.
 *   cooldown    A lock wait delays all other keys, whether or not it succeeds. If other keys are
 *               active, no lock wait is allowed for three times its duration. If the wait fails,
 *               the row may stay locked for long. For a growing period, batches then wait only
 *               for rows that are observed to change.
 *
 * If commands still have to back off, their batch is split or they are postponed (owner/batch/apply.ts). This does not
 * count as a failed attempt. An app without lock conflicts has no overhead from this mechanism.
 */
import { databasesIn } from '../../app/table.ts'
import { isLockedAtCommit } from '../../databases/failure-contract.ts'
import type { CatalogHandle } from '../../databases/table-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command-state.ts'
import { ConflictLog } from './conflict-log.ts'
import { conflictIn, isClosed, isStorageError } from './retry-policy.ts'
import type { StallObserver } from '../observer.ts'
import { type RowAccess, createRowAccesses, type RowSelector, type ContendedRows, contendedRowsOf } from './contended-rows.ts'

/** The lock timeout after a conflict, and the period for which it applies. */
const shortWaitMs = 10
const backOffPeriodMs = 1_000
/**
 * The timeout of a lock wait. After `missesMin` failed waits, a handler or commit may wait longer, up to the handler's
 * timeout, but never longer than `changingRowsWaitMs.several`.
 */
const lockWaitMs = 125
const missesMin = 2
/**
 * A row that has changed during a wait shows that other transactions are getting its lock in turn. The timeout for
 * several rows is shorter, because the batch may already hold some of them, and PostgreSQL aborts a deadlocked
 * transaction after one second.
 */
const changingRowsWaitMs = { one: 2_000, several: 800 }
/** If the rows are not seen to change, this factor doubles with each consecutive failed wait, up to `cooldownFactorMax`. */
const cooldownFactor = 3
const cooldownFactorMax = 64
/** This much of a wait causes no cooldown, because splitting the batch and postponing its keys would take that long too. */
const cooldownExemptMs = { perKey: 2 * shortWaitMs, max: 250 }
/** If all commands have had the same key for this long, their lock waits delay no other key, and need no cooldown. */
const singleKeyMs = 5_000
/** A batch is split after this many lock waits. If it conflicts in two tables, it can wait once for each table. */
const lockAttemptsMax = 2
/** All state is reset after this long without a conflict. */
const resetAfterMs = 60_000
/** Limits both the keys with a lock request and the row digests. */
const keysMax = 10_000

/** The rows that the commands of one key will wait for in their next attempt. */
interface LockRequest {
  readonly first: (ContendedRows & { readonly table: string; readonly rows: RowSelector }) | null
  /** The name of the command whose handler waits for the lock. Null if no handler waits. */
  readonly inHandlerOf: string | null
  readonly atCommit: boolean
}

/** Only one attempt runs at a time. */
interface Attempt {
  readonly requests: Map<string, LockRequest>
  /** The requests that this attempt skips because of a cooldown. Each is planned again if its key has another conflict. */
  readonly deferredRequests: Map<string, LockRequest>
  /** True if one handler may wait for locks in this attempt. Becomes false when that handler starts. */
  isHandlerDue: boolean
  /** True while the transaction has the timeout of a lock wait, which stays set even after a failed wait. */
  hasLongTimeout: boolean
  waitingSince: number | null
  hasWaited: boolean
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
  readonly #stalls: StallObserver
  readonly #handlerTimeoutMs: number
  readonly #lockRequests = new Map<string, LockRequest>()
  /** `at` is on the monotonic clock. Null if there was no conflict since the last reset. */
  #lastConflict: { readonly conflict: HeadraceError; readonly at: number } | null = null
  /** Each contended row's contents before the last wait for its lock. `at` uses the wall clock, like a command's `acceptedAt`. */
  readonly #rowDigests = new Map<string, { readonly digest: string; readonly at: number }>()
  /** The key of the most recent command, and the last time that two consecutive commands had different keys. */
  readonly #keys = { last: '', changedAt: Number.NEGATIVE_INFINITY }
  /** The number of failed lock waits: consecutively, and in total since the last reset. */
  #misses = { inRow: 0, all: 0 }
  /** `unchangedRows` prevents lock waits for rows that are not observed to change, and `all` prevents all lock waits. */
  readonly #cooldownUntil = { unchangedRows: 0, all: 0 }
  #attempt = newAttempt(new Map())
  #skipsCooldown = false

  constructor(app: string, handlerTimeoutMs: number, stalls: StallObserver) {
    this.#stalls = stalls
    this.#log = new ConflictLog(app)
    this.#handlerTimeoutMs = handlerTimeoutMs
  }

  /** While this is true, an attempt must call `beforeHandlers`, `afterHandlers` and `afterCommit`. */
  get isActive(): boolean {
    return this.#lastConflict !== null
  }

  /** True if `beforeHandler` must be called before each handler. */
  get watchesHandlers(): boolean {
    return this.#attempt.isHandlerDue || this.#attempt.hasLongTimeout
  }

  /** True if the running handler is waiting for a row lock. That time does not count against the handler. */
  get isWaiting(): boolean {
    return this.#attempt.waitingSince !== null
  }

  /** True if the batch's next attempt may have a lock wait. Always false if the current attempt has had one. */
  get mayWaitForLocks(): boolean {
    return this.#attempt.requests.size === 0 && !this.#isCoolingDown
  }

  get #isCoolingDown(): boolean {
    const now = performance.now()
    return now < this.#cooldownUntil.all && now - this.#keys.changedAt < singleKeyMs
  }

  /** If a lock wait is allowed, waits for the recorded rows. Also sets the short lock timeout for the handlers if needed. */
  async beforeHandlers(batch: Batch, commands: readonly Command[]): Promise<void> {
    const quietMs = performance.now() - (this.#lastConflict?.at ?? 0)
    this.#recordKeys(commands)
    const requests = this.#takeLockRequests(commands)
    // The cooldown is skipped if the previous attempt got the locks that it waited for, but then failed to lock other
    // rows. Otherwise that successful wait would be wasted.
    const skipsCooldown = this.#skipsCooldown
    this.#skipsCooldown = false
    this.#attempt = this.#isCoolingDown && !skipsCooldown ? newAttempt(new Map(), requests) : newAttempt(requests)
    if (this.#attempt.requests.size > 0) {
      await this.#prelockRows(batch, commands)
      await batch.endScope?.(false)
    } else if (quietMs > resetAfterMs) return this.#reset()
    else if (quietMs > backOffPeriodMs || commands.length === 0) return
    await this.#useShortWait(batch)
  }

  /** Sets the lock timeout. Call this before the handlers of a segment, or before one command's `run`, outside its savepoint. */
  async beforeHandler(batch: Batch, commands: readonly Command[]): Promise<void> {
    if (this.#attempt.hasLongTimeout) return this.#useShortWait(batch)
    if (!commands.some(({ entry }) => this.#attempt.requests.get(entry.key)?.inHandlerOf === entry.command)) return
    this.#attempt.isHandlerDue = false
    await this.#waitInPlace(batch, commands[0]?.definition?.options.timeoutMs)
  }

  async afterHandlers(batch: Batch): Promise<void> {
    this.#attempt.isHandlerDue = false
    if (this.#attempt.hasLongTimeout) await this.#useShortWait(batch)
    if (!this.#attempt.backedOff && [...this.#attempt.requests.values()].some(({ atCommit }) => atCommit)) await this.#waitInPlace(batch)
  }

  afterCommit(): void {
    this.#endWait()
    if (!this.#attempt.hasWaited || this.#attempt.backedOff) return
    this.#misses.inRow = 0
    this.#cooldownUntil.unchangedRows = 0
  }

  /** Returns true if the error is a conflict with another transaction. */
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
      // If the attempt has locked the recorded rows first, the new conflict must come from a trigger, a foreign key, or
      // a second row.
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

  /** Returns true if a batch should be retried unchanged after this many conflicts. Otherwise it must be split or postponed. */
  shouldRetry(conflicts: number): boolean {
    if (conflicts > lockAttemptsMax) return false
    this.#skipsCooldown = this.#attempt.hasPrelocked
    if (this.#skipsCooldown || this.#isCoolingDown) return this.#skipsCooldown
    return this.#attempt.hasWaited || this.mayWaitForLocks || performance.now() >= this.#cooldownUntil.unchangedRows
  }

  /** Call this before a batch is split, so that each half discovers for itself which rows it needs. */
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

  /**
   * Locks only the rows of the table that the most commands need, because the batch would have to wait for a second
   * table while holding locks.
   */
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
      const handle: CatalogHandle | undefined = databasesIn(one.command.definition?.options).find(({ name }) => name === one.database)
      // These reads belong to no command, so nothing would undo what they write.
      if ((await handle?.tableCatalog?.readMayWrite?.(batch.database(one.database), one.table)) === true)
        return this.#waitInHandlers(chosenCommands)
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
      // The statement is Headrace's own, so no command is blamed. In the next attempt, the handlers wait for the locks instead.
      throw new HeadraceError('row-locked', `The rows of '${one.table}' could not be locked in advance.`, {
        details: { database: one.database, lockedTable: one.table },
        cause: error,
      })
    }
  }

  #waitInHandlers(commands: readonly Command[]): void {
    if (performance.now() < this.#cooldownUntil.unchangedRows) return
    const { requests } = this.#attempt
    for (const { entry } of commands)
      requests.set(entry.key, { first: null, inHandlerOf: entry.command, atCommit: requests.get(entry.key)?.atCommit === true })
    this.#attempt.isHandlerDue = true
  }

  /**
   * Returns the lock timeout, or null if this attempt should not wait for these rows. The result depends on whether the
   * rows' digests change. Digests from before `since` are ignored, because earlier batches may have changed the rows.
   */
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

  /** Ends the current lock wait, if any, and starts the cooldown. Returns the time waited, in milliseconds. */
  #endWait(): number {
    const { waitingSince, requests } = this.#attempt
    if (waitingSince === null) return 0
    this.#attempt.waitingSince = null
    const now = performance.now()
    // The duration is capped, because the process may have been paused during the wait.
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
