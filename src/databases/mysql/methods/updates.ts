/**
 * The statements of `updateMany` and `addMany`, for rows that fit into one.
 *
 * The rows come along as a derived table, joined to the table by its key, in the
 * collation of the key column: compared in another one, every row of the table
 * would be read and locked.
 *
 * The server changes a row once in a statement, however many rows find it. The
 * result must be as if they had come one after the other. So unless all keys are
 * distinct for certain, the server groups the rows by key first: additions are
 * summed, and of assignments the last counts. The groups keep the order of the rows,
 * which is the order of the locks.
 */
import { areDistinct, type Column, inColumnCollation, keyConstant, isNonstandardDatetime } from './columns.ts'

/** A literal for each column: first those of the key. */
export type Literals = readonly string[]

interface KeyedTable {
  /** The name of the table, quoted. */
  readonly target: string
  readonly key: readonly Column[]
  /** The names of all columns, quoted: first those of the key. */
  readonly names: readonly string[]
  readonly mariadb: boolean
}

export interface Change extends KeyedTable {
  readonly mode: 'set' | 'add'
}

/** `count`, where keys may be given twice: how many rows of the table are `reached`, and how often one is found `again`. */
export function changeStatements(change: Change, rows: readonly Literals[]): [update: string] | [update: string, count: string] {
  const { mode, target, key, names } = change
  const keyOf = (row: Literals): Literals => row.slice(0, key.length)
  const last = new Map<string, Literals>()
  for (const row of rows) {
    const text = keyOf(row).join()
    // In the order of the last ones.
    last.delete(text)
    last.set(text, row)
  }
  const distinct = areDistinct(key, [...last.values()])
  if (distinct && last.size === rows.length) return [update(change, rows)]
  const keys = groupByKey(change, ['count(*) - 1 as headrace_again'], derivedTable(change, names.slice(0, key.length), rows.map(keyOf)))
  const count = `select count(*) as reached, sum(headrace_given.headrace_again) as again from (${keys}) as headrace_given straight_join ${target} on ${joinCondition(change)}`
  if (mode === 'add') return [updateFrom(change, sumsByKey(change, rows)), count]
  return [distinct ? update(change, [...last.values()]) : updateFrom(change, lastRowsByKey(change, [...last.values()])), count]
}

/** Selects `wanted` of the row that each of `rows` finds. Their own columns are those of `headrace_given`. */
export const lookupStatement = (table: KeyedTable, rows: readonly Literals[], wanted: string): string =>
  `select ${wanted} from (${derivedTable(table, table.names, rows)}) as headrace_given straight_join ${table.target} on ${joinCondition(table)}`

/** For messages. */
export const changeShape = (change: Change): string => `update ${change.target} set ${assignments(change, () => '?')}`

/** Of rows whose keys are distinct. */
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

function assignments({ mode, target, key, names }: Change, value: (index: number) => string): string {
  return names
    .map((name, index) => `${target}.${name} = ${mode === 'add' ? `${target}.${name} + ` : ''}${value(index)}`)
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

/** Rows as a select. MySQL has no list of rows that both old and new versions take, so there it is a union. */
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

/** A row for each key of the select `rows`, with the columns `aggregates`. */
function groupByKey(change: Change, aggregates: readonly string[], rows: string): string {
  const keys = keysOf(change, 'each_row').map((key, index) => `${key} as ${change.names[index]}`)
  return `select ${[...keys, ...aggregates].join(', ')} from (${rows}) as each_row group by ${keys.map((_, index) => index + 1).join(', ')}`
}

function sumsByKey(change: Change, rows: readonly Literals[]): string {
  // To add null gives null, and SUM passes it over.
  const sum = (name: string): string => `if(count(each_row.${name}) = count(*), sum(each_row.${name}), null) as ${name}`
  const groups = groupByKey(change, change.names.slice(change.key.length).map(sum), numberedRows(change, rows))
  // A derived table keeps its order only with a limit.
  return `${groups} order by min(headrace_place) limit ${rows.length}`
}

function lastRowsByKey(change: Change, rows: readonly Literals[]): string {
  const last = `select max(headrace_place) as headrace_last from each_row group by ${keysOf(change, 'each_row').join(', ')}`
  return `with each_row as (${numberedRows(change, rows)}) select each_row.* from each_row straight_join (${last}) as last_rows on headrace_last = headrace_place`
}
