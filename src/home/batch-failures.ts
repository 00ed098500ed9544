/**
 * What failed in a batch on a database of a server, and whose fault it is. No
 * command is blamed for a database that does not answer: a statement that ran
 * out of time is the command's own only when it was sent, and the database answers others.
 */
import type { CompiledQuery, Database } from '../databases/contract.ts'
import { failedBegins, failedCalls, isOutOfConnections, isLockedAtCommit } from '../databases/failure-contract.ts'
import type { Participant } from '../databases/participant-contract.ts'
import { templateOf } from '../databases/sql/compiled-queries.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { retry, isRetryable } from '../std/async/retry.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { readRetryOptions } from './contract.ts'

/** What a caller is asked to wait before the next try, while a database is away, in milliseconds. */
export const unavailableRetryMs = 1_000
/** How long a batch waits for a row that another program holds, in milliseconds; then it goes on without the key that needs the row. */
export const rowWaitMs = 50

export class BatchFailures {
  /** Of the first call that failed; null when none did. */
  first: unknown = null
  /** Calls share a round trip until one of them is answered, except on MySQL, which takes one statement at a time. */
  roundTrips = 0
  #completedTrips = 0
  readonly #running = new Set<Promise<unknown>>()
  readonly #servers = new Set<Pick<Participant, 'reader'>>()

  /** A database as handlers get it: whatever fails is noted, also when nobody looks. */
  watch(database: Database, server: Pick<Participant, 'reader' | 'engine'>): Database {
    this.#servers.add(server)
    const tracked = <T>(method: keyof Database, args: readonly unknown[], statement: Promise<T>): Promise<T> =>
      this.track(
        statement.catch((error: unknown) => {
          const translated = lockWaitAsRowLocked(error)
          recordFailedCall(translated, method, args)
          return attributeTimeout(server, translated)
        }),
        server.engine !== 'mysql',
      )
    return {
      sql: (...args) => tracked('sql', args, database.sql(...args)) as Promise<never>,
      run: (...args) => tracked('run', args, database.run(...args)) as Promise<never>,
      selectIn: (...args) => tracked('selectIn', args, database.selectIn(...args)) as Promise<never>,
      insertMany: (...args) => tracked('insertMany', args, database.insertMany(...args)),
      updateMany: (...args) => tracked('updateMany', args, database.updateMany(...args)),
      addMany: (...args) => tracked('addMany', args, database.addMany(...args)),
      upsertMany: (...args) => tracked('upsertMany', args, database.upsertMany(...args)),
      deleteIn: (...args) => tracked('deleteIn', args, database.deleteIn(...args)),
    }
  }

  /** Notes the failure of a statement that is no command's own: running out of time is nobody's fault. */
  trackInternal(statement: Promise<void>): Promise<void> {
    return this.track(
      statement.catch((error: unknown) => {
        throw timeoutAsUnavailable(error)
      }),
    )
  }

  /** Going back to a savepoint undoes what failed. When the database is lost meanwhile, that counts, and not what the command did. */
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

  /** For the end of a branch or savepoint. It may tell of the first failure again, and that is judged already. */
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
    // A handler may leave a call unawaited: its failure must not end the process.
    tracked.then(ended, ended)
    return tracked
  }

  /** Whether a call is under way while a server does not answer others within `ms`, either: it stands still. */
  async stalled(ms: number): Promise<boolean> {
    if (this.#running.size === 0) return false
    const responsive = await Promise.all([...this.#servers].map((server) => withTimeout(isResponsive(server), ms, () => false)))
    return responsive.includes(false)
  }

  /** Throws what failed first, once every call has ended. */
  async check(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running)
    if (this.first !== null) throw this.first
  }
}

/** The error; as 'engine-unavailable' when it is that of a database that took too long. */
export function timeoutAsUnavailable(error: unknown): unknown {
  return isTimeout(error) ? unavailableError(error) : error
}

/** As `orAway`, for what home asks before a batch: a lock on a table of its own is in the way of all keys alike. */
export function lockAsBusy(error: unknown): unknown {
  if (!HeadraceError.is(error) || error.code !== 'row-locked') return timeoutAsUnavailable(error)
  return new HeadraceError('sql-busy', error.message, { retryAfterMs: unavailableRetryMs, cause: error })
}

const retryableCodes: ReadonlySet<string> = new Set(['engine-unavailable', 'sql-busy'])

/** What `read` gives, tried again while a server is away or a table is locked. */
export async function readWithRetry<T>(read: () => Promise<T>): Promise<T> {
  const shouldRetry = (error: unknown): boolean => HeadraceError.is(error) && retryableCodes.has(error.code)
  try {
    return await retry(read, { shouldRetry, signal: undefined, ...readRetryOptions })
  } catch (error) {
    throw timeoutAsUnavailable(error)
  }
}

/** The error, with the name as `away` among its details: then commands of other databases pass (owner/failures/outage.ts). */
export function tagUnavailable(database: string, error: HeadraceError): HeadraceError {
  return new HeadraceError(error.code, error.message, {
    retryAfterMs: unavailableRetryMs,
    details: { database, away: database },
    cause: error,
  })
}

/** Whether a server answers beside what is under way. That it has no connection to spare is an answer. */
export async function isResponsive({ reader }: Pick<Participant, 'reader'>): Promise<boolean> {
  try {
    await reader.sql`select 1`
    return true
  } catch (error) {
    return isOutOfConnections(error)
  }
}

/** What calls are refused with that come after `close()`. */
export const homeClosedError = (): HeadraceError => new HeadraceError('stopping', 'Home is closed.')

/** What a clean-up has dropped. When home is closed in the midst of it, that is no failure: 0. */
export async function zeroIfClosed(dropped: Promise<number>): Promise<number> {
  try {
    return await dropped
  } catch (error) {
    if (HeadraceError.is(error) && error.code === 'stopping') return 0
    throw error
  }
}

/** Another transaction was in the way. The server has said so, and is not away. */
export const isConflict = (error: unknown): boolean =>
  HeadraceError.is(error) && (error.code === 'row-locked' || error.code === 'sql-conflict' || isLockedAtCommit(error))

function recordFailedCall(error: unknown, method: keyof Database, args: readonly unknown[]): void {
  // Calls behind a failed one may be refused with the same error.
  if (!HeadraceError.is(error) || !isConflict(error) || failedCalls.has(error)) return
  if (method !== 'run') failedCalls.set(error, { method, args })
  else {
    const { parts, values } = templateOf(args[0] as CompiledQuery)
    failedCalls.set(error, { method: 'sql', args: [parts, ...values] })
  }
}

/** A statement that was ended while it waited for a row: each wait may be short, where many take the row in turn. */
function lockWaitAsRowLocked(error: unknown): unknown {
  if (!HeadraceError.is(error) || error.details?.['lockedTable'] === undefined) return error
  if (isConflict(error)) return error
  return new HeadraceError('row-locked', error.message, { details: error.details, cause: error })
}

async function attributeTimeout(server: Pick<Participant, 'reader'>, error: unknown): Promise<never> {
  throw isTimeout(error) && (failedBegins.has(error) || !(await isResponsive(server))) ? unavailableError(error) : error
}

function isTimeout(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && error.code === 'engine-timeout'
}

function unavailableError(error: HeadraceError): HeadraceError {
  return new HeadraceError('engine-unavailable', error.message, { retryAfterMs: unavailableRetryMs, cause: error })
}
