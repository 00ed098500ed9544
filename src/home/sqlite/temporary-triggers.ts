/** Headrace's temporary triggers must be replaced whenever the schema of their file has changed. */
import type { DatabaseSync } from 'node:sqlite'

/**
 * Edits the schema table directly. `drop trigger` fails if the trigger's table has been dropped, and the trigger would
 * become active again if the table were recreated.
 */
export function dropTemporaryTriggers(database: DatabaseSync, prefix: string): void {
  database.enableDefensive(false)
  try {
    database.exec(`pragma writable_schema = on; delete from temp.sqlite_master where type = 'trigger' and name glob '${prefix}*'`)
  } finally {
    database.exec('pragma writable_schema = reset')
    database.enableDefensive(true)
  }
}
