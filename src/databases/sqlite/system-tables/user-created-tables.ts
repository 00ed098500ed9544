/**
 * Upgrades the Headrace tables that users create in their own SQLite file with Headrace's scripts. On SQLite, those
 * scripts create only version 1 (see `connections/sqlite/migration-steps.ts`), so the later migration steps run here.
 */
import type { DatabaseSync } from 'node:sqlite'
import { setUpFile } from '../../../connections/sqlite/file.ts'
import { hasTables, sqliteVersion, stepsSetUp } from '../../../connections/sqlite/migration-steps.ts'
import { lastVersion } from '../../../connections/migration-steps.ts'
import { fenceTables } from '../../../connections/user-tables/fence.ts'
import { inboxTables, outboxTables } from '../../../connections/user-tables/inbox-outbox.ts'
import { barrierTables, sagaTables } from '../../../connections/user-tables/saga-log.ts'

const userCreatedTables = [inboxTables, outboxTables, sagaTables, barrierTables, fenceTables].map(({ sqlite }) => sqlite)

/** Call this after the user's schema has been applied. Throws 'tables-outdated' for a newer version, or SQLite's error. */
export function upgradeUserCreatedTables(name: string, database: DatabaseSync): void {
  for (const tables of userCreatedTables)
    if (hasTables(database, tables) && sqliteVersion(database, tables) !== lastVersion(tables))
      setUpFile(database, stepsSetUp(tables, `SQLite '${name}'`))
}
