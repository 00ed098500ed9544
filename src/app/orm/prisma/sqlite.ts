/** Converts values and errors between Prisma and SQLite, with the same results as Prisma's own adapters for SQLite. */
import { isDate } from 'node:util/types'
import type { ArgType, ColumnType, MappedError } from '@prisma/driver-adapter-utils'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import { querySqlite } from '../sqlite-driver.ts'
import { columnTypes, type Dialect, decodeArgument, nameIn } from './dialect.ts'

const declaredTypes: readonly (readonly [RegExp, ColumnType])[] = [
  [/^((tiny|small|medium)?int|integer|int2|serial)$/i, columnTypes.Int32],
  [/^(bigint|int8|unsigned big int)$/i, columnTypes.Int64],
  [/^(text|clob|n?(var)?char)$|character$/i, columnTypes.Text],
  [/^(datetime|timestamp)$/i, columnTypes.DateTime],
  [/^(real|numeric|double( precision)?)$/i, columnTypes.Double],
  [/^float$/i, columnTypes.Float],
  [/^decimal$/i, columnTypes.Numeric],
  [/^boolean$/i, columnTypes.Boolean],
  [/^jsonb$/i, columnTypes.Json],
  [/^blob$/i, columnTypes.Bytes],
  [/^date$/i, columnTypes.Date],
  [/^time$/i, columnTypes.Time],
]

/** Returns the type of a column that has no declared type that Prisma knows, such as an expression. */
function typeOfValues(rows: readonly (readonly unknown[])[], column: number): ColumnType {
  const values = rows.map((row) => row[column]).filter((value) => value !== null)
  if (values.length === 0) return columnTypes.Int32
  if (values.every((value) => typeof value === 'bigint')) return columnTypes.Int64
  if (typeof values[0] === 'string') return columnTypes.Text
  return typeof values[0] === 'object' ? columnTypes.Bytes : columnTypes.UnknownNumber
}

function resultValue(value: unknown, type: ColumnType | undefined): unknown {
  if (typeof value !== 'number' && typeof value !== 'bigint') return value
  if (type === columnTypes.DateTime) return new Date(Number(value)).toISOString()
  return typeof value === 'bigint' && !Number.isSafeInteger(Number(value)) ? String(value) : Number(value)
}

export function sqliteDialect({ timestampFormat = 'iso8601' }: { readonly timestampFormat?: string | undefined }): Dialect {
  if (timestampFormat !== 'iso8601' && timestampFormat !== 'unixepoch-ms')
    throw new HeadraceError('option-invalid', "The option 'timestampFormat' of prismaFor must be 'iso8601' or 'unixepoch-ms'.")
  const argument = (encoded: unknown, type: ArgType | undefined): unknown => {
    const value = decodeArgument(encoded, type)
    if (isDate(value)) return timestampFormat === 'iso8601' ? `${value.toISOString().slice(0, -1)}+00:00` : value.getTime()
    const isNumberAsText = typeof value === 'string' && ['int', 'float', 'decimal'].includes(type?.scalarType ?? '')
    return isNumberAsText || typeof value === 'boolean' ? Number(value) : value
  }
  return {
    connectionInfo: { supportsRelationJoins: false },
    async run(session, { sql, args, argTypes }) {
      const values = args.map((value, index) => argument(value, argTypes[index]))
      const { columns, rows, changes } = await querySqlite(session, sql, values, { readBigInts: true })
      const types = columns.map(
        ({ type }, index) => declaredTypes.find(([name]) => name.test(type ?? ''))?.[1] ?? typeOfValues(rows, index),
      )
      return {
        columnNames: columns.map(({ name }) => name),
        columnTypes: types,
        rows: rows.map((row) => row.map((value, index) => resultValue(value, types[index]))),
        count: changes + rows.length,
      }
    },
    describe: (error) => ({ originalCode: String(fieldOf(error, 'code')), originalMessage: error.message, ...kindOf(error) }),
  }
}

function kindOf(error: Error): MappedError {
  const { message } = error
  const [, constraint, names = ''] = /^(UNIQUE|NOT NULL|FOREIGN KEY) constraint failed(?:: (.*))?/.exec(message) ?? []
  const fields = names.split(', ').map((name) => name.slice(name.lastIndexOf('.') + 1))
  if (constraint === 'UNIQUE') return { kind: 'UniqueConstraintViolation', constraint: { fields }, table: nameIn(names, /^([^,]*)\./) }
  if (constraint === 'NOT NULL') return { kind: 'NullConstraintViolation', constraint: { fields } }
  if (constraint === 'FOREIGN KEY') return { kind: 'ForeignKeyConstraintViolation', constraint: { foreignKey: {} } }
  const table = nameIn(message, /^no such table: (.*)/)
  if (table !== '') return { kind: 'TableDoesNotExist', table }
  const column = nameIn(message, /(?:^no such column:|has no column named) (.*)/)
  if (column !== '') return { kind: 'ColumnNotFound', column }
  return { kind: 'sqlite', extendedCode: Number(fieldOf(error, 'errcode') ?? 1), message }
}
