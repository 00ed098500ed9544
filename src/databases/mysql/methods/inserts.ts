/**
 * The statements of `insertMany` and `upsertMany`.
 *
 * ON DUPLICATE KEY UPDATE takes whichever unique key a row meets. So where a table has
 * several, an upsert makes its statement fail for a row that is met by another key
 * than its own. That row then updates the row of its own key. If there is none it is
 * inserted alone, and the server names the key.
 */
import { errnoOf } from '../../../connections/mysql/errors.ts'
import { changedBy, matchedBy, type Result, rowsOf } from '../../../connections/mysql/results.ts'
import { errorMessage } from '../../../std/errors/thrown.ts'
import type { Table } from '../catalog/table-metadata.ts'
import type { Literals } from './updates.ts'
import { asStored, type Column, constant } from './columns.ts'

/** Rows for a table, as literals. */
export interface Shaped {
  readonly table: Table
  /** The name of the table, quoted. */
  readonly target: string
  /** The names of the columns of the rows, quoted. */
  readonly names: readonly string[]
  readonly rows: readonly Literals[]
}

/** The connection of one call of a verb. */
export interface Sender {
  /** Whether the client counts the rows that an update finds, and not those that it changes. */
  readonly foundRows: boolean
  /** A result for each statement; in one round trip where the pool allows it. */
  send(table: Table, texts: readonly string[], shape: string): Promise<Result[]>
  /** Each fits into one statement. */
  chunks(rows: readonly Literals[]): Literals[][]
}

/** No expression can signal an error, but one more than this is out of range in every SQL mode, and the message quotes it. */
const largest = '18446744073709551615'
const outOfRange = 1690

export const insertHead = ({ target, names }: Shaped): string => `insert into ${target} (${names.join(', ')}) values`
export const valuesOf = (rows: readonly Literals[]): string => rows.map((row) => `(${row.join(', ')})`).join(', ')

/** An assignment that changes nothing, and evaluates `expression` for each row that is met. */
export const evaluating = (expression: string, target: string, name: string | undefined): string =>
  `${name} = if(${expression}, ${target}.${name}, ${target}.${name})`

/** `updates`: the assignments for a row that exists; without any it is an error. */
export async function insert(sender: Sender, shaped: Shaped, updates: readonly string[] = []): Promise<number> {
  const head = insertHead(shaped)
  const tail = updates.length === 0 ? '' : ` on duplicate key update ${updates.join(', ')}`
  let changed = 0
  for (const chunk of sender.chunks(shaped.rows))
    changed += changedBy((await sender.send(shaped.table, [`${head} ${valuesOf(chunk)}${tail}`], head))[0])
  return changed
}

/** Leaves rows whose key is there as they are; any other error is one. `guards`: assignments that change nothing. */
export async function insertNew(sender: Sender, shaped: Shaped, guards: readonly string[] = []): Promise<number> {
  const { table, target, names } = shaped
  // Where the client counts rows that are found, an update to the same value counts like an insert: then it is counted by hand.
  if (!sender.foundRows) return insert(sender, shaped, [...guards, `${names[0]} = ${target}.${names[0]}`])
  const head = insertHead(shaped)
  const updates = [...guards, evaluating('(@headrace_kept := @headrace_kept + 1) > 0', target, names[0])]
  const chunks = sender.chunks(shaped.rows)
  let results: Result[] = []
  for (const [at, chunk] of chunks.entries()) {
    const texts = [`${head} ${valuesOf(chunk)} on duplicate key update ${updates.join(', ')}`]
    if (at === 0) texts.unshift('set @headrace_kept = 0')
    if (at === chunks.length - 1) texts.push('select @headrace_kept as kept')
    results = await sender.send(table, texts, head)
  }
  return shaped.rows.length - Number(rowsOf(results.at(-1))[0]?.['kept'] ?? 0)
}

/** What an upsert does to a row that exists, given the expression for the new value of a column. */
export type Assignments = (given: (name: string) => string) => readonly string[]

/** `by`: the columns of the key, by their quoted names. */
export async function upsert(sender: Sender, shaped: Shaped, by: ReadonlyMap<string, Column>, assignments: Assignments): Promise<number> {
  const key = [...by.keys()]
  const changes = assignments((name) => `values(${name})`)
  const write = async (some: Shaped, guards: readonly string[]): Promise<number> => {
    if (changes.length === 0) return insertNew(sender, some, guards)
    await insert(sender, some, [...guards, ...changes])
    // The server counts 1 for an insert, and 2, 1 or 0 for an update: what is asked for is one for each row.
    return some.rows.length
  }
  if (shaped.table.uniqueIndexes < 2) return write(shaped, [])

  const isOwn = key.map((name) => `${shaped.target}.${name} = values(${name})`).join(' and ')
  const guard = evaluating(`${largest} + ((${isOwn}) is not true) > 0`, shaped.target, key[0])
  // A statement that fails has written nothing, so halving finds the row.
  const guarded = async (rows: readonly Literals[]): Promise<number> => {
    try {
      return await write({ ...shaped, rows }, [guard])
    } catch (error) {
      if (errnoOf(error) !== outOfRange || !errorMessage(error).includes(`${largest} + `)) throw error
      if (rows.length === 1) return updateOrInsert(sender, { ...shaped, rows }, by, assignments)
      const half = Math.ceil(rows.length / 2)
      return (await guarded(rows.slice(0, half))) + (await guarded(rows.slice(half)))
    }
  }
  let count = 0
  for (const chunk of sender.chunks(shaped.rows)) count += await guarded(chunk)
  return count
}

/** For one row. */
async function updateOrInsert(sender: Sender, shaped: Shaped, by: ReadonlyMap<string, Column>, assignments: Assignments): Promise<number> {
  const { table, target, names, rows } = shaped
  const given = (name: string): string => rows[0]?.[names.indexOf(name)] ?? 'null'
  const changes = assignments(given)
  const set = changes.length === 0 ? `${names[0]} = ${names[0]}` : changes.join(', ')
  const where = [...by].map(([name, column]) => `${name} = ${constant(column, asStored(column, given(name)))}`).join(' and ')
  const [updated] = await sender.send(table, [`update ${target} set ${set} where ${where}`], `update ${target}`)
  if (matchedBy(updated) === 0) return insert(sender, shaped)
  return changes.length === 0 ? 0 : 1
}
