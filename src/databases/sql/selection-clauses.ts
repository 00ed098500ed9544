/**
 * Builds the WHERE condition and the ORDER BY clause of a selection. The *cursor* is the row in `after`. A *bound* is a
 * value that rows are sorted against. Unlike a key, a bound must never be rounded to its column's type.
 */
import type { OrderColumn, Selection } from '../selection-contract.ts'
import type { NonNull } from '../table-contract.ts'

/** Reads the same values from any selection of one shape. */
export type ValuesIn = (selection: Selection) => readonly NonNull[]

/** The SQL that differs between engines. The functions for values are called in the order of the text. */
export interface SelectionDialect {
  readonly sortsNullsLast: boolean
  /** True if the planner needs a comparison such as `(a, b) >= (1, 2)` to find a range in an index. */
  readonly comparesRows: boolean
  column(name: string): string
  isNullable(column: string): boolean
  bound(column: string, valuesIn: ValuesIn): string
  /** Returns null if the column cannot contain the key. */
  key(column: string, valuesIn: ValuesIn): string | null
  /** Returns the SQL that follows the column, such as `in (1, 2)`. Returns null if the column can contain none of the keys. */
  oneOf(column: string, valuesIn: ValuesIn): string | null
}

export const columnsIn = ({ conditions, order }: Selection): string[] => [...new Set([...conditions, ...order].map(({ column }) => column))]

export function conditionOf({ conditions, order, after }: Selection, dialect: SelectionDialect): string {
  const parts = conditions.map(({ column, operator }, index) => {
    const name = dialect.column(column)
    const valuesIn: ValuesIn = (selection) => selection.conditions[index]?.values ?? []
    if (operator === 'is null' || operator === 'is not null') return `${name} ${operator}`
    if (operator === 'in') {
      const test = dialect.oneOf(column, valuesIn)
      return test === null ? never : `${name} ${test}`
    }
    const value = operator === '=' || operator === '<>' ? dialect.key(column, valuesIn) : dialect.bound(column, valuesIn)
    return value !== null ? `${name} ${operator} ${value}` : operator === '=' ? never : `${name} is not null`
  })
  if (after !== null && order.length > 0) parts.push(followsCursor(order, (column) => after[column] === null, dialect))
  return parts.join(' and ') || '1 = 1'
}

export const orderClauseOf = ({ order }: Selection, dialect: SelectionDialect): string =>
  order.length === 0
    ? ''
    : ` order by ${order.map(({ column, isDescending }) => dialect.column(column) + (isDescending ? ' desc' : '')).join(', ')}`

/** In SQLite, `false` may name a column. */
const never = '1 = 0'

function followsCursor(order: readonly OrderColumn[], isNullInCursor: (column: string) => boolean, dialect: SelectionDialect): string {
  const bound = (column: string): string => dialect.bound(column, ({ after }) => [after?.[column] as NonNull])
  const endsWithNulls = ({ column, isDescending }: OrderColumn): boolean =>
    dialect.sortsNullsLast !== isDescending && (isNullInCursor(column) || dialect.isNullable(column))

  function follows(index: number): string {
    const current = order[index] as OrderColumn
    const { column, isDescending } = current
    const [name, isNull] = [dialect.column(column), isNullInCursor(column)]
    const cases = isNull ? [] : [`${name} ${isDescending ? '<' : '>'} ${bound(column)}`]
    if (isNull !== endsWithNulls(current)) cases.push(`${name} ${isNull ? 'is not null' : 'is null'}`)
    if (index + 1 < order.length) cases.push(`${name} ${isNull ? 'is null' : `= ${bound(column)}`} and ${follows(index + 1)}`)
    return `(${cases.join(' or ') || never})`
  }

  if (!dialect.comparesRows || order.length === 1) return follows(0)
  // This redundant comparison of the leading columns lets a scan of their index start at the cursor.
  const isDescending = order[0]?.isDescending
  const end = order.findIndex((each) => each.isDescending !== isDescending || isNullInCursor(each.column) || endsWithNulls(each))
  const leading = order.slice(0, end < 0 ? undefined : end).map(({ column }) => column)
  if (leading.length === 0) return follows(0)
  const names = leading.map((column) => dialect.column(column))
  return `(${names.join(', ')}) ${isDescending ? '<=' : '>='} (${leading.map(bound).join(', ')}) and ${follows(0)}`
}
