/** What an error of a database tells beyond its code: of its server, which no command is to blame for, or of the data of a statement. */
import { HeadraceError } from '../std/errors/errors.ts'
import { textFieldOf } from '../std/errors/thrown.ts'
import type { Database } from './contract.ts'

/** How PostgreSQL and MySQL say that the server, or an account, has all the connections or statements that it may have. */
const outOfConnectionsCodes: readonly unknown[] = ['53300', 1040, 1203, 1226]
const deadlockCodes: readonly unknown[] = ['40P01', 1213, 1614]

/** A call of a handler, with its arguments. A statement of a query builder stands as one of `sql`. */
export interface HandlerCall {
  readonly method: Exclude<keyof Database, 'run'>
  readonly args: readonly unknown[]
}

/** The calls that met another transaction, by their errors. An error goes to logs and callers, and must hold no values itself. */
export const failedCalls = new WeakMap<HeadraceError, HandlerCall>()

/** The errors with which branches did not begin. The first statement of a handler fails with such an error, but was never sent. */
export const failedBegins = new WeakSet<HeadraceError>()

/** Whether the server has refused a connection, for its account or its database. A statement can end with the same codes, and then they are its own. */
export function isConnectionRejected({ code, details }: HeadraceError): boolean {
  return details?.['connecting'] === true && (code === 'engine-refused' || code === 'engine-failed' || code === 'sql-failed')
}

/** Whether the server has answered that it has no room for one more. */
export function isOutOfConnections(error: unknown): boolean {
  return HeadraceError.is(error) && outOfConnectionsCodes.includes(error.details?.['errno'] ?? error.details?.['sqlState'])
}

/** The name of the database, when the error or one of its causes says that its server is read-only; else null. */
export function readOnlyDatabase(error: unknown): string | null {
  if (!HeadraceError.is(error)) return null
  return error.details?.['readOnly'] === true ? String(error.details['database']) : readOnlyDatabase(error.cause)
}

/** Whether a write was refused in a read-only transaction. The server may have made it so, or one of its own statements. */
export function isReadOnlyTransactionError({ details }: HeadraceError): boolean {
  return details?.['readOnly'] === true && details['sqlState'] === '25006'
}

/** One statement has filled the disk with what it sorts or groups. Servers say so by the name of the file alone, which is the same in every language. */
export function isTemporaryFileError({ code, message }: HeadraceError): boolean {
  return code === 'disk-full' && /pgsql_tmp|#sql|'\(temporary\)'/.test(message)
}

/** A database has refused the data of a statement, and would refuse it again. */
export interface Violation {
  readonly error: HeadraceError
  /** Every name of the constraint, the usual one first. None for a value that does not fit its column. */
  readonly names: readonly string[]
  /** The key that is taken or missing, as the server prints it; null when it does not. */
  readonly value: string | null
  /** Whether others can write while a transaction is open. In SQLite they cannot. */
  readonly mayBeRace: boolean
}

/** Null for any other error. */
export function violationOf(error: unknown): Violation | null {
  if (!HeadraceError.is(error) || error.code !== 'sql-failed') return null
  const { violated: names, sqliteCode } = error.details ?? {}
  if (!Array.isArray(names)) return null
  // Not among the details, which hold no secrets: PostgreSQL has it in its own error, MySQL in its message.
  const keyMatch = /\)=\((.*)\)/.exec(textFieldOf(error.cause, 'detail')) ?? /Duplicate entry '(.*)' for key/.exec(error.message)
  return { error, names, value: keyMatch?.[1] ?? null, mayBeRace: sqliteCode === undefined }
}

/** Whether the server has ended a transaction since another one changed what it had seen, under an isolation above 'read committed'. */
export function isSnapshotConflict({ code, details }: HeadraceError): boolean {
  // MySQL has this SQLSTATE for a deadlock.
  return code === 'sql-conflict' && (details?.['errno'] === undefined ? details?.['sqlState'] === '40001' : details['errno'] === 1020)
}

/** Whether a commit has waited in vain for a row of the app, as a deferred foreign key does for its parent. */
export function isLockedAtCommit({ code, details }: HeadraceError): boolean {
  const table = details?.['lockedTable']
  return code === 'sql-busy' && typeof table === 'string' && !table.startsWith('headrace_')
}

export function isDeadlock({ code, details }: HeadraceError): boolean {
  return code === 'sql-conflict' && deadlockCodes.includes(details?.['errno'] ?? details?.['sqlState'])
}
