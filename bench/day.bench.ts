/**
 * Compares home databases that store a full day of writes with empty home databases. Run with `npm run bench -- day`.
 * It takes up to two hours, and needs 50 GB of disk space.
 */
import { fileURLToPath } from 'node:url'
import { backupComparison } from './day/backup.ts'
import { fileWith, idsOf } from './day/homes.ts'
import { indexAlone } from './day/fingerprints.ts'
import { cleanUp, onPostgres, onSqlite } from './day/nodes.ts'
import { waiting } from './day/backlog.ts'
import { bench } from './harness.ts'

const appFile = fileURLToPath(new URL('./embedded/app.ts', import.meta.url))

export default bench('day', {
  libraries: ['@photostructure/sqlite', 'pg'],
  comparisons: [
    indexAlone(),
    ...onSqlite(),
    backupComparison({ home: async (workplace) => ({ ...(await fileWith(idsOf(50e6, workplace))), appFile }) }),
    cleanUp(),
    ...onPostgres(),
    ...waiting(),
  ],
})
