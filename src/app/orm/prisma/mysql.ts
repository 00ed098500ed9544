/** Converts values and errors between Prisma and MySQL or MariaDB, with the same results as `@prisma/adapter-mariadb`. */
import type { ColumnType, MappedError } from '@prisma/driver-adapter-utils'
import { queryMysql } from '../mysql-driver.ts'
import { columnTypes, type Dialect, nameIn, serverArgument } from './dialect.ts'

interface Field {
  readonly name: string
  readonly columnType: number
  readonly flags: number
  readonly characterSet: number
}

/** Prisma's types, each with the matching type codes of the MySQL protocol. The remaining codes are strings and blobs. */
const typeCodes = {
  Int32: [1, 2, 3, 6, 9, 13],
  Int64: [8],
  Float: [4],
  Double: [5],
  Numeric: [0, 246],
  Date: [10, 14],
  Time: [11],
  DateTime: [7, 12],
  Json: [245],
  Bytes: [16, 255],
}
const typesByCode = new Map(
  Object.entries(typeCodes).flatMap(([name, codes]) => codes.map((code) => [code, columnTypes[name as keyof typeof typeCodes]] as const)),
)
const [intCode, unsignedFlag, binaryCharacterSet] = [3, 32, 63]

function typeOf({ columnType, flags, characterSet }: Field): ColumnType {
  if (columnType === intCode && (flags & unsignedFlag) !== 0) return columnTypes.Int64
  return typesByCode.get(columnType) ?? (characterSet === binaryCharacterSet ? columnTypes.Bytes : columnTypes.Text)
}

const readOptions = {
  rowsAsArray: true,
  dateStrings: true,
  jsonStrings: true,
  bigNumberStrings: true,
  typeCast: (field: { type: string; buffer(): unknown }, next: () => unknown) => (field.type === 'GEOMETRY' ? field.buffer() : next()),
}

const objectAsJson = (value: unknown): unknown =>
  typeof value === 'object' && value !== null && !ArrayBuffer.isView(value) ? JSON.stringify(value) : value

export const mysqlDialect = (): Dialect => ({
  // Prisma asks before any statement runs, when the server is not yet known. MariaDB lacks the lateral joins that Prisma would use.
  connectionInfo: { supportsRelationJoins: false },
  async run(session, { sql, args, argTypes }) {
    const values = args.map((value, index) => objectAsJson(serverArgument(value, argTypes[index])))
    const [result, fields] = await queryMysql(session, sql, values, readOptions)
    if (!Array.isArray(result)) {
      const { affectedRows, insertId } = result as { affectedRows: number | string; insertId: number | string }
      return { columnNames: [], columnTypes: [], rows: [], count: Number(affectedRows), lastInsertId: String(insertId) }
    }
    const types = (fields as Field[]).map(typeOf)
    const rows = (result as unknown[][]).map((row) =>
      row.map((value, index) =>
        value !== null && types[index] === columnTypes.DateTime ? `${String(value).replace(' ', 'T')}+00:00` : value,
      ),
    )
    return { columnNames: (fields as Field[]).map(({ name }) => name), columnTypes: types, rows, count: 0 }
  },
  describe: (error) => ({ originalCode: String((error as ServerError).errno), originalMessage: error.message, ...kindOf(error) }),
})

type ServerError = Error & { readonly errno?: number; readonly sqlState?: string }

function kindOf({ errno = 0, sqlState = '', message }: ServerError): MappedError {
  const firstName = nameIn(message, /'([^']*)'/)
  switch (errno) {
    case 1062: {
      // MySQL puts the table before the name of the index. MariaDB does not.
      const [, table, index = ''] = /for key '(?:([^']*)\.)?([^'.]*)'$/.exec(message) ?? []
      return { kind: 'UniqueConstraintViolation', constraint: { index }, ...(table === undefined ? {} : { table }) }
    }
    case 1451:
    case 1452:
      return { kind: 'ForeignKeyConstraintViolation', constraint: { fields: [nameIn(message, /FOREIGN KEY \(`([^`]*)`/)] } }
    case 1048:
    case 1364:
      return { kind: 'NullConstraintViolation', constraint: { fields: [firstName] } }
    case 1406:
      return { kind: 'LengthMismatch', column: firstName }
    case 1264:
      return { kind: 'ValueOutOfRange', cause: message }
    case 1146:
      return { kind: 'TableDoesNotExist', table: firstName.slice(firstName.indexOf('.') + 1) }
    case 1054:
      return { kind: 'ColumnNotFound', column: firstName }
    case 1191:
      return { kind: 'MissingFullTextSearchIndex' }
    default:
      return { kind: 'mysql', code: errno, message, state: sqlState }
  }
}
