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
import type { Command } from '../command.ts'
import { ConflictLog } from './conflict-log.ts'
import { conflictIn, isClosed, isStorageError } from './retry-policy.ts'
import type { StallObserver } from '../observer.ts'
import { type RowAccess, createRowAccesses, type RowSelector, type ContendedRows, contendedRowsOf } from './contended-rows.ts'

/**
 * After a row lock conflict, a batch that may already hold locks uses a short lock timeout. These are that timeout and
 * the period for which it applies, in milliseconds.
 */
const shortWaitMs = 10
const backOffPeriodMs = 1_000
/**
 * The timeout with which a batch deliberately waits for rows that another program has locked, in milliseconds. After
 * `missesMin` failed waits, a handler or commit may wait longer, up to the handler's timeout. That longer wait never
 * exceeds the lock timeout for several rows (`changingRowsWaitMs.several`).
 */
const lockWaitMs = 125
const missesMin = 2
/**
 * The lock timeouts for rows that have changed while a command was waiting to lock them. Such a change shows that other
 * transactions are getting and releasing these locks in turn. The timeout for several rows is shorter than for one row,
 * because the batch may already hold some of them, and PostgreSQL aborts a deadlocked transaction after one second.
 */
const changingRowsWaitMs = { one: 2_000, several: 800 }
/**
 * After a batch has waited for row locks, a cooldown follows, in which no further lock wait is allowed. The cooldown
 * lasts this many times as long as the wait. If the locked rows are not seen to change, the factor doubles with each
 * consecutive failed wait, up to `cooldownFactorMax`.
 */
const cooldownFactor = 3
const cooldownFactorMax = 64
/**
 * A wait for row locks is followed by a cooldown, in which no further lock wait is allowed. The cooldown grows with the
 * duration of the wait, but this many milliseconds are not counted. The alternative to waiting, which is to split the
 * batch and postpone its keys, would take that long too.
 */
const cooldownExemptMs = { perKey: 2 * shortWaitMs, max: 250 }
/**
 * If all commands have had the same key for this many milliseconds, their waits for row locks delay no other key. The
 * usual pause between two lock waits is then not needed.
 */
const singleKeyMs = 5_000
/**
 * The maximum number of attempts in which a batch waits for locked rows before the batch is split. This lets a batch
 * that conflicts in two tables wait once for each table.
 */
const lockAttemptsMax = 2
/** The state that tracks contention for row locks is reset after this many milliseconds without a lock conflict. */
const resetAfterMs = 60_000
/**
 * Limits the size of two collections: the keys whose next attempt will wait for a row lock, and the row digests that
 * are stored to detect changes to locked rows.
 */
const keysMax = 10_000

/** Describes the row locks that the commands of one key will wait for in their next attempt. */
interface LockRequest {
  readonly first: (ContendedRows & { readonly table: string; readonly rows: RowSelector }) | null
  /** The name of the command whose handler waits for the lock. Null if no handler waits. */
  readonly inHandlerOf: string | null
  readonly atCommit: boolean
}

/** The state of the current batch attempt. Only one attempt runs at a time. */
interface Attempt {
  readonly requests: Map<string, LockRequest>
  /**
   * The waits for row locks that were planned for this attempt of the batch, but are skipped. They are skipped because
   * a batch has waited recently, and a pause must follow each wait. Each wait belongs to a command key, and is planned
   * again if that key's commands fail to lock their rows again.
   */
  readonly deferredRequests: Map<string, LockRequest>
  /**
   * True if this attempt of the batch allows one handler to wait for rows that other transactions have locked. Becomes
   * false when that handler starts.
   */
  isHandlerDue: boolean
  /**
   * True while the transaction has the long lock timeout that lets it wait for contended rows. That timeout stays set
   * even after a failed wait.
   */
  hasLongTimeout: boolean
  waitingSince: number | null
  hasWaited: boolean
  /** True if this attempt to apply the batch locked rows in advance, before it ran the handlers. */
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
  /**
   * The last lock conflict and its time on the monotonic clock. Null if there was no conflict since the contention
   * state was last reset.
   */
  #lastConflict: { readonly conflict: HeadraceError; readonly at: number } | null = null
  /**
   * A digest of each contended row's contents, read before the last wait for that row's lock, and the time of that
   * read. The time uses the wall clock, like a command's `acceptedAt`.
   */
  readonly #rowDigests = new Map<string, { readonly digest: string; readonly at: number }>()
  /**
   * The key of the most recent command, and the last time that two consecutive commands had different keys. Used to
   * detect that all recent commands have the same key.
   */
  readonly #keys = { last: '', changedAt: Number.NEGATIVE_INFINITY }
  /**
   * The number of times that a batch has waited for a row lock without getting it: consecutively, and in total since
   * the contention state was last reset.
   */
  #misses = { inRow: 0, all: 0 }
  /**
   * The end times of the two cooldowns during which batches may not wait for row locks. `unchangedRows` prevents lock
   * waits for rows that are not observed to change, and `all` prevents all lock waits.
   */
  readonly #cooldownUntil = { unchangedRows: 0, all: 0 }
  #attempt = newAttempt(new Map())
  #skipsCooldown = false

  constructor(app: string, handlerTimeoutMs: number, stalls: StallObserver) {
    this.#stalls = stalls
    this.#log = new ConflictLog(app)
    this.#handlerTimeoutMs = handlerTimeoutMs
  }

  /**
   * True if a row lock conflict is being handled, so that a batch attempt must call `beforeHandlers`, `afterHandlers`
   * and `afterCommit`.
   */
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

  /**
   * True if the batch's next attempt may wait for rows that other transactions have locked. Always false if the current
   * attempt has already waited for such rows.
   */
  get mayWaitForLocks(): boolean {
    return this.#attempt.requests.size === 0 && !this.#isCoolingDown
  }

  get #isCoolingDown(): boolean {
    const now = performance.now()
    return now < this.#cooldownUntil.all && now - this.#keys.changedAt < singleKeyMs
  }

  /**
   * Call this before the handlers run in each attempt of a batch. If waiting for locks is currently allowed, locks the
   * rows that caused earlier lock conflicts, and waits until they are locked. Also sets a short lock timeout for the
   * handlers if needed.
   */
  async beforeHandlers(batch: Batch, commands: readonly Command[]): Promise<void> {
    const quietMs = performance.now() - (this.#lastConflict?.at ?? 0)
    this.#recordKeys(commands)
    const requests = this.#takeLockRequests(commands)
    // After a batch has waited for row locks, further waits are normally suspended for a cooldown period. The cooldown is skipped
    // if the previous attempt got the locks that it waited for, but then failed to lock other rows. Otherwise that successful
    // wait would be wasted.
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

  /**
   * Sets the row lock timeout for the next handlers. Call this before the handlers of one group of commands that are
   * applied together, or before the `run` handler of one command, outside its savepoint.
   */
  async beforeHandler(batch: Batch, commands: readonly Command[]): Promise<void> {
    if (this.#attempt.hasLongTimeout) return this.#useShortWait(batch)
    if (!commands.some(({ entry }) => this.#attempt.requests.get(entry.key)?.inHandlerOf === entry.command)) return
    this.#attempt.isHandlerDue = false
    await this.#waitInPlace(batch, commands[0]?.definition?.options.timeoutMs)
  }

  /** Call this after the last command handler of a batch attempt has run. */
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

  /** Records the error and returns true if it is a conflict with another transaction. Otherwise returns false. */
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
      // Detect that locking rows in advance did not help. This batch attempt first locked the rows that caused the previous lock
      // conflict, and still hit a conflict. The new conflict must come from a trigger, a foreign key, or a second contended row.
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

  /**
   * Returns true if a batch should be retried unchanged after it has failed `conflicts` times on rows that other
   * transactions have locked. Otherwise the batch must be split or postponed.
   */
  shouldRetry(conflicts: number): boolean {
    if (conflicts > lockAttemptsMax) return false
    this.#skipsCooldown = this.#attempt.hasPrelocked
    if (this.#skipsCooldown || this.#isCoolingDown) return this.#skipsCooldown
    return this.#attempt.hasWaited || this.mayWaitForLocks || performance.now() >= this.#cooldownUntil.unchangedRows
  }

  /**
   * Forgets which rows these commands failed to lock. Call this before a batch is split, so that each half discovers
   * for itself which rows it needs.
   */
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
   * Locks in advance the rows that these commands failed to lock in an earlier attempt. Only rows of one table are
   * locked, because the batch would have to wait for a second table while holding locks. It chooses the table that the
   * most commands need.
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
      // Headrace itself issued this statement to lock the rows in advance, so no command is blamed for its failure. In the
      // batch's next attempt, the handlers wait for the locks instead.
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
   * Returns the lock timeout for rows that other transactions have locked, or null if this attempt of the batch should
   * not wait for these rows. The result depends on whether the rows are changing, which is detected by comparing
   * digests of their contents. Digests from before `since` are ignored, because earlier batches may have changed the
   * rows.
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

  /**
   * Ends the batch's current wait for row locks, if any, and starts the cooldown during which further lock waits are
   * restricted. Returns the time waited, in milliseconds.
   */
  #endWait(): number {
    const { waitingSince, requests } = this.#attempt
    if (waitingSince === null) return 0
    this.#attempt.waitingSince = null
    const now = performance.now()
    // Cap the measured duration of the lock wait, because the process may have been paused during the wait.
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
