/** Checks the arguments of `find` and `count`, and turns them into a selection (`databases/selection-contract.ts`). */
import { isDate } from 'node:util/types'
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { Condition, Operator, OrderColumn, Selection } from '../../databases/selection-contract.ts'
import type { NonNull } from '../../databases/table-contract.ts'
import { describeType, typeTagOf } from '../../std/options/arguments.ts'

export const findRowsMax = 10_000
const listValuesMax = 1_000

const operators: Readonly<Record<string, Operator>> = { gt: '>', gte: '>=', lt: '<', lte: '<=', not: '<>', in: 'in' }

/** Translates the names and values of one call. Each function throws for an invalid argument. */
export interface CallContext {
  readonly key: readonly string[]
  columnOf(name: string): string
  /** The inverse of `columnOf`. */
  nameOf(column: string): string
  valueOf(name: string, value: unknown): SqlValue
  misuse(problem: string): Error
}

type Fields = Readonly<Record<string, unknown>>

/** Returns true for an object that has fields, unlike a date, bytes, a list or a promise. */
const hasFields = (value: unknown): value is Fields => typeTagOf(value) === 'Object' && !isDate(value)

export const countSelection = (context: CallContext, where: unknown = {}): Selection => ({
  conditions: conditionsOf(context, where),
  order: [],
  after: null,
  limit: Number.POSITIVE_INFINITY,
})

/** Without a limit, the selection has room for one row too many. Without any option, it has no order. */
export function findSelection(context: CallContext, where: unknown, options: unknown = {}): Selection {
  const conditions = conditionsOf(context, where)
  if (!hasFields(options)) throw context.misuse(`needs its options as an object such as { limit: 10 }, not ${describeType(options)}.`)
  const { orderBy, limit, after, ...others } = options
  const [other] = Object.keys(others)
  if (other !== undefined) throw context.misuse(`has no option '${other}'. It takes orderBy, limit and after.`)
  if (limit !== undefined && !(Number.isInteger(limit) && Number(limit) >= 0 && Number(limit) <= findRowsMax))
    throw context.misuse(`needs a limit from 0 to ${findRowsMax}, not ${typeof limit === 'number' ? limit : describeType(limit)}.`)
  if (conditions.length === 0 && limit === undefined) throw context.misuse('needs at least one column, or a limit.')
  const order = orderBy === undefined && limit === undefined && after === undefined ? [] : orderOf(context, orderBy ?? [])
  return {
    conditions,
    order,
    after: after === undefined ? null : positionOf(context, order, after),
    limit: Number(limit ?? findRowsMax + 1),
  }
}

function conditionsOf(context: CallContext, where: unknown): Condition[] {
  if (!hasFields(where)) throw context.misuse(`needs a plain object with a value for each column, not ${describeType(where)}.`)
  const conditions: Condition[] = []
  for (const [name, wanted] of Object.entries(where)) {
    const column = context.columnOf(name)
    if (Array.isArray(wanted)) throw context.misuse(`got a list for '${name}'. Write { in: […] }.`)
    if (!hasFields(wanted)) {
      conditions.push(conditionOf(context, name, column, '=', wanted))
      continue
    }
    const words = Object.keys(wanted)
    const other = words.length === 0 ? '{}' : words.find((word) => !Object.hasOwn(operators, word))
    if (other !== undefined)
      throw context.misuse(`cannot compare '${name}' with ${other}. Pass a value, null, or an object with gt, gte, lt, lte, not or in.`)
    for (const word of words) conditions.push(conditionOf(context, name, column, operators[word] as Operator, wanted[word]))
  }
  return conditions
}

function conditionOf(context: CallContext, name: string, column: string, operator: Operator, given: unknown): Condition {
  if (given === null && (operator === '=' || operator === '<>'))
    return { column, operator: operator === '=' ? 'is null' : 'is not null', values: [] }
  if (operator === 'in' && !(Array.isArray(given) && given.length <= listValuesMax))
    throw context.misuse(`needs a list of at most ${listValuesMax} values for 'in' of '${name}'.`)
  const values = Array.from(operator === 'in' ? (given as unknown[]) : [given], (value) => context.valueOf(name, value))
  if (values.includes(null)) throw context.misuse(`compares '${name}' with null, which matches no row. Write null or { not: null }.`)
  return { column, operator, values: values as NonNull[] }
}

function orderOf(context: CallContext, orderBy: unknown): OrderColumn[] {
  const invalid = (): Error => context.misuse("needs orderBy as an object such as { amount: 'desc', id: 'asc' }.")
  const directions = new Map<string, boolean>()
  for (const part of Array.isArray(orderBy) ? orderBy : [orderBy]) {
    if (!hasFields(part)) throw invalid()
    for (const [name, direction] of Object.entries(part)) {
      if (direction !== 'asc' && direction !== 'desc') throw invalid()
      const column = context.columnOf(name)
      if (!directions.has(column)) directions.set(column, direction === 'desc')
    }
  }
  for (const column of context.key) if (!directions.has(column)) directions.set(column, false)
  return Array.from(directions, ([column, isDescending]) => ({ column, isDescending }))
}

function positionOf(context: CallContext, order: readonly OrderColumn[], after: unknown): Row {
  // Null usually comes from `get`, for a row that was deleted. Starting again would repeat the first page.
  if (after === null) throw context.misuse('got null as after. Pass the last row of the previous page, or undefined for the first page.')
  const names = order.map(({ column }) => context.nameOf(column))
  if (!hasFields(after) || names.some((name) => after[name] === undefined))
    throw context.misuse(`needs the last row of the previous page as after, with ${names.join(' and ')}.`)
  return Object.fromEntries(names.map((name) => [context.columnOf(name), context.valueOf(name, after[name])]))
}
