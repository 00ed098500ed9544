/**
 * Uses the server's list of a session's user variables. MariaDB shows it to every account, unless its plugin is turned off.
 * MySQL needs the performance schema and a privilege. A list is represented by the FROM and WHERE clauses that select it.
 * It includes variables that it shows as NULL, because MySQL shows an empty string in that way.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { QueryFunction } from '../system-tables/location.ts'

/** Leaves out the variables in which Headrace keeps facts about the session. */
const isNotOwn = "variable_name not rlike '^(headrace_original_[0-9]+|headrace_kept|headrace_last_id|had_(global|schema)_trigger_grant)$'"

/** Returns the list that the session can read, or null. A working list is never empty, because Headrace sets variables itself. */
export async function findVariableList(query: QueryFunction, isMariadb: boolean): Promise<string | null> {
  const list = isMariadb
    ? 'from information_schema.user_variables where true'
    : 'from performance_schema.user_variables_by_thread where thread_id = ps_current_thread_id()'
  try {
    return (await query(`select 1 ${list} limit 1`)).length > 0 ? list : null
  } catch (error) {
    if (HeadraceError.is(error) && (error.code === 'sql-failed' || error.code === 'engine-refused')) return null
    throw error
  }
}

export const readVariableList = async (query: QueryFunction, list: string): Promise<string[]> =>
  (await query(`select variable_name as name ${list} and ${isNotOwn}`)).map(({ name }) => String(name))

export const variableValuesQuery = (list: string): string =>
  `select variable_name, hex(variable_value) as value ${list} and ${isNotOwn} order by 1`

/** MySQL cuts a longer name, or overruns a buffer and may crash when the list is read. */
export const fitsMysqlList = (variable: string): boolean => Buffer.byteLength(variable.replace(/^@`?|`$/g, '')) <= 64

/** Returns the value that makes a variable most like a new one. After the literal NULL, MariaDB would keep its type. */
export const unsetValue = (isMariadb: boolean): string => (isMariadb ? '@headrace_unset' : 'null')

const longText = 'group_concat_max_len = 1048576'

/** Returns statements that unset the listed variables. They need no response, so they can share a round trip with others. */
export const clearingStatements = (list: string, isMariadb: boolean): string[] => [
  `${isMariadb ? `set statement ${longText} for select` : `select /*+ set_var(${longText}) */`} concat('set @headrace_reset = null',
    coalesce(group_concat(', @\`', replace(variable_name, '\`', '\`\`'), '\` = ${unsetValue(isMariadb)}' separator ''), ''))
  into @headrace_reset ${list} and ${isNotOwn}`,
  'prepare headrace_reset from @headrace_reset',
  'execute headrace_reset',
]
