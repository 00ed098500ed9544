/** Converts values and errors between Prisma and PostgreSQL, with the same results as `@prisma/adapter-pg`. */
import type { ColumnType, MappedError } from '@prisma/driver-adapter-utils'
import { type PostgresTypes, queryPostgres } from '../postgres-driver.ts'
import { columnTypes, type Dialect, nameIn, serverArgument } from './dialect.ts'

type Parse = (text: string) => unknown

/** Prisma reads the time that the server shows as a time in UTC, whatever its offset. It writes times in the same way. */
const withoutOffset = (text: string): string => text.replace(/[+-]\d\d(:\d\d)?$/, '')
const timestamp: Parse = (text) => `${withoutOffset(text).replace(' ', 'T')}+00:00`

/** Prisma's type, the parser of a value, and the ids of the matching PostgreSQL types, each with the id of its array type. */
const builtInTypes = [
  ['Int32', Number, { 21: 1005, 23: 1007 }],
  ['Int64', String, { 20: 1016, 26: 1028 }],
  ['Float', Number, { 700: 1021 }],
  ['Double', Number, { 701: 1022 }],
  ['Numeric', String, { 1700: 1231 }],
  ['Numeric', (text) => text.replace(/[^\d.-]/g, ''), { 790: 791 }],
  ['Boolean', (text) => text === 't', { 16: 1000 }],
  ['Text', String, { 18: 1002, 19: 1003, 25: 1009, 142: 143, 650: 651, 869: 1041, 1042: 1014, 1043: 1015, 1560: 1561, 1562: 1563 }],
  ['Date', String, { 1082: 1182 }],
  ['Time', withoutOffset, { 1083: 1183, 1266: 1270 }],
  ['DateTime', timestamp, { 1114: 1115, 1184: 1185 }],
  ['Json', String, { 114: 199, 3802: 3807 }],
  ['Uuid', String, { 2950: 2951 }],
] as const satisfies readonly (readonly [string, Parse, Record<number, number>])[]

const typesById = new Map<number, { readonly type: ColumnType; readonly parse?: Parse; readonly isArray?: boolean }>([
  [17, { type: columnTypes.Bytes }],
  [1001, { type: columnTypes.BytesArray }],
])
for (const [name, parse, ids] of builtInTypes)
  for (const [id, arrayId] of Object.entries(ids)) {
    typesById.set(Number(id), { type: columnTypes[name], parse })
    typesById.set(arrayId, { type: columnTypes[`${name}Array`], parse, isArray: true })
  }

const textArrayId = 1009
const mapElements = (value: unknown, convert: (element: never) => unknown): unknown =>
  Array.isArray(value) ? value.map((each) => mapElements(each, convert)) : value === null ? null : convert(value as never)

/** Any other type, such as an enum, is text for Prisma. */
const parsersOf = (standard: PostgresTypes): PostgresTypes => ({
  getTypeParser(id) {
    const known = typesById.get(id)
    if (known === undefined) return String
    const { parse = standard.getTypeParser(id, 'text'), isArray = false } = known
    return isArray ? (text) => mapElements(standard.getTypeParser(textArrayId, 'text')(text), parse) : parse
  },
})

export function postgresDialect({ schema }: { readonly schema?: string | undefined }): Dialect {
  let types: PostgresTypes | undefined
  return {
    connectionInfo: { supportsRelationJoins: true, ...(schema === undefined ? {} : { schemaName: schema }) },
    async run(session, { sql, args, argTypes }) {
      types ??= parsersOf((await import('pg')).default.types)
      const values = args.map((value, index) => mapElements(value, (element) => serverArgument(element, argTypes[index])))
      const { fields, rows, rowCount } = await queryPostgres(session, sql, values, { asArrays: true, types })
      return {
        columnNames: fields.map(({ name }) => name),
        columnTypes: fields.map(({ dataTypeID }) => typesById.get(dataTypeID)?.type ?? columnTypes.Text),
        rows: rows as unknown[][],
        count: rowCount ?? 0,
      }
    },
    describe: (error) => ({ originalCode: (error as ServerError).code ?? '', originalMessage: error.message, ...kindOf(error) }),
  }
}

type ServerError = Error & Partial<Record<'code' | 'severity' | 'detail' | 'hint' | 'table' | 'column' | 'constraint', string>>

function kindOf({ code = '', message, severity = 'ERROR', detail, hint, table, column, constraint }: ServerError): MappedError {
  const violated = constraint === undefined ? {} : { constraint: { index: constraint } }
  switch (code) {
    case '23505':
      return { kind: 'UniqueConstraintViolation', ...violated, ...(table === undefined ? {} : { table }) }
    case '23503':
      return { kind: 'ForeignKeyConstraintViolation', ...violated }
    case '23001':
      return { kind: 'RestrictViolation', ...violated }
    case '23502':
      return { kind: 'NullConstraintViolation' }
    case '22001':
      return { kind: 'LengthMismatch' }
    case '22003':
      return { kind: 'ValueOutOfRange', cause: message }
    case '22P02':
      return { kind: 'InvalidInputValue', message }
    case '42P01':
      return { kind: 'TableDoesNotExist', table: nameIn(message, /"(.+)"/) }
    case '42703':
      return { kind: 'ColumnNotFound', column: nameIn(message, /^column (\S+)/).replaceAll('"', '') }
    default:
      return { kind: 'postgres', code, severity, message, detail, column, hint }
  }
}
