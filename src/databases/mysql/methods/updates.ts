/**
 * Builds the statements of `updateMany` and `addMany`, for a chunk of rows that fits into one statement.
 *
 * The rows are sent as a derived table, which is joined to the target table on the key. The join uses the collation of
 * the key column, because with any other collation the server would read and lock every row of the table.
 *
 * The server updates a row only once per statement, even if several input rows match it. But the result must be the
 * same as if the input rows were applied one by one. So unless all keys are certain to be distinct, the server first
 * groups the input rows by key: additions are summed, and the last assignment wins. The groups keep the order of the
 * input rows, which determines the order of the locks. `update-steps.ts` decides which rows may be grouped.
 */
import { areDistinct, type Column, inColumnCollation, keyConstant, isNonstandardDatetime } from './columns.ts'

/** One row as SQL literals, one per column. The key columns come first. */
export type Literals = readonly string[]

export interface KeyedTable {
  /** The name of the table, quoted. */
  readonly target: string
  readonly key: readonly Column[]
  /** The quoted names of all columns. The key columns come first. */
  readonly names: readonly string[]
  readonly mariadb: boolean
}

export interface Change extends KeyedTable {
  /** The columns that follow the key. */
  readonly changed: readonly { readonly column: Column; readonly isAdded: boolean }[]
}

/**
 * If keys may repeat, also returns a `count` query. Its `reached` column is the number of matched table rows, and its
 * `again` column is the number of repeated matches.
 */
export function changeStatements(change: Change, rows: readonly Literals[]): [update: string] | [update: string, count: string] {
  const { changed, target, key, names } = change
  const keyOf = (row: Literals): Literals => row.slice(0, key.length)
  const last = new Map<string, Literals>()
  for (const row of rows) {
    const text = keyOf(row).join()
    // Delete before setting, so that the map is ordered by the last occurrence of each key.
    last.delete(text)
    last.set(text, row)
  }
  const distinct = areDistinct(key, [...last.values()])
  if (distinct && last.size === rows.length) return [update(change, rows)]
  const keys = groupByKey(change, ['count(*) - 1 as headrace_again'], derivedTable(change, names.slice(0, key.length), rows.map(keyOf)))
  const count = `select count(*) as reached, sum(headrace_given.headrace_again) as again from (${keys}) as headrace_given straight_join ${target} on ${joinCondition(change)}`
  if (changed.some(({ isAdded }) => isAdded)) return [updateFrom(change, sumsByKey(change, rows)), count]
  return [distinct ? update(change, [...last.values()]) : updateFrom(change, lastRowsByKey(change, [...last.values()])), count]
}

/** Selects `wanted` from the table row that each of `rows` matches. The input rows have the alias `headrace_given`. */
export const lookupStatement = (table: KeyedTable, rows: readonly Literals[], wanted: string): string =>
  `select ${wanted} from (${derivedTable(table, table.names, rows)}) as headrace_given straight_join ${table.target} on ${joinCondition(table)}`

/** Returns the UPDATE statement with placeholders instead of values, for error messages. */
export const changeShape = (change: Change): string => `update ${change.target} set ${assignments(change, () => '?')}`

/** The keys of the rows must be distinct. */
function update(change: Change, rows: readonly Literals[]): string {
  const { target, key, names } = change
  const [row] = rows
  if (row === undefined || rows.length > 1 || key.some((column, index) => isNonstandardDatetime(column, row[index] as string)))
    return updateFrom(change, derivedTable(change, names, rows))
  const where = key.map((column, index) => `${target}.${names[index]} = ${keyConstant(column, row[index] as string)}`)
  return `update ${target} set ${assignments(change, (index) => row[index] as string)} where ${where.join(' and ')}`
}

function updateFrom(change: Change, rows: string): string {
  const set = assignments(change, (index) => `headrace_given.${change.names[index]}`)
  return `update (${rows}) as headrace_given straight_join ${change.target} on ${joinCondition(change)} set ${set}`
}

function assignments({ changed, target, key, names }: Change, value: (index: number) => string): string {
  return names
    .map((name, index) => `${target}.${name} = ${changed[index - key.length]?.isAdded ? `${target}.${name} + ` : ''}${value(index)}`)
    .slice(key.length)
    .join(', ')
}

const keysOf = ({ key, names }: KeyedTable, from: string): string[] =>
  key.map((column, index) => inColumnCollation(column, `${from}.${names[index]}`))

function joinCondition(change: KeyedTable): string {
  return keysOf(change, 'headrace_given')
    .map((key, index) => `${change.target}.${change.names[index]} = ${key}`)
    .join(' and ')
}

/** On MySQL this is a UNION ALL, because no VALUES syntax works on both old and new versions. */
function derivedTable({ mariadb }: KeyedTable, names: readonly string[], [first = [], ...others]: readonly Literals[]): string {
  const head = `select ${first.map((value, index) => `${value} as ${names[index]}`).join(', ')}`
  if (others.length === 0) return head
  if (!mariadb) return [head, ...others.map((values) => `select ${values.join(', ')}`)].join(' union all ')
  return `${head} union all values ${others.map((values) => `(${values.join(', ')})`).join(', ')}`
}

function numberedRows(change: Change, rows: readonly Literals[]): string {
  const withPositions = rows.map((row, index) => [...row, String(index)])
  return derivedTable(change, [...change.names, 'headrace_place'], withPositions)
}

function groupByKey(change: Change, aggregates: readonly string[], rows: string): string {
  const keys = keysOf(change, 'each_row').map((key, index) => `${key} as ${change.names[index]}`)
  return `select ${[...keys, ...aggregates].join(', ')} from (${rows}) as each_row group by ${keys.map((_, index) => index + 1).join(', ')}`
}

/** Returns a query that sums the added columns of each key. The other columns get the values of the key's last row. */
function sumsByKey(change: Change, rows: readonly Literals[]): string {
  const others = change.names.slice(change.key.length)
  const assigned = others.filter((_, index) => change.changed[index]?.isAdded === false)
  // Adding null must result in null, but SUM skips nulls, so check for them explicitly.
  const sums = others
    .filter((name) => !assigned.includes(name))
    .map((name) => `if(count(each_row.${name}) = count(*), sum(each_row.${name}), null) as ${name}`)
  // The LIMIT is needed because the server ignores the ORDER BY of a derived table that has no LIMIT.
  const limit = `limit ${rows.length}`
  if (assigned.length === 0) return `${groupByKey(change, sums, numberedRows(change, rows))} order by min(headrace_place) ${limit}`
  const places = ['min(headrace_place) as headrace_first', 'max(headrace_place) as headrace_last']
  return `with given_rows as (${numberedRows(change, rows)}) select sums.*, ${assigned.map((name) => `given_rows.${name}`).join(', ')}
    from (${groupByKey(change, [...sums, ...places], 'select * from given_rows')}) as sums
    straight_join given_rows on headrace_place = headrace_last order by headrace_first ${limit}`
}

function lastRowsByKey(change: Change, rows: readonly Literals[]): string {
  const last = `select max(headrace_place) as headrace_last from each_row group by ${keysOf(change, 'each_row').join(', ')}`
  return `with each_row as (${numberedRows(change, rows)}) select each_row.* from each_row straight_join (${last}) as last_rows on headrace_last = headrace_place`
}
