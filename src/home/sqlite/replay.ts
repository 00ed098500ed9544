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
import { fieldOf } from '../../std/thrown.ts'
import type { TableChanges, Value, Values } from './changeset.ts'
import { type Prepare, RowsAside, type StoredTable, storedTable } from './stored-table.ts'

/** A piece of SQL with the parameters of its placeholders. */
interface Sql {
  readonly text: string
  readonly parameters: readonly (string | number | bigint | Uint8Array)[]
}

/** Returns false, and changes nothing, if the file does not have the rows that the changes were made to. */
export function replay(prepare: Prepare, tables: readonly TableChanges[]): boolean {
  prepare('savepoint headrace_replay').run()
  const fits = unlessViolated(() => tables.every((changes) => new TableReplay(prepare, changes).apply()))
  if (!fits) prepare('rollback to headrace_replay').run()
  prepare('release headrace_replay').run()
  return fits
}

class TableReplay {
  readonly #prepare: Prepare
  readonly #changes: TableChanges
  readonly #table: StoredTable

  constructor(prepare: Prepare, changes: TableChanges) {
    this.#prepare = prepare
    this.#changes = changes
    this.#table = storedTable(prepare, changes.table)
  }

  apply(): boolean {
    const { changes, isKey } = this.#changes
    if (this.#table.columns.length < isKey.length) return false
    const updated = new RowsAside(this.#prepare, this.#table, 'replay')
    if (!changes.every(({ before, after }) => before === null || this.#remove(before, after, updated))) return false
    updated.putBack('abort')
    return changes.every(({ before, after }) => before !== null || after === null || this.#insert(after))
  }

  /** Deletes an old row. If the row was updated, its new state is set aside first. */
  #remove(before: Values, after: Values | null, updated: RowsAside): boolean {
    const row = this.#rowWith(before)
    if (after !== null) {
      const values = this.#table.columns.map((column, index) => sqlOf(after[index]) ?? { text: `t.${column}`, parameters: [] })
      updated.copy(row.text, { values: values.map(({ text }) => text) }).run(...listOf(values).parameters, ...row.parameters)
    }
    return Number(this.#prepare(`delete from ${row.text}`).run(...row.parameters).changes) === 1 || this.#hasWholeRealKey(before)
  }

  /**
   * A session sees the key 1.0 as an integer when the row is inserted, and as a real when the row is
   * changed. It then reports an old row that never was in the file, next to the insert of the final row.
   */
  #hasWholeRealKey(row: Values): boolean {
    return row.some((value, index) => this.#changes.isKey[index] && Number.isInteger(value))
  }

  /**
   * A session tells keys apart by their bytes, but reads the final rows by comparing keys as the
   * table does. So it reports one row twice if a batch has used both 'ann' and 'Ann', or 1 and 1.0.
   */
  #insert(after: Values): boolean {
    const { columns, values } = this.#given(after)
    const insert = this.#prepare(`insert or abort into ${this.#table.target} (${columns}) values (${values.text})`)
    if (unlessViolated(() => Number(insert.run(...values.parameters).changes) === 1)) return true
    const row = this.#rowWith(after)
    return this.#prepare(`select 1 from ${row.text}`).get(...row.parameters) !== undefined
  }

  /** What follows `from` in a statement that finds the row with these values. */
  #rowWith(row: Values): Sql {
    const { columns, values } = this.#given(row)
    return { text: `${this.#table.target} as t where (${columns}) is (${values.text})`, parameters: values.parameters }
  }

  #given(row: Values): { readonly columns: readonly string[]; readonly values: Sql } {
    return {
      columns: this.#table.columns.filter((_, index) => row[index] !== undefined),
      values: listOf(row.flatMap((value) => sqlOf(value) ?? [])),
    }
  }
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

function listOf(items: readonly Sql[]): Sql {
  return { text: items.map(({ text }) => text).join(), parameters: items.flatMap(({ parameters }) => parameters) }
}

/** An expression for exactly this value. The driver cuts a string at a zero character, and binds some reals as integers. */
function sqlOf(value: Value | undefined): Sql | undefined {
  if (value === undefined) return undefined
  if (value === null) return { text: 'null', parameters: [] }
  if (typeof value === 'number') return { text: '? * pow(2.0, ?)', parameters: mantissaAndExponent(value) }
  if (typeof value === 'bigint' || !('text' in value)) return { text: '?', parameters: [value] }
  const { text } = value
  return isUtf8(text) && !text.includes(0) ? { text: '?', parameters: [text.toString()] } : { text: '+cast(? as text)', parameters: [text] }
}

function mantissaAndExponent(real: number): [bigint, number] {
  const [bits = 0n] = new BigUint64Array(Float64Array.of(real).buffer)
  const exponent = Number((bits >> 52n) & 0x7ffn)
  const mantissa = BigInt.asUintN(52, bits) + (exponent === 0 ? 0n : 2n ** 52n)
  return [real < 0 ? -mantissa : mantissa, Math.max(exponent, 1) - 1_075]
}
