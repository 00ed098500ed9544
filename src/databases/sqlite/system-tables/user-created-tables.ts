/**
 * Tables of Headrace that users make by its scripts, in a file of their own. Those scripts
 * stay at version 1 in SQLite (`connections/sqlite/migration-steps.ts`), so the further steps run here.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { setUpFile } from '../../../connections/sqlite/file.ts'
import { hasTables, sqliteVersion, stepsSetUp } from '../../../connections/sqlite/migration-steps.ts'
import { lastVersion } from '../../../connections/migration-steps.ts'
import { fenceTables } from '../../../connections/user-tables/fence.ts'
import { inboxTables, outboxTables } from '../../../connections/user-tables/inbox-outbox.ts'
import { barrierTables, sagaTables } from '../../../connections/user-tables/saga-log.ts'

const userCreatedTables = [inboxTables, outboxTables, sagaTables, barrierTables, fenceTables].map(({ sqlite }) => sqlite)

/** After the schema of the user. Throws 'tables-outdated' for newer tables, and what SQLite throws. */
export function upgradeUserCreatedTables(name: string, database: DatabaseSyncInstance): void {
  for (const tables of userCreatedTables)
    if (hasTables(database, tables) && sqliteVersion(database, tables) !== lastVersion(tables))
      setUpFile(database, stepsSetUp(tables, `SQLite '${name}'`))
}
