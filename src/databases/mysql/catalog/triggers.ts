/** Finds out which triggers a table has, and which columns they may set. */

/** Selects one table in a view of information_schema, given the names of the view's columns. */
export type TableCondition = (schemaColumn: string, tableColumn: string) => string

export const triggerExistsSql = (isTable: TableCondition, event?: 'INSERT' | 'UPDATE'): string =>
  `exists (select 1 from information_schema.triggers where ${isTable('event_object_schema', 'event_object_table')}${event === undefined ? '' : ` and event_manipulation = '${event}'`})`

/** Returns a query for the `body` of each BEFORE INSERT trigger of the table. */
export const beforeInsertTriggersQuery = (isTable: TableCondition): string =>
  `select action_statement as body from information_schema.triggers where ${isTable('event_object_schema', 'event_object_table')} and event_manipulation = 'INSERT' and action_timing = 'BEFORE'`

const spaceOrComments = /(?:\s|\/\*(?:[^*]|\*(?!\/))*\*\/|(?:--\s|#)[^\n]*\n)*/.source
const newColumn = /[`":]?\bnew[`"]?\s*\.\s*(?:`(?:[^`]|``)+`|"(?:[^"]|"")+"|[^\s:=,;()/]+)/.source + spaceOrComments
const procedureCall = /\bcall\s+[^\s(;]+\s*\([^;]*/.source
const assignment = new RegExp(`(?:\\bset|,)${spaceOrComments}${newColumn}=|${newColumn}:=|${procedureCall}`, 'gi')

/**
 * Returns the parts of a trigger's body that name the columns which it may set. A procedure can set any of its
 * arguments. Strings are searched too, because a needless match only costs round trips, and a missed one can lose a row.
 */
export const assignmentTargetsIn = (body: string): string[] => body.match(assignment) ?? []
