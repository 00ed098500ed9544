/**
 * Headrace's own tables in MySQL and MariaDB, as steps (`connections/migration-steps.ts`).
 * Version 1 has two layouts (`layout.ts`), and a further step must fit both,
 * and name its table by `qualifyTable`.
 */
import type { Tables } from '../../../connections/migration-steps.ts'
import { systemTablesSql } from '../../sql/system-tables.ts'
import { qualifyTable, withNote } from './location.ts'

const tablesOfVersion1 = systemTablesSql({
  name: (lengthMax) => `varchar(${lengthMax}) character set ascii collate ascii_bin`,
  text: 'text character set utf8mb4',
  integer: 'bigint',
  flag: 'boolean',
  now: 'timestamp(3) not null default current_timestamp(3)',
  // Whatever the default of the server is: a marker that is not in the transaction proves nothing.
  options: ' engine=InnoDB',
  marker: `
  -- The connection that wrote it, while the branch is not committed; 0: nobody's branch.
  session bigint unsigned not null,`,
})

/** The first layout calls the row 'version', and has a text in it. */
const versionRowCondition = "name in ('tables', 'version')"

/** In a database of the server; null for the user's. */
export function systemTablesIn(systemDatabase: string | null): Tables {
  const meta = qualifyTable(systemDatabase, 'headrace_meta')
  return {
    name: 'the tables of Headrace',
    steps: [
      { version: 1, sql: tablesOfVersion1.replace(/(?<=create table if not exists )\w+/g, (table) => qualifyTable(systemDatabase, table)) },
    ],
    record: {
      table: meta,
      read: `(select max(value + 0) from ${meta} where ${versionRowCondition})`,
      write: (version) =>
        version === 1
          ? `insert into ${meta} (name, value) values ('tables', 1) on duplicate key update value = greatest(value, 1);`
          : `update ${meta} set value = ${version} where ${versionRowCondition};`,
    },
  }
}

/** Makes `headrace_meta` with its note, so that it is never there without. A statement as an expression in SQL. */
export const createMetaWithNoteSql = (systemDatabase: string): string =>
  withNote(systemTablesIn(systemDatabase).steps[0]?.sql.split(';', 1)[0] ?? '', [systemDatabase])
