/** Determines which database handles refer to the same database on a server. */
import type { DatabaseHandle } from './contract.ts'

/** Returns the same value for all handles of one database. A handle without a URL counts as a separate database. */
export function serverDatabaseOf(handle: DatabaseHandle): unknown {
  const { url, pool, address } = handle.options
  return url ?? pool ?? address ?? handle
}
