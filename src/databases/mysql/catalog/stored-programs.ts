/**
 * Tells which names lead to a stored program, that is, a trigger, a function or a procedure. A statement is searched for
 * these names, so a column with the name of a view counts too. That only costs a statement. A program is *hidden* if the
 * account cannot see its body.
 */
import { errno } from '../../../connections/mysql/errors.ts'
import { grantedSql, seesTriggersSql } from '../../../connections/mysql/trigger-privilege.ts'
import { mayCallRoutine } from '../methods/raw-sql.ts'
import type { QueryFunction } from '../system-tables/location.ts'

/** MySQL's views differ in their collations, which a union refuses. */
const asText = (column: string): string => `convert(${column} using utf8mb4)`

/** A view may call a function, and any program may lie behind the name of another schema. */
const calledNames = `select 'any' as kind, ${asText('table_name')} as name, '' as body from information_schema.views where table_schema = database()
union all select 'any', ${asText('routine_name')}, '' from information_schema.routines where routine_schema = database()
union all select 'any', ${asText('schema_name')}, '' from information_schema.schemata
  where schema_name not in ('information_schema', 'performance_schema', coalesce(database(), ''))`
const triggerNames = `select 'trigger', ${asText('event_object_table')}, ${asText('action_statement')} from information_schema.triggers
  where event_object_schema = database()`
const routineBodies = `select 'body' as kind, '' as name, ${asText('routine_definition')} as body from information_schema.routines
  where routine_schema <> 'sys' and (routine_definition like '%@%' or lower(routine_definition) like '%execute%')`
const triggerBodies = `select 'body', '', ${asText('action_statement')} from information_schema.triggers
  where trigger_schema <> 'sys' and action_statement like '%@%'`

const unionOf = (...queries: string[]): string => queries.join('\nunion all ')
const namesQuery = unionOf(calledNames, triggerNames)
const definitionsQuery = unionOf(routineBodies, triggerBodies)

/**
 * The `version` changes with the results of `readProgramFilters` and `readProgramBodies`. A read-only session runs no
 * trigger.
 */
export const programsVersionQuery = (isReadOnly: boolean): string =>
  `select concat(count(*), ' ', coalesce(sum(crc32(concat_ws(' ', kind, name, body))), 0)) as version
from (${isReadOnly ? unionOf(calledNames, routineBodies) : unionOf(namesQuery, definitionsQuery)}) as programs`

const isGlobal = (privilege: string): string => grantedSql('user', 'true', privilege)
const privilegesQuery = `select ${seesTriggersSql('database()', 'false')} as sees_triggers,
  ${isGlobal('TRIGGER')} and (${isGlobal('SHOW_ROUTINE')} or ${isGlobal('SELECT')}) as sees_all`

/** Returns a pattern that finds any of the names as a whole word. In quotes, a name's own quotes are doubled. */
function patternOf(rows: readonly { readonly name?: unknown }[]): RegExp {
  const names = rows.map(({ name }) => String(name).replace(/[^\w\u0080-\uffff]/g, '\\$&+'))
  return new RegExp(`(?<![\\w$])(?:${names.join('|') || '(?!)'})(?![\\w$])`, 'i')
}

/** `text` is the name of a table, or the `words` of a statement. */
export type ProgramFilter = (text: string, writes: boolean) => boolean

export interface ProgramFilters {
  readonly mayRun: ProgramFilter
  readonly mayRunHidden: ProgramFilter
  /** False if no name passes `mayRunHidden`. */
  readonly mayHaveHidden: boolean
  readonly seesAll: boolean
}

/** Returns true if a trigger's body names another schema or a routine, or has a comment that could conceal a call. */
const mayCallOut = (body: string): boolean =>
  /\bcall\b|[.#]|--|\/\*/i.test(body.replace(/\b(?:new|old)`?\.|\b\d+\.\d+\b/gi, ' ')) || mayCallRoutine(body)

export async function readProgramFilters(query: QueryFunction): Promise<ProgramFilters> {
  const [privileges] = await query(privilegesQuery)
  const rows = await query(namesQuery)
  // MariaDB leaves out a table that is being altered, with this warning.
  const isComplete = !(await query('show warnings')).some((warning) => warning['Code'] === errno.tableSkipped)
  const seesTriggers = Number(privileges?.['sees_triggers']) === 1
  const filterOf = (inWrites: typeof rows): ProgramFilter => {
    const inWrite = patternOf(inWrites)
    return (text, writes) => !isComplete || (writes ? !seesTriggers || inWrite.test(text) : inRead.test(text))
  }
  const called = rows.filter(({ kind }) => kind === 'any')
  const inRead = patternOf(called)
  const mayRun = filterOf(rows)
  if (Number(privileges?.['sees_all']) === 1) return { mayRun, mayRunHidden: () => false, mayHaveHidden: false, seesAll: true }
  // A visible trigger may run a hidden program, also through another table's trigger.
  const opaque = rows.some(({ body }) => mayCallOut(String(body)) || inRead.test(String(body))) ? rows : called
  return { mayRun, mayRunHidden: filterOf(opaque), mayHaveHidden: !seesTriggers || opaque.length > 0, seesAll: false }
}

/** Returns the words of a statement that may be names. A name has at most 64 characters, and none beyond U+FFFF. */
export const namesInSql = (words: string): string[] =>
  Array.from(words.matchAll(/`((?:[^`]|``)+)`|[\w$\u0080-\uffff]+/g), ([word, name]) => name?.replaceAll('``', '`') ?? word).filter(
    (name) => /^[^\ud800-\udfff]{1,64}$/.test(name),
  )

/** Finds a row if one of these string literals names a view or a routine. A view's schema may be among them. */
export const viewOrRoutineQuery = (names: readonly string[]): string =>
  `select 1 from information_schema.views where table_schema in (database(), ${names.join()}) and table_name in (${names.join()})
union all select 1 from information_schema.routines where routine_schema = database() and routine_name in (${names.join()}) limit 1`

/** Returns the bodies of the stored programs that may use a user variable, as far as the account can see them. */
export const readProgramBodies = async (query: QueryFunction): Promise<string[]> =>
  (await query(definitionsQuery)).map(({ body }) => String(body))
