/**
 * Applies a changeset to the tables of a file.
 *
 * A changeset has the final state of each changed row, in no particular order.
 * SQLite's own `applyChangeset` changes one row after the other, and so fails when
 * two rows have swapped a unique value. Here all old rows of a table go first, and
 * then all new rows come, so that no constraint sees a state in between.
 *
 * The caller has turned off triggers, foreign keys and checks.
 */
import { isUtf8 } from 'node:buffer'
import { fieldOf } from '../../../std/errors/thrown.ts'
import type { TableChanges, Value, Values } from './changeset.ts'
import { type Prepare, RowStash, storedTable } from './stored-table.ts'

type Parameter = null | string | number | bigint | Uint8Array

/** Returns false, and changes nothing, if the file does not have the rows that the changes were made to. */
export function replay(prepare: Prepare, tables: readonly TableChanges[]): boolean {
  prepare('savepoint headrace_replay').run()
  const fits = unlessViolated(() => tables.every((changes) => replayTable(prepare, changes)))
  if (!fits) prepare('rollback to headrace_replay').run()
  prepare('release headrace_replay').run()
  return fits
}

/** The statements depend only on the table. The driver frees none before the event loop turns, so their number must be small. */
function replayTable(prepare: Prepare, { table: name, isKey, changes }: TableChanges): boolean {
  const table = storedTable(prepare, name)
  if (table.columns.length < isKey.length) return false
  const columns = table.columns.slice(0, isKey.length)
  // A key is always given. Its expression must not mention the row, or SQLite could not use the index.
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
    // A session tells keys apart by their bytes, but reads the final rows by comparing keys as the
    // table does. So it reports one row twice if a batch has used both 'ann' and 'Ann', or 1 and 1.0.
    if (prepare(`select 1 from ${row}`).get(...values) === undefined) return false
  }
  return true
}

/**
 * A session sees the key 1.0 as an integer when the row is inserted, and as a real when the row is
 * changed. It then reports an old row that never was in the file, next to the insert of the final row.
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
 * The driver cuts a string at a zero character, and binds some reals as integers. So each value
 * is bound as two parameters: its content, and its form. The form of a real is its exponent.
 */
const form = { plain: 2_001, missing: 2_002, json: 2_003, bytes: 2_004 }

function valueSql(index: number, ifMissing: string): string {
  const [content, formOf] = [`?${2 * index + 1}`, `?${2 * index + 2}`]
  return `case ${formOf} when ${form.plain} then ${content} when ${form.missing} then ${ifMissing} when ${form.json} then ${content} ->> '$'
    when ${form.bytes} then cast(${content} as text) else ${content} * pow(2.0, ${formOf}) end`
}

function parametersOf(row: Values): Parameter[] {
  const parameters: Parameter[] = []
  for (const value of row) parameters.push(...contentAndForm(value))
  return parameters
}

function contentAndForm(value: Value | undefined): [Parameter, number] {
  if (value === undefined) return [null, form.missing]
  if (typeof value === 'number') return mantissaAndExponent(value)
  if (value === null || typeof value === 'bigint' || !('text' in value)) return [value, form.plain]
  const { text } = value
  if (!isUtf8(text)) return [text, form.bytes]
  return text.includes(0) ? [JSON.stringify(text.toString()), form.json] : [text.toString(), form.plain]
}

function mantissaAndExponent(real: number): [bigint, number] {
  const [bits = 0n] = new BigUint64Array(Float64Array.of(real).buffer)
  const exponent = Number((bits >> 52n) & 0x7ffn)
  const mantissa = BigInt.asUintN(52, bits) + (exponent === 0 ? 0n : 2n ** 52n)
  return [real < 0 ? -mantissa : mantissa, Math.max(exponent, 1) - 1_075]
}
