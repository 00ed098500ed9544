/** Defines Headrace's tables in a SQLite file that a coordinator uses, as migration steps (see `connections/migration-steps.ts`). */
import type { Tables } from '../../../connections/migration-steps.ts'
import { systemTablesSql, versionInMeta } from '../../sql/system-tables.ts'

const tablesOfVersion1 = systemTablesSql({
  name: () => 'text',
  text: 'text',
  integer: 'integer',
  flag: 'integer',
  now: 'integer not null default (unixepoch())',
  options: ' without rowid',
})

export const systemTables: Tables = {
  name: 'the tables of Headrace',
  fromFirstRelease: {
    found: "exists (select 1 from pragma_table_info('headrace_epoch') where name = 'partition')",
    sql: 'alter table headrace_epoch rename column partition to part;',
  },
  steps: [{ version: 1, sql: tablesOfVersion1 }],
  record: versionInMeta,
}
