/**
 * Tables of Headrace that users make by its scripts, in a file of their own. Those scripts
 * stay at version 1 in SQLite (`connections/sqlite/steps.ts`), so the further steps run here.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { setUpFile } from '../../connections/sqlite/file.ts'
import { hasTables, sqliteVersion, stepsSetUp } from '../../connections/sqlite/steps.ts'
import { lastVersion } from '../../connections/steps.ts'
import { fenceTables } from '../../lock/tables-contract.ts'
import { inboxTables, outboxTables } from '../../queue/tables-contract.ts'
import { barrierTables, sagaTables } from '../../transaction/tables-contract.ts'

const scripted = [inboxTables, outboxTables, sagaTables, barrierTables, fenceTables].map(({ sqlite }) => sqlite)

/** After the schema of the user. Throws 'tables-outdated' for newer tables, and what SQLite throws. */
export function upgradeScriptedTables(name: string, database: DatabaseSyncInstance): void {
  for (const tables of scripted)
    if (hasTables(database, tables) && sqliteVersion(database, tables) !== lastVersion(tables))
      setUpFile(database, stepsSetUp(tables, `SQLite '${name}'`))
}
