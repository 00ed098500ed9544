/**
 * Tells which names lead to a stored program, that is, a trigger, a function or a procedure. A statement is searched for
 * these names, so a column with the name of a view counts too. That only costs a statement.
 */
import { errno } from '../../../connections/mysql/errors.ts'
import { grantedSql, seesTriggersSql } from '../../../connections/mysql/trigger-privilege.ts'
import type { QueryFunction } from '../system-tables/location.ts'

/** MySQL's views differ in their collations, which a union refuses. */
const asText = (column: string): string => `convert(${column} using utf8mb4)`

/** A view may call a function, and any program may lie behind the name of another schema. */
const namesQuery = `select 'any' as kind, ${asText('table_name')} as name from information_schema.views where table_schema = database()
union all select 'any', ${asText('routine_name')} from information_schema.routines where routine_schema = database()
union all select 'any', ${asText('schema_name')} from information_schema.schemata
  where schema_name not in ('information_schema', 'performance_schema', coalesce(database(), ''))
union all select 'write', ${asText('event_object_table')} from information_schema.triggers where event_object_schema = database()
union all select 'write', ${asText('table_name')} from information_schema.tables
  where table_schema = database() and not (${seesTriggersSql('database()', 'false')})`

const definitionsQuery = `select ${asText('action_statement')} as body from information_schema.triggers
  where trigger_schema <> 'sys' and action_statement like '%@%'
union all select ${asText('routine_definition')} from information_schema.routines
  where routine_schema <> 'sys' and routine_definition like '%@%'`

/** Returns a pattern that finds any of the names as a whole word. In quotes, a name's own quotes are doubled. */
function patternOf(rows: readonly { readonly name?: unknown }[]): RegExp {
  const names = rows.map(({ name }) => String(name).replace(/[^\w\u0080-\uffff]/g, '\\$&+'))
  return new RegExp(`(?<![\\w$])(?:${names.join('|') || '(?!)'})(?![\\w$])`, 'i')
}

/** `text` is the name of a table, or the `words` of a statement. */
export type ProgramFilter = (text: string, writes: boolean) => boolean

export async function readProgramFilter(query: QueryFunction): Promise<ProgramFilter> {
  const rows = await query(namesQuery)
  // MariaDB leaves out a table that is being altered, with this warning.
  if ((await query('show warnings')).some((warning) => warning['Code'] === errno.tableSkipped)) return () => true
  const [inWrite, inRead] = [patternOf(rows), patternOf(rows.filter(({ kind }) => kind === 'any'))]
  return (text, writes) => (writes ? inWrite : inRead).test(text)
}

/** Returns the words of a statement that may be names. A name has at most 64 characters, and none beyond U+FFFF. */
export const namesInSql = (words: string): string[] =>
  Array.from(words.matchAll(/`((?:[^`]|``)+)`|[\w$\u0080-\uffff]+/g), ([word, name]) => name?.replaceAll('``', '`') ?? word).filter(
    (name) => /^[^\ud800-\udfff]{1,64}$/.test(name),
  )

/** Returns a query that finds a row if one of these string literals names a view or a routine. A view's schema may be among them. */
export const viewOrRoutineQuery = (names: readonly string[]): string =>
  `select 1 from information_schema.views where table_schema in (database(), ${names.join()}) and table_name in (${names.join()})
union all select 1 from information_schema.routines where routine_schema = database() and routine_name in (${names.join()}) limit 1`

/** Returns the bodies of the stored programs that may use a user variable, as far as the account can see them. */
export const readProgramBodies = async (query: QueryFunction): Promise<string[]> =>
  (await query(definitionsQuery)).map(({ body }) => String(body))

/** Returns true if a call may run a program whose body the account cannot see. A visible program may run a hidden one. */
export async function mayHidePrograms(query: QueryFunction): Promise<boolean> {
  const isGlobal = (privilege: string): string => grantedSql('user', 'true', privilege)
  const seesAll = `${isGlobal('TRIGGER')} and (${isGlobal('SHOW_ROUTINE')} or ${isGlobal('SELECT')})`
  return (await query(`select 1 from (${namesQuery}) as names where not (${seesAll}) limit 1`)).length > 0
}
