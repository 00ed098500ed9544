/**
 * Evaluates a selection in memory. Every answer may be *uncertain*, which is written as null: only the database knows the
 * value of a column, or only the database can compare it. A column that a row lacks counts as such a value.
 */
import { isDate } from 'node:util/types'
import type { Condition, Operator, OrderColumn, Selection } from '../../databases/selection-contract.ts'
import { compareRanks } from '../../databases/sql/ranks.ts'
import { columnsIn } from '../../databases/sql/selection-clauses.ts'
import { type ColumnSchema, type NonNull, type Predicted, unknown } from '../../databases/table-contract.ts'
import type { BoundTable } from './bound-table.ts'
import { foldedValue, literalOf, type PredictedRow } from './bound-tables.ts'
import { earliestDefaultOf } from './default-time-bounds.ts'

/** A condition, or the selection's `after`. */
export interface Test {
  /** Two tests at the same place of the same shape are equal if their texts are. */
  readonly text: string
  passes(row: PredictedRow): boolean | null
  /** Returns true if every row that passes `other` passes this test. Both have the same place in the same shape. */
  covers(other: Test): boolean
  /** Returns false if the database may refuse the test's values, even if there is no row to compare. */
  isComparable(): boolean
}

export class SelectionFilter {
  readonly table: BoundTable
  readonly kind: 'find' | 'count'
  readonly selection: Selection
  /** One for each condition, and then one for `after`. */
  readonly tests: readonly Test[]
  readonly shape: string
  /** Identifies the selection. */
  readonly text: string

  constructor(table: BoundTable, kind: 'find' | 'count', selection: Selection) {
    const { conditions, order, after, limit } = selection
    const tests: Test[] = conditions.map((condition) => new ConditionTest(table, condition))
    let shape: string = kind
    // SQLite may refuse a date, so a read with a text must not answer it.
    for (const { column, operator, values } of conditions) shape += `\0${column}\0${operator} ${values.some(isDate)}`
    for (const { column, isDescending } of order)
      shape += `\0${column}\0${isDescending} ${after && (after[column] === null || typeof after[column])}`
    if (after !== null) tests.push(new AfterTest(table, order, after))
    this.table = table
    this.kind = kind
    this.selection = selection
    this.tests = tests
    this.shape = shape
    this.text = `${shape} ${limit} ${tests.map(({ text }) => text).join(' ')}`
  }

  /** The columns that decide whether a row matches, and where it is sorted. */
  get columns(): string[] {
    return columnsIn(this.selection)
  }
}

export function passesAll(tests: readonly Test[], row: PredictedRow | null): boolean | null {
  if (row === null) return false
  let result: boolean | null = true
  for (const test of tests) {
    const passes = test.passes(row)
    if (passes === false) return false
    result &&= passes
  }
  return result
}

export function compareRows(table: BoundTable, order: readonly OrderColumn[], a: PredictedRow, b: PredictedRow): number | null {
  for (const { column, isDescending } of order) {
    const difference = compareValues(table, column, a[column], b[column])
    if (difference !== 0) return difference !== null && isDescending ? -difference : difference
  }
  return 0
}

function compareValues({ schema, catalog }: BoundTable, name: string, a: Predicted | undefined, b: Predicted | undefined): number | null {
  if (a === unknown || a === undefined || b === unknown || b === undefined) return null
  if (a === null || b === null) return a === b ? 0 : (a === null) === (catalog.sortsNullsLast === true) ? 1 : -1
  const column = schema.columns.get(name) as ColumnSchema
  const [first, second] = [column.type.rank?.(a) ?? null, column.type.rank?.(b) ?? null]
  if (first !== null && second !== null) return compareRanks(first, second)
  const folded = foldedValue(column, a)
  return folded !== null && folded === foldedValue(column, b) ? 0 : null
}

const isRanked = ({ schema }: BoundTable, column: string, value: NonNull): boolean =>
  (schema.columns.get(column)?.type.rank?.(value) ?? null) !== null

export const isRange = (operator: Operator): boolean => /^[<>]=?$/.test(operator)

class ConditionTest implements Test {
  readonly text: string
  readonly #table: BoundTable
  readonly #condition: Condition
  #folded: ReadonlySet<string | null> | null = null

  constructor(table: BoundTable, condition: Condition) {
    this.#table = table
    this.#condition = condition
    this.text = condition.values.map(literalOf).join()
  }

  passes(row: PredictedRow): boolean | null {
    const { column, operator, values } = this.#condition
    const value = row[column]
    if (value === unknown || value === undefined) return this.#passesIfDefault(row)
    if (operator === 'is null' || value === null) return operator === 'is null' && value === null
    if (operator === 'is not null') return true
    if (operator === '=' || operator === 'in') return this.#isListed(value)
    if (operator === '<>') {
      const isListed = this.#isListed(value)
      return isListed === null ? null : !isListed
    }
    const difference = compareValues(this.#table, column, value, values[0])
    if (difference === null) return null
    return difference === 0 ? operator.endsWith('=') : difference > 0 === operator.startsWith('>')
  }

  covers(other: ConditionTest): boolean {
    const { column, operator, values } = this.#condition
    if (other.text === this.text) return true
    if (operator === '<>' || operator === '=' || operator === 'in')
      return operator !== '<>' && other.#condition.values.every((value) => this.#isListed(value) === true)
    const difference = compareValues(this.#table, column, other.#condition.values[0], values[0])
    return difference !== null && (operator.startsWith('>') ? difference >= 0 : difference <= 0)
  }

  isComparable(): boolean {
    const { column, operator, values } = this.#condition
    return values.every((value) => (isRange(operator) ? isRanked(this.#table, column, value) : this.#isListed(value) === true))
  }

  #isListed(value: NonNull): boolean | null {
    const column = this.#table.schema.columns.get(this.#condition.column)
    this.#folded ??= new Set(this.#condition.values.map((each) => foldedValue(column, each)))
    const folded = foldedValue(column, value)
    if (folded === null) return null
    return this.#folded.has(folded) || (this.#folded.has(null) ? null : false)
  }

  #passesIfDefault(row: PredictedRow): boolean | null {
    const { column, operator, values } = this.#condition
    const earliest = isRange(operator) ? earliestDefaultOf(this.#table, row, column) : undefined
    return (compareValues(this.#table, column, earliest, values[0]) ?? 0) > 0 ? operator.startsWith('>') : null
  }
}

class AfterTest implements Test {
  readonly text: string
  readonly #compare: (row: PredictedRow) => number | null
  readonly #position: PredictedRow
  readonly isComparable: () => boolean

  constructor(table: BoundTable, order: readonly OrderColumn[], position: NonNullable<Selection['after']>) {
    this.#compare = (row) => compareRows(table, order, row, position)
    this.#position = position
    this.isComparable = () => Object.entries(position).every(([column, value]) => value === null || isRanked(table, column, value))
    this.text = order.map(({ column }) => literalOf(position[column])).join()
  }

  passes(row: PredictedRow): boolean | null {
    const difference = this.#compare(row)
    return difference === null ? null : difference > 0
  }

  covers(other: AfterTest): boolean {
    return other.text === this.text || (this.#compare(other.#position) ?? -1) >= 0
  }
}
