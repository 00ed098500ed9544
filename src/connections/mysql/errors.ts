/**
 * Converts the errors of MySQL, MariaDB and `mysql2` to `HeadraceError`. See
 * https://mariadb.com/kb/en/mariadb-error-code-reference/
 *
 * The errors of `mysql2` contain the statement text with its values, so `mysqlError` never passes them on, not even as
 * a cause. No error contains a password.
 */
import { tlsFailure } from '../tls.ts'
import { notNullNames, violationDetails } from '../constraint-violation.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, fieldOf, isError, textFieldOf } from '../../std/errors/thrown-values.ts'

export interface MysqlClientError extends Error {
  readonly errno?: number
  readonly code?: string
  readonly sqlState?: string
  readonly sqlMessage?: string
  readonly fatal?: boolean
}

export const errno = Object.freeze({
  duplicateKey: 1062,
  unknownColumn: 1054,
  noSuchTable: 1146,
  lockWaitTimeout: 1205,
  deadlock: 1213,
  interrupted: 1317,
  packetTooLarge: 1153,
  savepointMissing: 1305,
  tableSkipped: 1684,
  unknownXid: 1397,
  begunAlready: 1399,
  workOutsideXa: 1400,
  xaFailed: 1401,
  xidTaken: 1440,
  xaRolledBack: 1402,
  xaTimedOut: 1613,
  xaDeadlock: 1614,
  signalled: 1644,
  readOnlyTransaction: 1792,
  passwordExpired: 1820,
})

/**
 * The error numbers of a server that cannot accept calls now but will later. The server has run out of connections, is
 * starting, stopping or in offline mode, or ProxySQL cannot reach it (9001).
 */
const transientErrnos = new Set([
  1040, 1203, 1226, 1053, 1077, 1079, 1080, 1152, 1158, 1159, 1160, 1161, 1184, 1927, 2006, 2013, 3032, 4031, 9001,
])
const codes: ReadonlyMap<number, ErrorCode> = new Map([
  [errno.deadlock, 'sql-conflict'],
  [errno.xaDeadlock, 'sql-conflict'],
  [errno.xaTimedOut, 'sql-conflict'],
  [errno.xaRolledBack, 'sql-conflict'],
  [1020, 'sql-conflict'],
  [1412, 'sql-conflict'],
  [errno.lockWaitTimeout, 'row-locked'],
  [errno.interrupted, 'engine-timeout'],
  [1969, 'engine-timeout'],
  [3024, 'engine-timeout'],
  [errno.xidTaken, 'gid-taken'],
  [errno.begunAlready, 'statement-refused'],
  [errno.readOnlyTransaction, 'statement-refused'],
  [1021, 'disk-full'],
  [1114, 'disk-full'],
  ...[1044, 1045, 1049, 1129, 1130, 1142, 1143, 1227, 1251, 1290, 1370, 1698, 1820, 1836, 1837, 1862, 3118, 3159, 4151].map(
    (number) => [number, 'engine-refused'] as const,
  ),
])

const remedies: ReadonlyMap<number, string> = new Map([
  [1044, 'Grant the account SELECT, INSERT, UPDATE and DELETE on the database, or correct the name of the database in the url.'],
  [
    1045,
    'Correct the user or the password in the url. An account that requires TLS needs sslmode=require in the url, and possibly sslcert and sslkey.',
  ],
  [1049, 'Correct the name of the database in the url, or create the database.'],
  [1142, 'Grant the account the privilege that the message names.'],
  [1143, 'Grant the account the privilege that the message names.'],
  [1227, 'Grant the account the privilege that the message names.'],
  [1290, 'Connect to the primary, or turn off read-only mode on the server.'],
  [1836, 'Connect to the primary, or turn off read-only mode on the server.'],
  [3159, 'Encrypt the connection: add sslmode=require to the url.'],
])

const statementRemedies: ReadonlyMap<number, string> = new Map([
  [3024, ' (max_execution_time of the server).'],
  [errno.readOnlyTransaction, ' A query may only read, so run the statement in a command.'],
])

export function errnoOf(error: unknown): number | null {
  const number = HeadraceError.is(error) ? error.details?.['errno'] : fieldOf(error, 'errno')
  if (typeof number !== 'number' || number <= 0) return null
  return imitatesOutage(error, number) ? errno.signalled : number
}

/**
 * Detects an error that SIGNAL raised with the number of a server failure, since SIGNAL can set any number. A real
 * server failure never has a SQLSTATE in class 22 (data), 23 (constraint) or 45 (user-defined).
 */
function imitatesOutage(error: unknown, number: number): boolean {
  if (!/^(?:22|23|45)/.test(textFieldOf(error, 'sqlState'))) return false
  return transientErrnos.has(number) || codes.has(number) || readOnly.has(number) || Math.trunc(number / 1_000) === 2
}

/** The server aborts a COMMIT in progress with these: shutdown, error during COMMIT, query interrupted, connection killed. */
const endedInCommit = new Set([1053, 1180, errno.interrupted, 1927])

/** Client-side errors leave the result unknown. They have no number, or one from 2000 to 2999, which proxies also pass on. */
export function mayHaveCommitted(error: unknown): boolean {
  const number = errnoOf(error)
  return number === null || Math.trunc(number / 1_000) === 2 || endedInCommit.has(number)
}

/** The error numbers for a read-only transaction, server, InnoDB engine and database, in that order. */
const readOnly = new Set([errno.readOnlyTransaction, 1836, 1874, 3989])

/**
 * Returns true if the server refused a write because it is read-only or makes all transactions read-only. Error 1290
 * can be caused by any server option, so its message is checked too. The message contains the option's name in every
 * language.
 */
export function isReadOnly(error: unknown): boolean {
  const number = errnoOf(error)
  return readOnly.has(number ?? 0) || (number === 1290 && /read.only/.test(errorMessage(error)))
}

/** If the connection is lost, the result of the statement in flight is unknown. */
export function isLost(error: unknown): boolean {
  if (!isError(error)) return false
  const { fatal, code } = error as MysqlClientError
  const number = errnoOf(error)
  if (number !== null && number < 2000 && number !== 1053 && number !== 1927 && number !== 1077) return false
  return fatal === true || transientErrnos.has(number ?? 0) || /^(PROTOCOL_|E[A-Z]+$)/.test(code ?? '')
}

export interface ErrorContext {
  /** The name of the database as a transaction participant. */
  readonly name: string
  /** The host, port and database name, without credentials. */
  readonly address: string
  /** The SQL statement without its values, for use in error messages. */
  readonly statement?: string
  /** True if the statement reads or writes Headrace's own tables. */
  readonly own?: boolean
  readonly connecting?: boolean
}

/** An existing `HeadraceError` is returned unchanged. */
export function mysqlError(error: unknown, context: ErrorContext): HeadraceError {
  if (HeadraceError.is(error)) return error
  const { name, address } = context
  const client = error as MysqlClientError
  const number = errnoOf(error) ?? 0
  const message = firstLine(client.sqlMessage ?? errorMessage(error))
  const details = {
    database: name,
    ...(number === 0 ? {} : { errno: number }),
    ...(client.sqlState === undefined ? {} : { sqlState: client.sqlState }),
    ...(context.connecting === true ? { connecting: true } : {}),
    ...violationDetails(context.own === true ? null : violatedNames(number, client)),
  }
  const failure = number === 0 ? tlsFailure(`MySQL '${name}' at ${address}`, errorMessage(error), details) : null
  if (failure !== null) return failure
  // The account lacks the privilege for XA RECOVER. MySQL misleadingly reports a fatal error, and advises checking the data.
  if (number === errno.xaFailed && context.statement === 'xa recover')
    return new HeadraceError(
      'engine-refused',
      `MySQL '${name}' at ${address} does not let the account list prepared branches. Run: grant xa_recover_admin on *.* to the account.`,
      { details },
    )
  const login = number === 0 ? loginFailure(error) : null
  if (login !== null) return new HeadraceError('engine-refused', `MySQL '${name}' at ${address} ${login}`, { details })
  if (context.own === true && number === errno.noSuchTable)
    return new HeadraceError('tables-missing', `MySQL '${name}': ${message} Run headrace migrate with an account that may create tables.`, {
      details,
    })
  if (context.own === true && number === errno.unknownColumn)
    return new HeadraceError('tables-outdated', `MySQL '${name}': ${message} Run headrace migrate; it upgrades the tables in place.`, {
      details,
    })
  if (transientErrnos.has(number))
    return new HeadraceError('engine-unavailable', `MySQL '${name}' at ${address} is not accepting calls now: ${message}`, { details })
  const blocked = number === errno.lockWaitTimeout && context.own === true ? 'sql-busy' : undefined
  const code = blocked ?? codes.get(number) ?? (number > 0 && number < 2000 ? 'sql-failed' : number >= 3000 ? 'sql-failed' : null)
  if (code === 'engine-refused')
    return new HeadraceError(
      code,
      `MySQL '${name}' at ${address} refused the call: ${message} ${remedies.get(number) ?? 'Correct the account or the setting that the message names.'}`,
      { details },
    )
  const advice = statementRemedies.get(number) ?? ''
  if (code !== null) return new HeadraceError(code, `MySQL '${name}': ${message}${advice}${inStatement(context.statement)}`, { details })
  // `mysql2` refuses a result column with a name such as `__proto__`, and reports that as a fatal error.
  if (message.includes("same as an object's private property"))
    return new HeadraceError('sql-failed', `MySQL '${name}': ${message} Select the column under an alias.`, { details })
  if (isLost(error))
    return new HeadraceError(
      'engine-unavailable',
      `MySQL '${name}' at ${address} cannot be reached: ${message} Start it, or correct its address.`,
      { details },
    )
  return new HeadraceError('engine-failed', `MySQL '${name}' at ${address}: ${message}${inStatement(context.statement)}`, { details })
}

/**
 * Returns the names of the violated constraint, or null if the error is not a violation. MySQL reports the names only
 * in the message text, where they appear in the same order in every language.
 */
function violatedNames(number: number, { sqlState = '', sqlMessage = '' }: MysqlClientError): string[] | null {
  // The last quoted string names the constraint or column. An earlier one may be the offending value.
  const quoted = /'([^']*)'[^']*$/.exec(sqlMessage)?.[1] ?? ''
  switch (number) {
    case errno.duplicateKey:
    case 1586:
      // MySQL prefixes the key name with the table name, but MariaDB does not.
      return [...new Set([quoted, quoted.slice(quoted.indexOf('.') + 1)])]
    // NULL was written to a NOT NULL column (1048), or no value was provided for a column without a default (1364).
    case 1048:
    case 1364:
      return notNullNames('', quoted)
    // A CHECK constraint failed on MySQL.
    case 3819:
      return [quoted]
    case errno.signalled:
      if (sqlState.startsWith('23')) return [sqlMessage]
      break
    // An ambiguous column name is not a violation, although it has the SQLSTATE of a constraint violation.
    case 1052:
      return null
    // A string is invalid for the column's type or character set. These errors do not have a SQLSTATE in class 22.
    case 1265:
    case 1366:
    case 1411:
    case 3988:
      return []
  }
  // SQLSTATE class 23 covers foreign key violations, and also CHECK constraint violations on MariaDB.
  if (sqlState.startsWith('23')) return /CONSTRAINT `([^`]+)`/.exec(sqlMessage)?.slice(1) ?? []
  return sqlState.startsWith('22') ? [] : null
}

/** Returns the requirement and the remedy if the server requires a login method that the client refuses, and otherwise null. */
function loginFailure(error: unknown): string | null {
  const message = errorMessage(error)
  if (message.includes('allowPublicKeyRetrieval')) return `requires the full password, as it does after each restart. ${plainLoginRemedy}`
  if (!/Server request(s|ed) authentication using/.test(message)) return null
  return `requires an authentication method that the client refuses: ${firstLine(message)} Give the account another authentication plugin, or add sslmode=require and the option from that message to the url.`
}

/** The client refuses a password login without TLS once the password is no longer in the server's cache. */
export const plainLoginRemedy =
  'Encrypt the connection: add sslmode=verify-ca&sslrootcert=FILE to the url, where FILE is the ca.pem of the server. On a network that you trust, you can use allowPublicKeyRetrieval=true instead, but a man in the middle could then read the password.'

function inStatement(statement: string | undefined): string {
  if (statement === undefined) return ''
  return ` In ${JSON.stringify(statement.length > 200 ? `${statement.slice(0, 200)}…` : statement)}.`
}

function firstLine(message: string): string {
  const line = (message.split('\n')[0] ?? '').trim().slice(0, 300)
  return /[.!?]$/.test(line) ? line : `${line}.`
}
