/**
 * What failed in a batch on a database of a server, and whose fault it is. No
 * command is blamed for a database that does not answer: a statement that ran
 * out of time is the command's own only when it was sent, and the database answers others.
 */
import type { CompiledQuery, Database } from '../databases/contract.ts'
import { failedBegins, failedCalls, isCrowded, isLockedAtCommit } from '../databases/failure-contract.ts'
import type { Participant } from '../databases/participant-contract.ts'
import { partsOf } from '../databases/sql/compiled-queries.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { insist, isPassing } from '../std/async/retry.ts'
import { within } from '../std/async/timeout.ts'
import { readPatience } from './contract.ts'

/** What a caller is asked to wait before the next try, while a database is away, in milliseconds. */
export const awayRetryMs = 1_000
/** How long a batch waits for a row that another program holds, in milliseconds; then it goes on without the key that needs the row. */
export const rowWaitMs = 50

export class Failures {
  /** Of the first call that failed; null when none did. */
  first: unknown = null
  /** Calls share a round trip until one of them is answered, except on MySQL, which takes one statement at a time. */
  roundTrips = 0
  #answeredTrips = 0
  readonly #running = new Set<Promise<unknown>>()
  readonly #servers = new Set<Pick<Participant, 'reader'>>()

  /** A database as handlers get it: whatever fails is noted, also when nobody looks. */
  watch(database: Database, server: Pick<Participant, 'reader' | 'engine'>): Database {
    this.#servers.add(server)
    const noted = <T>(method: keyof Database, given: readonly unknown[], statement: Promise<T>): Promise<T> =>
      this.note(
        statement.catch((error: unknown) => {
          const known = orLocked(error)
          noteCall(known, method, given)
          return blameFairly(server, known)
        }),
        server.engine !== 'mysql',
      )
    return {
      sql: (...given) => noted('sql', given, database.sql(...given)) as Promise<never>,
      run: (...given) => noted('run', given, database.run(...given)) as Promise<never>,
      selectIn: (...given) => noted('selectIn', given, database.selectIn(...given)) as Promise<never>,
      insertMany: (...given) => noted('insertMany', given, database.insertMany(...given)),
      updateMany: (...given) => noted('updateMany', given, database.updateMany(...given)),
      addMany: (...given) => noted('addMany', given, database.addMany(...given)),
      upsertMany: (...given) => noted('upsertMany', given, database.upsertMany(...given)),
      deleteIn: (...given) => noted('deleteIn', given, database.deleteIn(...given)),
    }
  }

  /** Notes the failure of a statement that is no command's own: running out of time is nobody's fault. */
  own(statement: Promise<void>): Promise<void> {
    return this.note(
      statement.catch((error: unknown) => {
        throw orAway(error)
      }),
    )
  }

  /** Going back to a savepoint undoes what failed. When the database is lost meanwhile, that counts, and not what the command did. */
  async undone(rollback: Promise<void>): Promise<void> {
    try {
      await this.note(
        rollback.catch((error: unknown) => {
          throw this.orAway(error)
        }),
      )
      this.first = null
    } catch (error) {
      if (isPassing(error)) this.first = error
      throw error
    }
  }

  /** For the end of a branch or savepoint. It may tell of the first failure again, and that is judged already. */
  orAway(error: unknown): unknown {
    return error === this.first ? error : orAway(error)
  }

  note<T>(call: Promise<T>, mayOverlap = true): Promise<T> {
    if (!mayOverlap || this.#answeredTrips === this.roundTrips) this.roundTrips += 1
    const trip = this.roundTrips
    const noted = call.catch((error: unknown) => {
      this.first ??= error
      throw error
    })
    this.#running.add(noted)
    const ended = (): void => {
      this.#running.delete(noted)
      this.#answeredTrips = Math.max(this.#answeredTrips, trip)
    }
    // A handler may leave a call unawaited: its failure must not end the process.
    noted.then(ended, ended)
    return noted
  }

  /** Whether a call is under way while a server does not answer others within `ms`, either: it stands still. */
  async stalled(ms: number): Promise<boolean> {
    if (this.#running.size === 0) return false
    const answered = await Promise.all([...this.#servers].map((server) => within(answers(server), ms, () => false)))
    return answered.includes(false)
  }

  /** Throws what failed first, once every call has ended. */
  async check(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running)
    if (this.first !== null) throw this.first
  }
}

/** The error; as 'engine-unavailable' when it is that of a database that took too long. */
export function orAway(error: unknown): unknown {
  return isTimeout(error) ? away(error) : error
}

/** As `orAway`, for what home asks before a batch: a lock on a table of its own is in the way of all keys alike. */
export function orBusy(error: unknown): unknown {
  if (!HeadraceError.is(error) || error.code !== 'row-locked') return orAway(error)
  return new HeadraceError('sql-busy', error.message, { retryAfterMs: awayRetryMs, cause: error })
}

const waitedFor: ReadonlySet<string> = new Set(['engine-unavailable', 'sql-busy'])

/** What `read` gives, tried again while a server is away or a table is locked. */
export async function readPatiently<T>(read: () => Promise<T>): Promise<T> {
  const passes = (error: unknown): boolean => HeadraceError.is(error) && waitedFor.has(error.code)
  try {
    return await insist(read, { passes, signal: undefined, ...readPatience })
  } catch (error) {
    throw orAway(error)
  }
}

/** The error, with the name as `away` among its details: then commands of other databases pass (owner/failures/outage.ts). */
export function markedAway(database: string, error: HeadraceError): HeadraceError {
  return new HeadraceError(error.code, error.message, { retryAfterMs: awayRetryMs, details: { database, away: database }, cause: error })
}

/** Whether a server answers beside what is under way. That it has no connection to spare is an answer. */
export async function answers({ reader }: Pick<Participant, 'reader'>): Promise<boolean> {
  try {
    await reader.sql`select 1`
    return true
  } catch (error) {
    return isCrowded(error)
  }
}

/** What calls are refused with that come after `close()`. */
export const homeClosed = (): HeadraceError => new HeadraceError('stopping', 'Home is closed.')

/** What a clean-up has dropped. When home is closed in the midst of it, that is no failure: 0. */
export async function unlessClosed(dropped: Promise<number>): Promise<number> {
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

function noteCall(error: unknown, method: keyof Database, given: readonly unknown[]): void {
  // Calls behind a failed one may be refused with the same error.
  if (!HeadraceError.is(error) || !isConflict(error) || failedCalls.has(error)) return
  if (method !== 'run') failedCalls.set(error, { method, given })
  else {
    const { parts, values } = partsOf(given[0] as CompiledQuery)
    failedCalls.set(error, { method: 'sql', given: [parts, ...values] })
  }
}

/** A statement that was ended while it waited for a row: each wait may be short, where many take the row in turn. */
function orLocked(error: unknown): unknown {
  if (!HeadraceError.is(error) || error.details?.['lockedTable'] === undefined) return error
  if (isConflict(error)) return error
  return new HeadraceError('row-locked', error.message, { details: error.details, cause: error })
}

async function blameFairly(server: Pick<Participant, 'reader'>, error: unknown): Promise<never> {
  throw isTimeout(error) && (failedBegins.has(error) || !(await answers(server))) ? away(error) : error
}

function isTimeout(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && error.code === 'engine-timeout'
}

function away(error: HeadraceError): HeadraceError {
  return new HeadraceError('engine-unavailable', error.message, { retryAfterMs: awayRetryMs, cause: error })
}
