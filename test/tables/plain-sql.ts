/** The oracle for `find` and `count`: one statement with literal values, as a programmer would write it by hand. */
import type { ReadDatabase, Row, SqlValue } from '../../src/databases/contract.ts'
import { runQuery } from '../../src/databases/sql/table-schema.ts'
import { preciseIsoText } from '../../src/std/precise-dates.ts'
import type { Engine } from '../support/tables.ts'
import type { FindOptions, ListReader, Where } from './interpreter.ts'
import { byEngine, type Declaration } from './schemas.ts'

const signs: Readonly<Record<string, string>> = { is: '=', not: '<>', gt: '>', gte: '>=', lt: '<', lte: '<=' }

const withoutMicroseconds = (value: SqlValue | readonly SqlValue[]): SqlValue | readonly SqlValue[] =>
  Array.isArray(value) ? (value.map(withoutMicroseconds) as SqlValue[]) : value instanceof Date ? new Date(value.getTime()) : value

export function plainSqlReader(
  engine: Engine,
  database: ReadDatabase,
  table: string,
  { key, amounts = {}, coarse = [] }: Declaration,
): ListReader {
  const of = byEngine(engine)

  function literal(column: string, value: SqlValue): string {
    if (value instanceof Date) {
      const text = preciseIsoText(value)
      return `'${of(value.toISOString(), text, text.replace('T', ' ').replace('Z', ''))}'`
    }
    if (value instanceof Uint8Array) return `${of("x'", "'\\x", "x'")}${Buffer.from(value).toString('hex')}'`
    return typeof value === 'string' && !(column in amounts) ? `'${value}'` : String(value)
  }

  function comparison(column: string, operator: string, value: SqlValue | readonly SqlValue[]): string {
    if (value === null) return `${column} is ${operator === 'not' ? 'not ' : ''}null`
    if (!Array.isArray(value)) return `${column} ${signs[operator]} ${literal(column, value as SqlValue)}`
    return `(${['1 = 0', ...value.map((each) => comparison(column, 'is', each))].join(' or ')})`
  }

  const conditionsOf = (where: Where): string[] =>
    Object.entries(where).flatMap(([column, value]) =>
      Object.entries(value?.constructor === Object ? value : { is: value }).map(([operator, operand]) =>
        comparison(column, operator, coarse.includes(column) && !/^[gl]t/.test(operator) ? withoutMicroseconds(operand) : operand),
      ),
    )

  /** The condition for the rows that are sorted after `row`. */
  function follows([first, ...rest]: readonly (readonly [string, string])[], row: Row): string {
    if (first === undefined) return '1 = 0'
    const [column, direction] = first
    const value = row[column] as SqlValue
    const hasNullsLast = (direction === 'asc') === (engine === 'postgres')
    const tie = `${comparison(column, 'is', value)} and ${follows(rest, row)}`
    if (value === null) return hasNullsLast ? `(${tie})` : `(${column} is not null or ${tie})`
    return `(${comparison(column, direction === 'asc' ? 'gt' : 'lt', value)} or ${hasNullsLast ? `${column} is null or ` : ''}${tie})`
  }

  const from = (conditions: readonly string[]): string => `from ${table} where ${['1 = 1', ...conditions].join(' and ')}`
  const byKey = (a: Row, b: Row): number => {
    const column = key.find((each) => a[each] !== b[each]) as string
    return (a[column] as string) < (b[column] as string) ? -1 : 1
  }

  return {
    async count(where) {
      const [row] = await runQuery(database, `select count(*) as n ${from(conditionsOf(where))}`)
      return Number(row?.['n'])
    },
    async find(where, options: FindOptions = {}) {
      const conditions = conditionsOf(where)
      if (Object.keys(options).length === 0) return (await runQuery(database, `select * ${from(conditions)}`)).toSorted(byKey)
      const { orderBy = [], limit = 10_000, after } = options
      const order = [...[orderBy].flat().flatMap((each) => Object.entries(each)), ...key.map((column) => [column, 'asc'] as const)]
      if (after) conditions.push(follows(order, after))
      return runQuery(database, `select * ${from(conditions)} order by ${order.map((each) => each.join(' '))} limit ${limit}`)
    },
  }
}
