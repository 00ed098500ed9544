/**
 * Applies a changeset to the tables of a SQLite file.
 *
 * A changeset has the final state of each changed row, in no particular order. SQLite's own `applyChangeset` changes
 * one row at a time, so it fails if two rows have swapped a unique value. This code first deletes all old rows of a
 * table and then inserts all new rows, so no constraint sees an intermediate state.
 *
 * The caller must have disabled triggers, foreign keys and check constraints.
 */
import { isUtf8 } from 'node:buffer'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import type { TableChanges, Value, Values } from './changeset.ts'
import { type Prepare, RowStash, storedTable } from './replay-table-metadata.ts'

type Parameter = null | string | number | bigint | Uint8Array

/** Returns false, and changes nothing, if the file does not contain the rows that the changes were originally made to. */
export function replay(prepare: Prepare, tables: readonly TableChanges[]): boolean {
  prepare('savepoint headrace_replay').run()
  const fits = unlessViolated(() => tables.every((changes) => replayTable(prepare, changes)))
  if (!fits) prepare('rollback to headrace_replay').run()
  prepare('release headrace_replay').run()
  return fits
}

/** The SQL must depend only on the table, because `prepare` caches every statement. */
function replayTable(prepare: Prepare, { table: name, isKey, changes }: TableChanges): boolean {
  const table = storedTable(prepare, name)
  if (table.columns.length < isKey.length) return false
  const columns = table.columns.slice(0, isKey.length)
  // If a changeset omits a column's old value, use the value in the stored row instead. Key columns need no such default, because
  // a changeset always includes them. Their SQL expressions must not refer to the stored row, or SQLite could not use the index
  // to find that row.
  const oldValues = columns.map((column, index) => valueSql(index, isKey[index] ? 'null' : `t.${column}`))
  const row = `${table.target} as t where (${columns}) is (${oldValues})`
  const next = table.columns.map((column, index) =>
    index < columns.length ? valueSql(columns.length + index, `t.${column}`) : `t.${column}`,
  )
  const updated = new RowStash(prepare, table, 'replay')
  const stashRow = updated.copy(row, { values: next })
  const remove = prepare(`delete from ${row}`)
  const insert = prepare(`insert or abort into ${table.target} (${columns}) values (${columns.map((_, index) => valueSql(index, 'null'))})`)

  for (const { before, after } of changes) {
    if (before === null) continue
    const old = parametersOf(before)
    if (after !== null) stashRow.run(...old, ...parametersOf(after))
    if (Number(remove.run(...old).changes) !== 1 && !hasWholeRealKey(before, isKey)) return false
  }
  updated.restore('abort')
  for (const { before, after } of changes) {
    if (before !== null || after === null) continue
    const values = parametersOf(after)
    if (unlessViolated(() => Number(insert.run(...values).changes) === 1)) continue
    // Accept a duplicate insert of an identical row. A SQLite session distinguishes keys by their bytes, but reads the final rows
    // with the table's key comparison. So it reports one row twice if a batch has used both 'ann' and 'Ann', or both 1 and 1.0.
    if (prepare(`select 1 from ${row}`).get(...values) === undefined) return false
  }
  return true
}

/**
 * Returns true if a key column holds a REAL with a whole value, such as 1.0. A SQLite session sees such a key as an
 * integer when the row is inserted, and as a REAL when the row is updated. Its changeset then contains the insert of
 * the final row, and also an old row that never existed in the file.
 */
function hasWholeRealKey(row: Values, isKey: readonly boolean[]): boolean {
  return row.some((value, index) => isKey[index] && Number.isInteger(value))
}

const constraintFailed = 19

function unlessViolated(action: () => boolean): boolean {
  try {
    return action()
  } catch (error) {
    if ((Number(fieldOf(error, 'errcode')) & 0xff) === constraintFailed) return false
    throw error
  }
}

/**
 * A value may be missing, and text that is not valid UTF-8 cannot be bound as a string. So each value is bound as two
 * parameters: its content, and a "form" that says how to decode the content.
 */
const form = { plain: 2_001, missing: 2_002, bytes: 2_003 }

function valueSql(index: number, ifMissing: string): string {
  const [content, formOf] = [`?${2 * index + 1}`, `?${2 * index + 2}`]
  return `case ${formOf} when ${form.plain} then ${content} when ${form.missing} then ${ifMissing}
    when ${form.bytes} then cast(${content} as text) end`
}

function parametersOf(row: Values): Parameter[] {
  const parameters: Parameter[] = []
  for (const value of row) parameters.push(...contentAndForm(value))
  return parameters
}

function contentAndForm(value: Value | undefined): [Parameter, number] {
  if (value === undefined) return [null, form.missing]
  if (value === null || typeof value !== 'object' || !('text' in value)) return [value, form.plain]
  const { text } = value
  return isUtf8(text) ? [text.toString(), form.plain] : [text, form.bytes]
}
