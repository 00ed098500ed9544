/**
 * Records which calls to a database server failed during a batch, and decides whether a command or the server is at
 * fault.
 *
 * A command is never blamed for an unresponsive database. A statement timeout counts against the command only if the
 * statement was actually sent and the database still responds to other queries.
 */
import type { CompiledQuery, Database } from '../databases/contract.ts'
import { failedBegins, failedCalls, isLockedAtCommit, isOutOfConnections, isRefusedStatement } from '../databases/failure-contract.ts'
import { type Participant, databaseFrom, methodsOf } from '../databases/participant-contract.ts'
import { templateOf } from '../databases/sql/compiled-queries.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { retry, isRetryable } from '../std/async/retry.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { readRetryOptions } from './contract.ts'

/** The retry delay that is suggested to callers while a database is unavailable. */
export const unavailableRetryMs = 1_000
/** How long a batch waits for a row that another program has locked. It then continues without the key that needs the row. */
export const rowWaitMs = 50

export class BatchFailures {
  /** The error of the first failed call, or null. */
  first: unknown = null
  /**
   * Concurrent calls count as one until one of them gets a response. On MySQL every call counts, because MySQL accepts
   * only one statement at a time.
   */
  roundTrips = 0
  #completedTrips = 0
  readonly #running = new Set<Promise<unknown>>()
  readonly #servers = new Set<Pick<Participant, 'reader'>>()

  /** Wraps a database for use by handlers. The wrapper records every failed call, even if the handler ignores the error. */
  watch(database: Database, server: Pick<Participant, 'reader' | 'engine'>): Database {
    this.#servers.add(server)
    const methods = methodsOf(database)
    return databaseFrom((method) => (...args) => {
      const statement = methods[method](...args).catch((error: unknown) => {
        const translated = lockWaitAsRowLocked(error)
        recordFailedCall(translated, method, args)
        return attributeTimeout(server, translated)
      })
      return this.track(statement, server.engine !== 'mysql')
    })
  }

  /** Tracks a statement of Headrace itself, such as a savepoint. A timeout becomes 'engine-unavailable' and blames no command. */
  trackInternal(statement: Promise<void>): Promise<void> {
    return this.track(
      statement.catch((error: unknown) => {
        throw timeoutAsUnavailable(error)
      }),
    )
  }

  /** Records a failure at the end of a command's scope. The end usually sends nothing, so it does not count as a round trip. */
  async trackScopeEnd(ended: Promise<void>): Promise<void> {
    try {
      await ended
    } catch (error) {
      const failure = lockWaitAsRowLocked(error)
      const isServerDown = isTimeout(failure) && (await Promise.all([...this.#servers].map(isResponsive))).includes(false)
      this.first ??= isServerDown ? unavailableError(failure) : failure
      throw this.first
    }
  }

  /**
   * A successful rollback clears the recorded failure. If the rollback fails with a retryable error, such as a lost
   * connection, that error replaces the command's failure.
   */
  async trackRollback(rollback: Promise<void>): Promise<void> {
    try {
      await this.track(
        rollback.catch((error: unknown) => {
          throw this.translateTimeout(error)
        }),
      )
      this.first = null
    } catch (error) {
      if (isRetryable(error)) this.first = error
      throw error
    }
  }

  /**
   * Converts a timeout that occurs while a transaction branch or savepoint is being ended to 'engine-unavailable'. If
   * `error` is the batch's first recorded failure being thrown again, it is already classified and is returned
   * unchanged.
   */
  translateTimeout(error: unknown): unknown {
    return error === this.first ? error : timeoutAsUnavailable(error)
  }

  track<T>(call: Promise<T>, mayOverlap = true): Promise<T> {
    if (!mayOverlap || this.#completedTrips === this.roundTrips) this.roundTrips += 1
    const trip = this.roundTrips
    const tracked = call.catch((error: unknown) => {
      this.first ??= error
      throw error
    })
    this.#running.add(tracked)
    const ended = (): void => {
      this.#running.delete(tracked)
      this.#completedTrips = Math.max(this.#completedTrips, trip)
    }
    // A handler might never await its call, whose rejection must not crash the process.
    tracked.then(ended, ended)
    return tracked
  }

  /** Returns true if a call is in flight and one of the batch's servers does not respond to a probe within `ms`. */
  async stalled(ms: number): Promise<boolean> {
    if (this.#running.size === 0) return false
    const responsive = await Promise.all([...this.#servers].map((server) => withTimeout(isResponsive(server), ms, () => false)))
    return responsive.includes(false)
  }

  /** Waits until all database calls have finished, then throws the first recorded failure, if any. */
  async check(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running)
    if (this.first !== null) throw this.first
  }
}

export function timeoutAsUnavailable(error: unknown): unknown {
  return isTimeout(error) ? unavailableError(error) : error
}

/**
 * Like `timeoutAsUnavailable`, but also converts 'row-locked' to 'sql-busy'. Used for home's own statements at the
 * start of a batch, where a lock on one of home's tables blocks all command keys equally.
 */
export function lockAsBusy(error: unknown): unknown {
  if (!HeadraceError.is(error) || error.code !== 'row-locked') return timeoutAsUnavailable(error)
  return new HeadraceError('sql-busy', error.message, { retryAfterMs: unavailableRetryMs, cause: error })
}

const retryableCodes: ReadonlySet<string> = new Set(['engine-unavailable', 'sql-busy'])

/** Retries while the server is unavailable or a table is locked. */
export async function readWithRetry<T>(read: () => Promise<T>): Promise<T> {
  const shouldRetry = (error: unknown): boolean => HeadraceError.is(error) && retryableCodes.has(error.code)
  try {
    return await retry(read, { shouldRetry, signal: undefined, ...readRetryOptions })
  } catch (error) {
    throw timeoutAsUnavailable(error)
  }
}

/**
 * Returns a copy of the error with the unavailable database's name in `details.away`. This lets commands that use only
 * other databases proceed (see owner/failures/outage.ts).
 */
export function tagUnavailable(database: string, error: HeadraceError): HeadraceError {
  return new HeadraceError(error.code, error.message, {
    retryAfterMs: unavailableRetryMs,
    details: { database, away: database },
    cause: error,
  })
}

/** Probes on a separate connection. An "out of connections" error counts as a response. */
export async function isResponsive({ reader }: Pick<Participant, 'reader'>): Promise<boolean> {
  try {
    await reader.sql`select 1`
    return true
  } catch (error) {
    return isOutOfConnections(error)
  }
}

export const homeClosedError = (): HeadraceError => new HeadraceError('stopping', 'Home is closed.')

/** Returns the number of items that a cleanup deleted, or 0 if home is closed meanwhile. */
export async function zeroIfClosed(dropped: Promise<number>): Promise<number> {
  try {
    return await dropped
  } catch (error) {
    if (HeadraceError.is(error) && error.code === 'stopping') return 0
    throw error
  }
}

/** The server itself reports a conflict with another transaction, so the server is available. */
export const isConflict = (error: unknown): boolean =>
  HeadraceError.is(error) && (error.code === 'row-locked' || error.code === 'sql-conflict' || isLockedAtCommit(error))

function recordFailedCall(error: unknown, method: keyof Database, args: readonly unknown[]): void {
  // Record only the first call for each error. The calls queued behind it may be rejected with the same error object.
  if (!HeadraceError.is(error) || !(isConflict(error) || isRefusedStatement(error)) || failedCalls.has(error)) return
  if (method !== 'run') failedCalls.set(error, { method, args })
  else {
    const { parts, values } = templateOf(args[0] as CompiledQuery)
    failedCalls.set(error, { method: 'sql', args: [parts, ...values] })
  }
}

/**
 * Converts the error to 'row-locked' if the statement was cancelled while it waited for a row lock. When many
 * transactions lock the row in turn, each single wait may be too short to reach the lock timeout.
 */
function lockWaitAsRowLocked(error: unknown): unknown {
  if (!HeadraceError.is(error) || error.details?.['lockedTable'] === undefined) return error
  if (isConflict(error)) return error
  return new HeadraceError('row-locked', error.message, { details: error.details, cause: error })
}

async function attributeTimeout(server: Pick<Participant, 'reader'>, error: unknown): Promise<never> {
  throw isTimeout(error) && (failedBegins.has(error) || !(await isResponsive(server))) ? unavailableError(error) : error
}

/** True only if the server may be the cause. If the server itself has stopped a slow trigger, a command is at fault. */
function isTimeout(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && error.code === 'engine-timeout' && error.details?.['slowTriggers'] !== true
}

function unavailableError(error: HeadraceError): HeadraceError {
  return new HeadraceError('engine-unavailable', error.message, { retryAfterMs: unavailableRetryMs, cause: error })
}
