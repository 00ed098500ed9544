/** Translates SQLite result codes into Headrace errors. See https://www.sqlite.org/rescode.html */
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { notNullNames, violationDetails } from '../constraint-violation.ts'

interface SqliteError extends Error {
  /** The extended result code. Missing if the driver itself has refused a call. */
  readonly errcode?: number
}

const primary = { busy: 5, locked: 6, readonly: 8, ioerr: 10, corrupt: 11, full: 13, cantopen: 14, auth: 23, notadb: 26 }

/** SQLITE_CORRUPT_VTAB does not mean a damaged file: ordinary statements can make the index of a virtual table inconsistent. */
const corruptVirtualTable = 267
const virtualTableRemedy =
  ". The index of a virtual table does not match its content. Rebuild the index, as with the 'rebuild' command of FTS5."

/** For each message about an exceeded limit, the text that states the limit or the remedy. See https://www.sqlite.org/limits.html */
const limits = new Map([
  [
    'too many SQL variables',
    '. The maximum is 32766 parameters. Split the statement, or use a method such as insertMany, which accepts any number of rows.',
  ],
  ['string or blob too big', '. The maximum size of a value or a row is 1000000000 bytes.'],
  ['too many terms in compound SELECT', '. The maximum is 500 terms.'],
  ['Expression tree is too large (maximum depth 1000)', '. Split the expression, or use IN in place of many ORs.'],
  ['Recursion limit', '. The statement is nested too deeply for the parser.'],
])

function codeOf(primaryCode: number): ErrorCode {
  switch (primaryCode) {
    case primary.busy:
    case primary.locked:
      return 'sql-busy'
    case primary.full:
      return 'disk-full'
    case primary.ioerr:
      return 'storage-failed'
    case primary.corrupt:
    case primary.notadb:
      return 'data-corrupt'
    case primary.readonly:
    case primary.cantopen:
    case primary.auth:
      return 'data-unreadable'
    default:
      return 'sql-failed'
  }
}

/** An existing `HeadraceError` is returned unchanged. */
export function sqliteError(name: string, error: unknown, statement?: string): HeadraceError {
  if (HeadraceError.is(error)) return error
  const { errcode: extended = 0 } = error as SqliteError
  const message = errorMessage(error)
  const code = extended === corruptVirtualTable ? 'sql-failed' : codeOf(extended & 0xff)
  const remedy = extended === corruptVirtualTable ? virtualTableRemedy : (limits.get(message) ?? '')
  const what = statement === undefined ? '' : ` in ${JSON.stringify(statement.length > 200 ? `${statement.slice(0, 200)}…` : statement)}`
  const details = {
    database: name,
    sqliteCode: extended,
    ...(limits.has(message) ? { exceedsLimit: true } : {}),
    ...violationDetails(violatedNames(extended, message)),
  }
  return new HeadraceError(code, `SQLite '${name}': ${message}${what}${remedy}`, { details, cause: error })
}

/** SQLITE_CONSTRAINT_TRIGGER. The error message is the text that the trigger passed to `raise`. */
const triggerConstraintCode = 1_811
const invalidValuePattern = /^(?:datatype mismatch|string or blob too big|integer overflow|malformed JSON|cannot store \w+ value in )/

/**
 * Returns the names of the violated constraint, or null if the error is not a violation in a user's table. The names
 * are parsed from the message, because some errors have no other information.
 */
function violatedNames(extended: number, message: string): string[] | null {
  if (extended === triggerConstraintCode) return [message]
  const [, kind, what = ''] = /^(UNIQUE|NOT NULL|CHECK|FOREIGN KEY) constraint failed(?:: (.*))?$/s.exec(message) ?? []
  if (kind === undefined) return invalidValuePattern.test(message) ? [] : null
  if (kind === 'FOREIGN KEY') return [kind]
  if (kind === 'CHECK') return [what]
  const index = /^index '(.*)'$/.exec(what)
  if (index !== null) return index.slice(1)
  if (what.startsWith('headrace_')) return null
  // SQLite does not quote the names. With two dots, the first part may be a table, or a schema as in `billing.invoice`.
  const [first = '', second, third] = (what.split(', ')[0] ?? '').split('.')
  const readings: [prefix: string, table: string][] = [[first, first]]
  if (second !== undefined && third !== undefined) readings.push([`${first}.${second}`, second])
  const names = readings.flatMap(([prefix, table]) => {
    const columns = what.slice(prefix.length + 1).split(`, ${prefix}.`)
    if (kind === 'NOT NULL') return notNullNames(table, columns.join())
    // SQLite reports only the columns of a violated key. So also return the name that PostgreSQL and Prisma would give it.
    return [what, primaryKeys.includes(extended) ? `${table}_pkey` : `${table}_${columns.join('_')}_key`]
  })
  return [...new Set(names)]
}

/** The extended result codes SQLITE_CONSTRAINT_PRIMARYKEY and SQLITE_CONSTRAINT_ROWID. */
const primaryKeys = [1_555, 2_579]

/** SQLITE_IOERR_FSYNC, SQLITE_IOERR_DIR_FSYNC, and an I/O error that names no operation. */
const syncFailures: readonly unknown[] = [1_034, 1_290, primary.ioerr]

export function mayBeFailedSync({ details }: HeadraceError): boolean {
  return syncFailures.includes(details?.['sqliteCode'])
}
