/**
 * Handles a batch that fails with a transient storage error. Normally the whole batch is retried with backoff. When the
 * retries are exhausted, commands that are not yet durable are refused, and commands that are stored in home continue
 * to be retried. While the owner is stopping, the error is thrown instead, because later commands must not be applied.
 *
 * No other command is applied during the retries. There are two exceptions, in which other commands could succeed:
 *
 *   A database other than     As soon as other commands are waiting, the commands that use this database
 *   home is unavailable.      are refused, or postponed if they are stored in home or in a queue.
 *
 *   The batch fails           The batch is split. A single command is blamed if it terminates its session,
 *   repeatedly while other    makes its transaction read-only, or exhausts the server's locks, memory or
 *   writes succeed.           temporary files. With any other error, it is postponed and not blamed. It is
 *                             also postponed if sessions end without it (`sessionsSurvive`).
 */
import type { Definition } from '../../app/definition.ts'
import type { Limits } from '../../app/options.ts'
import { isReadOnlyTransactionError, isTemporaryFileError } from '../../databases/failure-contract.ts'
import type { Batch, Home } from '../../home/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import type { Semaphore } from '../../std/async/semaphore.ts'
import { type Command, databasesOf, usesDatabase } from '../command-state.ts'
import type { WriteHealth } from '../health/write-health.ts'
import { unavailableDatabase, isFatal, mayBeCausedByCommand } from './retry-policy.ts'
import { reportRetry } from '../diagnostics.ts'
import type { StallObserver } from '../observer.ts'
import type { Backlog } from '../backlog/backlog.ts'

/**
 * Two thresholds for consecutive storage failures: after the first a batch is split, and after the second a command
 * that runs alone is treated as the cause. A failure counts only if a probe write succeeds after it.
 */
const splitFailuresMin = 3
const blameFailuresMin = 6
/** The interval between checks for other waiting commands during a backoff. */
const pollMs = 20
export const homeProbeMs = 250
/** The longest time for which a control batch holds up all other writes. */
const controlMsMax = 30_000
/** The interval between the statements that keep the sessions from being idle. */
const pingMs = 50
/** The errors that the commands' own statements may cause. */
const statementErrorCodes: readonly ErrorCode[] = ['engine-unavailable', 'disk-full', 'sql-conflict', 'transaction-aborted']

export interface OutageContext {
  readonly home: Home
  readonly limits: Limits
  readonly definition: Pick<Definition, 'name' | 'commands' | 'databases'>
  readonly backlog: Pick<Backlog, 'refuse' | 'commandLists' | 'hasMore'>
  readonly writeHealth: Pick<WriteHealth, 'recordFailure'>
  readonly stalls: StallObserver
  /**
   * This lock is held from the start of an attempt to apply a batch until the attempt has failed, or the `committed`
   * callback has resolved. See `BatchLoop.betweenBatches`.
   */
  readonly batchLock: Semaphore
  readonly hasQueue: boolean
  readonly followUps: { hasWork(): boolean }
  /** For each such database, the last time that its commands were refused or postponed, on the monotonic clock. */
  readonly retriesExhaustedAt: Map<string, number>
  readonly stopped: AbortSignal
}

export interface FailedAttempt {
  readonly ready: readonly Command[]
  /** `ready`, plus the commands that were to be parked or stored as dead letters. */
  readonly all: readonly Command[]
  /** True if the attempt got as far as calling a handler. */
  readonly wasCalled: boolean
}

export interface NextAttempt {
  readonly refused: ReadonlySet<Command>
  readonly toPostpone: readonly Command[]
  /** True if one of the batch's commands causes the storage failure, and must be found and separated from the other commands. */
  readonly mustIsolate: boolean
}

const unchanged: NextAttempt = { refused: new Set(), toPostpone: [], mustIsolate: false }

export function refusalAfter(failure: HeadraceError, { retryMaxMs }: Pick<Limits, 'retryMaxMs'>): HeadraceError {
  return new HeadraceError(failure.code, failure.message, { retryAfterMs: retryMaxMs, cause: failure })
}

export class Outage {
  readonly #context: OutageContext
  readonly #startedAt = performance.now()
  #failures = 0
  /** How many times in a row the batch has failed although a probe write succeeded right afterwards. */
  #isolatedFailures = 0
  #firstIsolatedFailureAt = 0
  /** True if the batch was already split because it failed while other writes succeeded. Its halves are then split after fewer failures. */
  #isSplit = false
  /** True if home did not respond to the last probe, which may have been sent during the previous backoff. */
  #isHomeUnavailable = false

  constructor(context: OutageContext) {
    this.#context = context
  }

  /** This object continues with the second half of the split batch. */
  forFirstHalf(): Outage {
    const part = new Outage(this.#context)
    part.#isSplit = this.#isSplit
    return part
  }

  /** Resolves when the next attempt may start. Throws `error` if the owner is stopping. Also throws errors that are fatal to the owner. */
  async handleFailure(error: HeadraceError, attempt: FailedAttempt): Promise<NextAttempt> {
    const { definition, writeHealth, stopped } = this.#context
    writeHealth.recordFailure(error)
    this.#context.stalls.recordFailure(error)
    reportRetry(definition.name, attempt.all.length, 'whole', error)
    if (stopped.aborted) throw error
    const unavailable = unavailableDatabase(error, this.#context.home) ?? this.#fullDatabaseOfSome(error, attempt.ready)
    if (await this.#failsAlone(error, attempt, unavailable)) return this.#isolateCause(error, attempt.ready)
    this.#isolatedFailures = 0
    if (unavailable !== null) return this.#continueWithout(unavailable, error, attempt)
    return this.#retryOrRefuse(error, attempt.all, (ms) => this.#pauseUntilAvailable(ms))
  }

  /**
   * Waits for `ms`, but returns early if home was unavailable and responds again. The backoff grows to several seconds,
   * and callers would otherwise wait that long for no reason.
   */
  async #pauseUntilAvailable(ms: number): Promise<void> {
    const { home, stopped } = this.#context
    const until = performance.now() + ms
    const leftMs = (): number => Math.max(0, until - performance.now())
    while (home.isResponsive !== undefined && leftMs() > homeProbeMs && !stopped.aborted) {
      const wasUnavailable = this.#isHomeUnavailable
      this.#isHomeUnavailable = (await withTimeout(withAbort(home.isResponsive(), stopped), leftMs())) !== true
      if (this.#isHomeUnavailable) await pause(Math.min(homeProbeMs, leftMs()), stopped)
      else if (wasUnavailable) return
      else break
    }
    await pause(leftMs(), stopped)
  }

  /** Returns the database server other than home whose disk is full, if only some of these commands use that server. */
  #fullDatabaseOfSome(error: HeadraceError, ready: readonly Command[]): string | null {
    if (error.code !== 'disk-full' || isTemporaryFileError(error)) return null
    const server = this.#context.home.servers?.find(({ name }) => name === error.details?.['database'])?.name
    if (server === undefined) return null
    const users = ready.filter(({ definition }) => usesDatabase(definition, server)).length
    return users > 0 && users < ready.length ? server : null
  }

  async #retryOrRefuse(error: HeadraceError, commands: readonly Command[], wait: (ms: number) => Promise<void>): Promise<NextAttempt> {
    const { batchRetriesMax, retryBaseMs, retryMaxMs } = this.#context.limits
    this.#failures += 1
    // A full disk gets no retries before the refusal, because it will not be freed within the time that a caller waits.
    if (error.code !== 'disk-full' && this.#failures <= batchRetriesMax) {
      await wait(backoffMs(this.#failures - 1, retryBaseMs, retryMaxMs))
      return unchanged
    }
    const refused = this.#refuse(error, commands)
    if (refused.size < commands.length) await wait(retryMaxMs)
    return { ...unchanged, refused }
  }

  /** Refuses and returns the commands that are not yet durable. Durable commands can no longer be refused. */
  #refuse(error: HeadraceError, commands: readonly Command[]): Set<Command> {
    const { backlog, limits } = this.#context
    const refused = commands.filter(({ isDurable }) => !isDurable)
    backlog.refuse(refused, refusalAfter(error, limits))
    return new Set(refused)
  }

  async #continueWithout(database: string, error: HeadraceError, { ready, all }: FailedAttempt): Promise<NextAttempt> {
    const { retriesExhaustedAt, limits, stopped } = this.#context
    const users = ready.filter(({ definition }) => usesDatabase(definition, database))
    const others = users.length < ready.length ? 'yes' : this.#areOthersWaiting(database)
    // The retry limit applies to a whole database outage, not to each batch separately. Commands that the outage postponed are
    // retried within `retryMaxMs`, so a failure soon after the retries ran out belongs to the same outage.
    const isSameOutage = this.#startedAt - (retriesExhaustedAt.get(database) ?? Number.NEGATIVE_INFINITY) <= 2 * limits.retryMaxMs
    const isExhausted = isSameOutage || this.#failures >= limits.batchRetriesMax
    if (others === 'yes' || (others === 'perhaps' && isExhausted)) {
      if (isExhausted) retriesExhaustedAt.set(database, performance.now())
      return { ...unchanged, refused: this.#refuse(error, users), toPostpone: users }
    }
    return this.#retryOrRefuse(error, all, async (ms) => {
      for (let left = ms; left > 0 && !stopped.aborted && this.#areOthersWaiting(database) !== 'yes'; left -= pollMs)
        await pause(Math.min(left, pollMs), stopped)
    })
  }

  /**
   * Returns 'yes' if a command that does not use this database is waiting in memory, and 'perhaps' if such a command
   * may be waiting in home, in the queue or among the follow-ups.
   */
  #areOthersWaiting(database: string): 'yes' | 'perhaps' | 'no' {
    const { definition, backlog, hasQueue, followUps } = this.#context
    const others = new Set([...definition.commands.values()].filter((each) => !usesDatabase(each, database)))
    if (others.size === 0) return 'no'
    for (const commands of backlog.commandLists)
      for (const { stage, definition: commandDefinition } of commands)
        if ((stage === 'room' || stage === 'ready' || stage === 'batch') && commandDefinition !== null && others.has(commandDefinition))
          return 'yes'
    return backlog.hasMore || hasQueue || followUps.hasWork() ? 'perhaps' : 'no'
  }

  /**
   * Returns true if a probe write succeeds, which suggests that the batch's commands caused the failure. The probe goes
   * to the database named by `unavailable`, or to home if that is null.
   */
  async #failsAlone(error: HeadraceError, { ready, wasCalled }: FailedAttempt, unavailable: string | null): Promise<boolean> {
    const { home } = this.#context
    if (unavailable !== null && !isReadOnlyTransactionError(error)) return false
    if (!wasCalled || !statementErrorCodes.includes(error.code)) return false
    // Don't search for a culprit if the error points to no command, and some commands are not yet durable. Those
    // commands are refused anyway when the retries are exhausted.
    if (!mayBeCausedByCommand(error) && !ready.every(({ isDurable }) => isDurable)) return false
    try {
      await (unavailable === null ? home.probe() : home.servers?.find(({ name }) => name === unavailable)?.probeOnce(true))
      return true
    } catch (probeError) {
      if (isFatal(probeError)) throw probeError
      return false
    }
  }

  async #isolateCause(error: HeadraceError, ready: readonly Command[]): Promise<NextAttempt> {
    const { limits, stopped } = this.#context
    const isBlamed = ready.length === 1 && mayBeCausedByCommand(error)
    // Look for the culprit at once, because filling a disk takes long, and harms every other program that writes to it.
    const failuresMin = isTemporaryFileError(error) ? 1 : isBlamed ? blameFailuresMin : this.#isSplit ? 1 : splitFailuresMin
    if (++this.#isolatedFailures === 1) this.#firstIsolatedFailureAt = performance.now()
    // The control batch comes before the last attempt, so that a command is not blamed for outside faults that have just stopped.
    if (isBlamed && this.#isolatedFailures === blameFailuresMin - 1) {
      if (await this.#sessionsSurviveWithout(ready)) return unchanged
      this.#isolatedFailures = 0
      return { ...unchanged, toPostpone: ready }
    }
    if (this.#isolatedFailures < failuresMin) {
      await pause(backoffMs(this.#isolatedFailures - 1, limits.retryBaseMs, limits.retryMaxMs), stopped)
      return unchanged
    }
    this.#isolatedFailures = 0
    this.#isSplit = true
    return isBlamed || ready.length > 1 ? { ...unchanged, mustIsolate: true } : { ...unchanged, toPostpone: ready }
  }

  #sessionsSurviveWithout(commands: readonly Command[]): Promise<boolean> {
    const { home, definition, batchLock, stopped } = this.#context
    const hasSessions = (name: string): boolean => definition.databases.some((each) => each.name === name && each.engine !== 'memory')
    const ms = 2 * (performance.now() - this.#firstIsolatedFailureAt)
    return batchLock.use(() => sessionsSurvive(home, databasesOf(commands).filter(hasSessions), ms, stopped))
  }
}

/**
 * Finds out whether something other than a command is ending sessions. The server's error is the same, whoever has ended
 * a session, and a short probe fits between two such faults.
 *
 * A *control batch* uses the same databases and connection pools as the command, but runs no handler and commits
 * nothing. If it stays open for longer than the command's failures have taken, an outside cause would have ended it too.
 *
 * Resolves with true if its sessions have survived for `ms`. Throws errors that are fatal to the owner.
 */
async function sessionsSurvive(home: Home, databases: readonly string[], ms: number, stopped: AbortSignal): Promise<boolean> {
  let batch: Batch | undefined
  try {
    batch = await home.begin(databases, [])
    // A branch begins only with its first statement.
    for (const name of databases) await batch.database(name).sql`select 1`
    const until = performance.now() + Math.min(ms, controlMsMax)
    do {
      await pause(pingMs, stopped)
      await batch.savepoint()
      await batch.rollbackToSavepoint()
    } while (performance.now() < until && !stopped.aborted)
    return !stopped.aborted
  } catch (error) {
    if (isFatal(error)) throw error
    // PostgreSQL's `transaction_timeout` (SQLSTATE 25P04) ends every long transaction, so it says nothing about an outside cause.
    return HeadraceError.is(error) && error.details?.['sqlState'] === '25P04'
  } finally {
    await batch?.abort()
  }
}
