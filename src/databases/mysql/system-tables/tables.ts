/**
 * Defines Headrace's own tables in MySQL and MariaDB, as migration steps (`connections/migration-steps.ts`). Version 1
 * has two layouts (`table-name-layouts.ts`). Any later step must work on both layouts, and must name its tables with
 * `qualifyTable`.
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
  // Use InnoDB regardless of the server's default engine. A marker row proves a commit only if it is part of the transaction.
  options: ' engine=InnoDB',
  marker: `
  -- The id of the connection that wrote this marker, used while the branch is uncommitted. 0 if no branch wrote the marker.
  session bigint unsigned not null,`,
})

/** In the older layout, the row is named 'version' and its value is a string. */
const versionRowCondition = "name in ('tables', 'version')"

/** Null means the user's database. */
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

/** An SQL expression that builds CREATE TABLE for `headrace_meta`, so that the table never exists without its location note. */
export const createMetaWithNoteSql = (systemDatabase: string): string =>
  withNote(systemTablesIn(systemDatabase).steps[0]?.sql.split(';', 1)[0] ?? '', [systemDatabase])
