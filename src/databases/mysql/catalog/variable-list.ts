/**
 * Uses the server's list of a session's user variables. MariaDB shows it to every account, unless its plugin is turned off.
 * MySQL needs the performance schema and a privilege. A list is represented by the FROM and WHERE clauses that select it.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { QueryFunction } from '../system-tables/location.ts'

/** MySQL shows an empty string as NULL, so its list includes the variables without a value. */
const lists = {
  mariadb: 'from information_schema.user_variables where variable_value is not null',
  mysql: 'from performance_schema.user_variables_by_thread where thread_id = ps_current_thread_id()',
}

/** A variable that is never assigned. Unlike the literal NULL, it also replaces the type of a variable on MariaDB. */
export const unset = '@headrace_unset'

/** Leaves out the variables in which Headrace keeps facts about the session. */
const isNotOwn = "variable_name not rlike '^(headrace_original_[0-9]+|had_(global|schema)_trigger_grant)$'"

/** Returns the list that the session can read, or null. A working list is never empty, because Headrace sets variables itself. */
export async function findVariableList(query: QueryFunction, isMariadb: boolean): Promise<string | null> {
  const list = isMariadb ? lists.mariadb : lists.mysql
  try {
    return (await query(`select 1 ${list} limit 1`)).length > 0 ? list : null
  } catch (error) {
    if (HeadraceError.is(error) && (error.code === 'sql-failed' || error.code === 'engine-refused')) return null
    throw error
  }
}

export const readVariableList = async (query: QueryFunction, list: string): Promise<string[]> =>
  (await query(`select variable_name as name ${list} and ${isNotOwn}`)).map(({ name }) => String(name))

/** Returns statements that set the listed variables to NULL. They need no response, so they can share a round trip with others. */
export const clearingStatements = (list: string): string[] => [
  `select /*+ set_var(group_concat_max_len = 1048576) */ concat('set @headrace_reset = null',
    coalesce(group_concat(', @\`', replace(variable_name, '\`', '\`\`'), '\` = ${unset}' separator ''), ''))
  into @headrace_reset ${list} and ${isNotOwn}`,
  'prepare headrace_reset from @headrace_reset',
  'execute headrace_reset',
]
