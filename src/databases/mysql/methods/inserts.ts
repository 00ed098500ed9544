/**
 * The statements of `insertMany` and `upsertMany`.
 *
 * ON DUPLICATE KEY UPDATE takes whichever unique key a row meets. So where a table has
 * several, an upsert makes its statement fail for a row that is met by another key
 * than its own. That row then updates the row of its own key. If there is none it is
 * inserted alone, and the server names the key.
 */
import { errnoOf } from '../../../connections/mysql/errors.ts'
import { changedRows, matchedRows, type Result, rowsOf } from '../../../connections/mysql/results.ts'
import { errorMessage } from '../../../std/errors/thrown.ts'
import type { TableMetadata } from '../catalog/table-metadata.ts'
import type { Literals } from './updates.ts'
import { asStored, type Column, keyConstant } from './columns.ts'

/** Rows for a table, as literals. */
export interface LiteralRows {
  readonly table: TableMetadata
  /** The name of the table, quoted. */
  readonly target: string
  /** The names of the columns of the rows, quoted. */
  readonly names: readonly string[]
  readonly rows: readonly Literals[]
}

/** The connection of one call of a verb. */
export interface StatementSender {
  /** Whether the client counts the rows that an update finds, and not those that it changes. */
  readonly countsFoundRows: boolean
  /** A result for each statement; in one round trip where the pool allows it. */
  send(table: TableMetadata, texts: readonly string[], shape: string): Promise<Result[]>
  /** Each fits into one statement. */
  chunks(rows: readonly Literals[]): Literals[][]
}

/** No expression can signal an error, but one more than this is out of range in every SQL mode, and the message quotes it. */
const uint64Max = '18446744073709551615'
const outOfRangeErrno = 1690

export const insertHead = ({ target, names }: LiteralRows): string => `insert into ${target} (${names.join(', ')}) values`
export const valuesOf = (rows: readonly Literals[]): string => rows.map((row) => `(${row.join(', ')})`).join(', ')

/** An assignment that changes nothing, and evaluates `expression` for each row that is met. */
export const noopAssignment = (expression: string, target: string, name: string | undefined): string =>
  `${name} = if(${expression}, ${target}.${name}, ${target}.${name})`

/** `updates`: the assignments for a row that exists; without any it is an error. */
export async function insert(sender: StatementSender, input: LiteralRows, updates: readonly string[] = []): Promise<number> {
  const head = insertHead(input)
  const tail = updates.length === 0 ? '' : ` on duplicate key update ${updates.join(', ')}`
  let changed = 0
  for (const chunk of sender.chunks(input.rows))
    changed += changedRows((await sender.send(input.table, [`${head} ${valuesOf(chunk)}${tail}`], head))[0])
  return changed
}

/** Leaves rows whose key is there as they are; any other error is one. `guards`: assignments that change nothing. */
export async function insertIgnoringDuplicates(
  sender: StatementSender,
  input: LiteralRows,
  guards: readonly string[] = [],
): Promise<number> {
  const { table, target, names } = input
  // Where the client counts rows that are found, an update to the same value counts like an insert: then it is counted by hand.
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

/** What an upsert does to a row that exists, given the expression for the new value of a column. */
export type Assignments = (newValueOf: (name: string) => string) => readonly string[]

/** `keyColumns`: the columns of the key, by their quoted names. */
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
    // The server counts 1 for an insert, and 2, 1 or 0 for an update: what is asked for is one for each row.
    return subset.rows.length
  }
  if (input.table.uniqueIndexCount < 2) return write(input, [])

  const matchesOwnKey = key.map((name) => `${input.target}.${name} = values(${name})`).join(' and ')
  const guard = noopAssignment(`${uint64Max} + ((${matchesOwnKey}) is not true) > 0`, input.target, key[0])
  // A statement that fails has written nothing, so halving finds the row.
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

/** For one row. */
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
