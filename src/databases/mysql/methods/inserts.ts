/**
 * Builds and runs the statements of `insertMany` and `upsertMany`.
 *
 * ON DUPLICATE KEY UPDATE applies to a conflict on any unique key. So if a table has several unique keys, an upsert
 * includes a guard that fails the statement when a row conflicts on a key other than the upsert key. That row is then
 * written with a plain UPDATE on the upsert key. If the UPDATE matches nothing, the row is inserted alone, and the
 * server's error names the violated key.
 */
import { errnoOf } from '../../../connections/mysql/errors.ts'
import { changedRows, matchedRows, type Result, rowsOf } from '../../../connections/mysql/results.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import type { TableMetadata } from '../catalog/table-metadata.ts'
import type { Literals } from './updates.ts'
import { asStored, type Column, keyConstant } from './columns.ts'

/** The rows to write to a table, with each value formatted as an SQL literal. */
export interface LiteralRows {
  readonly table: TableMetadata
  /** The name of the table, quoted. */
  readonly target: string
  /** The quoted names of the rows' columns. */
  readonly names: readonly string[]
  readonly rows: readonly Literals[]
}

/** Sends the statements of one database method call on its connection. */
export interface StatementSender {
  /** True if the connection reports the number of rows that an update matched, instead of the number that it changed. */
  readonly countsFoundRows: boolean
  /** Runs the statements and returns one result for each. Uses a single round trip if the pool allows it. */
  send(table: TableMetadata, texts: readonly string[], shape: string): Promise<Result[]>
  /** Splits the rows into chunks that each fit into one statement. */
  chunks(rows: readonly Literals[]): Literals[][]
}

/**
 * Used to make a statement fail on purpose, because an SQL expression cannot raise an error directly. Adding 1 to this
 * number is out of range in every SQL mode, and the error message quotes the number.
 */
const uint64Max = '18446744073709551615'
const outOfRangeErrno = 1690

export const insertHead = ({ target, names }: LiteralRows): string => `insert into ${target} (${names.join(', ')}) values`
export const valuesOf = (rows: readonly Literals[]): string => rows.map((row) => `(${row.join(', ')})`).join(', ')

/** Returns an assignment that changes nothing, but evaluates `expression` for each row that has a duplicate key. */
export const noopAssignment = (expression: string, target: string, name: string | undefined): string =>
  `${name} = if(${expression}, ${target}.${name}, ${target}.${name})`

/** Inserts the rows. `updates` are the assignments to apply if a row already exists. Without them, a duplicate key is an error. */
export async function insert(sender: StatementSender, input: LiteralRows, updates: readonly string[] = []): Promise<number> {
  const head = insertHead(input)
  const tail = updates.length === 0 ? '' : ` on duplicate key update ${updates.join(', ')}`
  let changed = 0
  for (const chunk of sender.chunks(input.rows))
    changed += changedRows((await sender.send(input.table, [`${head} ${valuesOf(chunk)}${tail}`], head))[0])
  return changed
}

/**
 * Inserts the rows, and skips those whose key already exists. Other errors are not ignored. `guards` are extra
 * assignments for ON DUPLICATE KEY UPDATE. They change nothing, but can fail the statement if a row conflicts on the
 * wrong unique key.
 */
export async function insertIgnoringDuplicates(
  sender: StatementSender,
  input: LiteralRows,
  guards: readonly string[] = [],
): Promise<number> {
  const { table, target, names } = input
  // If the connection counts matched rows instead of changed rows (CLIENT_FOUND_ROWS), the affected-row count does not
  // distinguish a skipped duplicate from an insert. In that case the duplicates are counted in a session variable.
  if (!sender.countsFoundRows) return insert(sender, input, [...guards, `${names[0]} = ${target}.${names[0]}`])
  const head = insertHead(input)
  const updates = [...guards, noopAssignment('(@headrace_kept := @headrace_kept + 1) > 0', target, names[0])]
  const chunks = sender.chunks(input.rows)
  let results: Result[] = []
  for (const [at, chunk] of chunks.entries()) {
    const texts = [`${head} ${valuesOf(chunk)} on duplicate key update ${updates.join(', ')}`]
    if (at === 0) texts.unshift('set @headrace_kept = 0')
    if (at === chunks.length - 1) texts.push('select @headrace_kept as kept')
    results = await sender.send(table, texts, head)
  }
  return input.rows.length - Number(rowsOf(results.at(-1))[0]?.['kept'] ?? 0)
}

/** Returns the assignments that an upsert applies to an existing row. `newValueOf` returns the SQL expression for a column's new value. */
export type Assignments = (newValueOf: (name: string) => string) => readonly string[]

/** Inserts the rows, or updates them if their key exists. `keyColumns` contains the columns of that key, by their quoted names. */
export async function upsert(
  sender: StatementSender,
  input: LiteralRows,
  keyColumns: ReadonlyMap<string, Column>,
  assignments: Assignments,
): Promise<number> {
  const key = [...keyColumns.keys()]
  const changes = assignments((name) => `values(${name})`)
  const write = async (subset: LiteralRows, guards: readonly string[]): Promise<number> => {
    if (changes.length === 0) return insertIgnoringDuplicates(sender, subset, guards)
    await insert(sender, subset, [...guards, ...changes])
    // Ignore the server's count of affected rows, which is 1 for an insert, and 2, 1 or 0 for an update. The caller expects a
    // count of 1 for each row.
    return subset.rows.length
  }
  if (input.table.uniqueIndexCount < 2) return write(input, [])

  const matchesOwnKey = key.map((name) => `${input.target}.${name} = values(${name})`).join(' and ')
  const guard = noopAssignment(`${uint64Max} + ((${matchesOwnKey}) is not true) > 0`, input.target, key[0])
  // A failed statement writes nothing, so its rows can be bisected to find the row that conflicts on a unique key other than the
  // upsert key.
  const writeGuarded = async (rows: readonly Literals[]): Promise<number> => {
    try {
      return await write({ ...input, rows }, [guard])
    } catch (error) {
      if (errnoOf(error) !== outOfRangeErrno || !errorMessage(error).includes(`${uint64Max} + `)) throw error
      if (rows.length === 1) return updateOrInsert(sender, { ...input, rows }, keyColumns, assignments)
      const half = Math.ceil(rows.length / 2)
      return (await writeGuarded(rows.slice(0, half))) + (await writeGuarded(rows.slice(half)))
    }
  }
  let count = 0
  for (const chunk of sender.chunks(input.rows)) count += await writeGuarded(chunk)
  return count
}

/** Upserts a single row with an UPDATE, followed by an INSERT if the UPDATE matched nothing. */
async function updateOrInsert(
  sender: StatementSender,
  input: LiteralRows,
  keyColumns: ReadonlyMap<string, Column>,
  assignments: Assignments,
): Promise<number> {
  const { table, target, names, rows } = input
  const newValueOf = (name: string): string => rows[0]?.[names.indexOf(name)] ?? 'null'
  const changes = assignments(newValueOf)
  const set = changes.length === 0 ? `${names[0]} = ${names[0]}` : changes.join(', ')
  const where = [...keyColumns]
    .map(([name, column]) => `${name} = ${keyConstant(column, asStored(column, newValueOf(name)))}`)
    .join(' and ')
  const [updated] = await sender.send(table, [`update ${target} set ${set} where ${where}`], `update ${target}`)
  if (matchedRows(updated) === 0) return insert(sender, input)
  return changes.length === 0 ? 0 : 1
}
