/**
 * Makes a lock in one database protect what a handler then does in another one.
 *
 * A two-phase commit ends its branches at different times. So a handler may get a lock from a transaction whose rows in
 * another database are still prepared, and not visible. The next statement there must wait for that branch. On MySQL,
 * a write or a locking read of `tables` does, but not every statement of a trigger. PostgreSQL skips such a new row in any case.
 */
import type { BoundTable } from './bound-table.ts'

/** Sets `spansDatabases`, given the tables of one command. */
export function markIfSpanning(tables: readonly BoundTable[]): void {
  for (const table of tables) table.spansDatabases ||= tables.some(({ database, isWritable }) => isWritable && database !== table.database)
}

/** Returns a function that starts the statements that wait, or null if none is needed. Later statements run after them. */
export function preparedWaitOf(tables: readonly BoundTable[]): (() => Promise<unknown>) | null {
  const waiting = tables.filter(({ spansDatabases, catalog }) => spansDatabases && catalog.awaitPrepared !== undefined)
  if (waiting.length === 0) return null
  const byDatabase = [...Map.groupBy(waiting, ({ database }) => database)]
  const usedBy = (own: readonly BoundTable[]) => (own.some(mayUseAnyTable) ? null : own.map(({ schema }) => schema))
  return () => Promise.all(byDatabase.map(async ([database, own]) => own[0].catalog.awaitPrepared?.(database, usedBy(own))))
}

const mayUseAnyTable = ({ schema, isWritable, anyWriteFallback }: BoundTable): boolean =>
  schema.readsOtherRows === true ||
  schema.needsFallback === true ||
  (isWritable && (anyWriteFallback !== null || schema.needsOrder === true))

/** Call this before a reservation that follows a lock. Without a sequence, new ids must be above the prepared rows. */
export const awaitPreparedIds = async ({ spansDatabases, schema, catalog, database }: BoundTable): Promise<unknown> =>
  spansDatabases && schema.sequences === null && catalog.awaitPrepared?.(database, null)
