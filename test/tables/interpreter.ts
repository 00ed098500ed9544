/** Defines the table calls that a command of the differential test consists of, and the handler that executes them. */
import { inspect } from 'node:util'
import type { Row, SqlValue } from '../../src/databases/contract.ts'
import { accept, type Decision, reject, type TableWriter } from '../../src/entries/index.ts'
import { preciseIsoText } from '../../src/std/precise-dates.ts'
import { numberedColumn } from './schemas.ts'

/** A placeholder for a number that is derived from the last row read, so that keys and values depend on earlier reads. */
export const derived = Symbol('derived')

/** A placeholder for the value that the last row read has in the same column. */
export class Seen {
  readonly otherwise: SqlValue

  constructor(otherwise: SqlValue) {
    this.otherwise = otherwise
  }
}

export type Value = SqlValue | typeof derived | Seen
export type Values = Readonly<Record<string, Value>>

export type Operator = 'is' | 'gt' | 'gte' | 'lt' | 'lte' | 'not' | 'in'
export type Order = readonly Readonly<Record<string, 'asc' | 'desc'>>[]

/** The arguments of a `find` or `count`. The operator 'is' stands for a plain value, and only 'in' has a list. */
export interface Selection {
  readonly conditions: readonly (readonly [column: string, operator: Operator, value: Value | readonly Value[]])[]
  readonly orderBy?: Order
  readonly limit?: number
  readonly after?: Values
}

/** 'select' is a `find` with a `Selection`. 'page' reads all pages of such a list, and compares them with the whole list. */
export const readActions = ['get', 'find', 'select', 'page', 'count'] as const
export type Action = (typeof readActions)[number] | 'insert' | 'append' | 'upsert' | 'update' | 'add' | 'delete' | 'reject' | 'throw'

export interface Call {
  readonly action: Action
  readonly table: string
  readonly key: Values
  readonly values?: Values
  readonly options?: { readonly add: string[]; readonly insertOnly: string[] }
  readonly selection?: Selection
  /**
   * If set, the handler uses only these columns of the rows that it reads. A value that Headrace cannot predict in
   * another column then causes no extra query.
   */
  readonly uses?: readonly string[]
  /** If true, the handler makes its next calls before it awaits this read. */
  readonly isAwaitedLater?: boolean
  /** If true, the end of the list counts as the last row read, instead of its first row. */
  readonly takesEnd?: boolean
  /** If true, the handler makes no further calls after an odd count or an empty list. */
  readonly mayStop?: boolean
}

/** Formats a value on one line, in a form that shows the type of each nested value. */
export const textOf = (value: unknown): string => inspect(value, { depth: null, breakLength: Number.POSITIVE_INFINITY, compact: true })

export type Where = Readonly<Record<string, SqlValue | Partial<Record<Operator, SqlValue | readonly SqlValue[]>>>>
export interface FindOptions {
  readonly orderBy?: Order | Order[number]
  readonly limit?: number
  readonly after?: Row | undefined
}
export interface ListReader {
  find(where: Where, options?: FindOptions): Promise<readonly Row[]>
  count(where: Where): Promise<number>
}
export type Handle = Omit<TableWriter<Record<string, unknown>, string, Row>, keyof ListReader> & ListReader
export type Handles = Readonly<Record<string, Handle>>

/** Appears in the result of a command whose pages have skipped, repeated or reordered rows. */
export const wrongPages = 'THE PAGES DIFFER FROM THE WHOLE LIST'
const rowsMax = 200

/** Executes the calls of a generated command. This is the handler of all commands, and its result lists the rows that it has read. */
export async function interpret(calls: readonly Call[], tables: Handles): Promise<Decision> {
  const reads: [Call, Promise<unknown>][] = []
  let last: Row | null = null
  function resolve(column: string, value: Value): SqlValue {
    if (value === derived) return (Math.abs(Number(last?.['n'] ?? 0)) % 3) + 1
    return value instanceof Seen ? (last?.[column] ?? value.otherwise) : value
  }
  const finishReads = () => Promise.all(reads.map(([, read]) => read))
  for (const call of calls) {
    const { action } = call
    const table = tables[call.table] as Handle
    const [keyColumns, values] = [resolved(call.key, resolve), resolved(call.values ?? {}, resolve)]
    const key = Object.keys(keyColumns).length === 1 ? Object.values(keyColumns)[0] : keyColumns
    if (isRead(call)) {
      const read = action === 'get' ? table.get(key) : action === 'find' ? table.find(values) : select(table, call, resolve)
      reads.push([call, read])
      read.catch(() => undefined)
      if (call.isAwaitedLater === true) continue
      const result = await read
      if (typeof result !== 'number') last = ([result].flat().at(call.takesEnd === true ? -1 : 0) as Row | undefined) ?? null
      if (call.mayStop === true && (typeof result === 'number' ? result % 2 === 1 : last === null)) break
    } else if (action === 'reject' || action === 'throw') {
      await finishReads()
      if (action === 'reject' && last === null) return reject('rejected')
      if (action === 'throw' && last?.['n'] !== 0) throw new Error('The handler throws on purpose.')
    } else if (action === 'append') table.insert({ ...values, [numberedColumn]: (await table.nextId()) as number })
    else if (action === 'insert') table.insert({ ...values, ...keyColumns })
    else if (action === 'upsert') table.upsert({ ...values, ...keyColumns }, call.options as never)
    else if (action === 'delete') table.delete(key)
    else table[action as 'update' | 'add'](key, values as never)
  }
  const results = await finishReads()
  return accept(textOf(reads.map(([call], index) => [results[index] ?? []].flat().map((row) => viewOf(row as Row, call)))))
}

export const isRead = ({ action }: Call): boolean => readActions.some((each) => each === action)

type Resolve = (column: string, value: Value) => SqlValue

const resolved = (values: Values, resolve: Resolve): Row =>
  Object.fromEntries(Object.entries(values).map(([column, value]) => [column, resolve(column, value)]))

function select(table: Handle, call: Call, resolve: Resolve): Promise<unknown> {
  const { conditions, orderBy, after, ...rest } = call.selection as Selection
  const where: Record<string, Where[string]> = {}
  for (const [column, operator, given] of conditions) {
    const value = Array.isArray(given) ? given.map((each) => resolve(column, each)) : resolve(column, given as Value)
    where[column] = operator === 'is' ? (value as SqlValue) : { ...(where[column] as object), [operator]: value }
  }
  if (call.action === 'count') return table.count(where)
  // The first direction selects one of the two forms of `orderBy`.
  const order = orderBy && { orderBy: Object.values(orderBy[0] ?? {})[0] === 'asc' ? orderBy : Object.assign({}, ...orderBy) }
  const options = { ...rest, ...order, ...(after && { after: resolved(after, resolve) }) }
  return call.action === 'page' ? readPages(table, where, options, call) : table.find(where, options)
}

async function readPages(table: Handle, where: Where, options: FindOptions, call: Call): Promise<unknown[]> {
  const rows: Row[] = []
  for (let isAtEnd = false; !isAtEnd && rows.length < rowsMax;) {
    const page = await table.find(where, { ...options, after: rows.at(-1) })
    rows.push(...page)
    isAtEnd = page.length !== options.limit
  }
  const whole = await table.find(where, { ...options, limit: rowsMax })
  const [pagedText, wholeText] = [rows, whole].map((list) => textOf(list.map((row) => viewOf(row, call))))
  return pagedText === wholeText ? rows : [...rows, wrongPages, ...whole]
}

function viewOf(row: Row | number | string, { uses }: Call): unknown {
  if (typeof row !== 'object') return row
  const shown = (column: string): unknown => {
    const value = row[column]
    return column === numberedColumn ? typeof value : value instanceof Date ? preciseIsoText(value) : value
  }
  return Object.fromEntries((uses ?? Object.keys(row)).map((column) => [column, shown(column)]))
}
