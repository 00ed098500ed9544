/**
 * Lets a migration run while nodes are using the database. While a migration waits for a table lock, every other
 * statement on that table queues behind it. So the migration waits only briefly, lets the queued statements run, and
 * then retries from the start. Migrations are safe to repeat.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry } from '../../std/async/retry.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'

/** The timeout of one attempt is long, because a migration may rebuild a large table. */
export const migrationMsMax = 600_000

export interface MigrationRetryOptions {
  /** The label of the database in error messages, such as PostgreSQL 'stock'. */
  readonly database: string
  readonly lifetime: Lifetime
  /** How long the engine lets one attempt wait for a lock. */
  readonly lockWaitMs: number
  /** No new attempt starts after this many milliseconds have elapsed. */
  readonly maxElapsedMs: number
}

/** The error codes which indicate that another transaction has locked the statement's table. */
export const lockErrorCodes: ReadonlySet<string> = new Set(['sql-busy', 'row-locked', 'sql-conflict'])
const isLockError = (error: unknown): error is HeadraceError => HeadraceError.is(error) && lockErrorCodes.has(error.code)

export async function retryWhileLocked(
  migrate: () => Promise<void>,
  { database, lifetime, lockWaitMs, maxElapsedMs }: MigrationRetryOptions,
): Promise<void> {
  try {
    await retry(migrate, {
      shouldRetry: isLockError,
      signal: lifetime.signal,
      maxElapsedMs,
      baseMs: 2 * lockWaitMs,
      maxMs: 10 * lockWaitMs,
    })
  } catch (error) {
    lifetime.throwIfClosed()
    if (!isLockError(error)) throw error
    throw new HeadraceError(
      error.code,
      `The migration of ${database} found a table in use for ${maxElapsedMs / 1_000} s. End the long-running or prepared transaction that has locked the table, or let another migration finish. Then run headrace migrate again.`,
      { details: { ...error.details }, cause: error },
    )
  }
}
