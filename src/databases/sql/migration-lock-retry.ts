/**
 * A migration beside running nodes. While it waits for the lock of a table, every
 * statement on that table is queued behind it. So it waits for a moment only, lets
 * the others pass, and begins anew: a migration is safe to run again.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry } from '../../std/async/retry.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'

/** How long one try may take, in milliseconds: a large table may be rebuilt. */
export const migrationMsMax = 600_000

export interface MigrationRetryOptions {
  /** How the database is called in messages, such as PostgreSQL 'stock'. */
  readonly database: string
  readonly lifetime: Lifetime
  /** How long the engine lets one try wait for a lock, in milliseconds. */
  readonly lockWaitMs: number
  /** No try begins after this time, in milliseconds. */
  readonly maxElapsedMs: number
}

/** The errors of a statement whose table another transaction has. */
export const lockErrorCodes: ReadonlySet<string> = new Set(['sql-busy', 'row-locked', 'sql-conflict'])
const isLockError = (error: unknown): error is HeadraceError => HeadraceError.is(error) && lockErrorCodes.has(error.code)

/** Runs `migrate`, and again while other transactions have its tables. */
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
