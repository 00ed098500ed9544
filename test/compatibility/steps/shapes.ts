/**
 * Lists the columns, keys and indexes of all tables in a database. Each is described by one line that begins with the
 * name of its table.
 */
import type { DatabaseSync } from 'node:sqlite'
import { runSql } from '../dumps.ts'

const inPostgres = `
select concat_ws(' ', table_name, column_name, data_type, character_maximum_length, collation_name, 'null:' || is_nullable, column_default, identity_generation) as line
  from information_schema.columns where table_schema in ('public', 'headrace')
union all select concat_ws(' ', tablename, 'index', indexdef) from pg_indexes where schemaname in ('public', 'headrace')`

/** Selects only the suffix of each collation name, because the dumps come from MariaDB, and MySQL has a different default collation. */
const inMysql = `
select concat_ws(' ', table_name, column_name, column_type, character_set_name, right(collation_name, 3), concat('null:', is_nullable), column_default, nullif(extra, '')) as line
  from information_schema.columns where table_schema = database()
union all select concat_ws(' ', table_name, 'index', index_name, if(non_unique, null, 'unique'), group_concat(column_name order by seq_in_index))
  from information_schema.statistics where table_schema = database() group by table_name, index_name, non_unique`

const inSqlite = `
select concat_ws(' ', t.name, c.name, lower(c.type), 'null:' || (not c."notnull"), c.dflt_value, 'key:' || c.pk) as line
  from sqlite_master t, pragma_table_info(t.name) c where t.type = 'table'
union all select concat_ws(' ', t.name, 'index', iif(i.origin = 'c', i.name, i.origin), 'unique:' || i."unique", 'partial:' || i.partial,
    (select group_concat(name) from pragma_index_info(i.name)))
  from sqlite_master t, pragma_index_list(t.name) i where t.type = 'table'`

const linesIn = (rows: readonly unknown[]): string[] => rows.map((row) => (row as { line: string }).line).sort()

/**
 * Returns one line for each column and index. Schema names are removed, so the lines of a table that exists in both
 * `public` and `headrace` appear twice.
 */
export const shapeOnServer = async (url: string): Promise<string[]> =>
  linesIn(await runSql(url, url.startsWith('postgres') ? inPostgres : inMysql))
    .map((line) => line.replace(/\b(?:public|headrace)\./g, ''))
    .sort()

export const shapeInFile = (database: DatabaseSync): string[] => linesIn(database.prepare(inSqlite).all())
