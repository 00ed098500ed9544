/** Determines which database handles refer to the same database on a server. */
import type { DatabaseHandle } from './contract.ts'

/**
 * Returns a value that is the same for all handles that refer to one database on a server. A handle without a URL
 * counts as a separate database.
 */
export function serverDatabaseOf(handle: DatabaseHandle): unknown {
  const { url, pool, address } = handle.options
  return url ?? pool ?? address ?? handle
}
