/**
 * Classifies database errors in more detail than their codes do. An error may concern the server, in which case no
 * command is at fault, or the data of a statement.
 */
import { HeadraceError } from '../std/errors/errors.ts'
import { fieldOf, textFieldOf } from '../std/errors/thrown-values.ts'
import type { Database } from './contract.ts'

/** PostgreSQL's and MySQL's codes for a server or an account that has reached its limit of connections or statements. */
const outOfConnectionsCodes: readonly unknown[] = ['53300', 1040, 1203, 1226]
const deadlockCodes: readonly unknown[] = ['40P01', 1213, 1614]

/** A statement from a query builder is represented as a call to `sql`. */
export interface HandlerCall {
  readonly method: Exclude<keyof Database, 'run'>
  readonly args: readonly unknown[]
}

/**
 * The call behind a refused statement or a conflict. It is stored separately, because errors reach logs and callers,
 * and must not contain the call's values.
 */
export const failedCalls = new WeakMap<HeadraceError, HandlerCall>()

/** The errors of a branch's beginning. A handler's first statement fails with such an error, although it was never sent. */
export const failedBegins = new WeakSet<HeadraceError>()

/**
 * Maps the error that an ORM received for a failed statement to Headrace's error. `record` makes the failure a vote to
 * abort, which it is not yet if the statement ran inside a savepoint of the ORM.
 */
export const ormFailures = new WeakMap<object, { readonly error: HeadraceError; record(): Promise<void> }>()

/**
 * If a handler or a query threw an ORM's error for a failed statement, records that failure and returns Headrace's
 * error. Returns any other value unchanged. The value is wrapped, because a promise cannot resolve with a thenable.
 */
export async function unwrapOrmError(thrown: unknown): Promise<{ readonly error: unknown }> {
  // Drizzle wraps the driver's error.
  const failure = ormFailures.get(thrown as object) ?? ormFailures.get(fieldOf(thrown, 'cause') as object)
  await failure?.record()
  return failure ?? { error: thrown }
}

/**
 * Returns true if the server refused a new connection because of the account or the database. A statement can fail with
 * the same codes, but that failure is attributed to the statement.
 */
export function isConnectionRejected({ code, details }: HeadraceError): boolean {
  return details?.['connecting'] === true && (code === 'engine-refused' || code === 'engine-failed' || code === 'sql-failed')
}

export function isOutOfConnections(error: unknown): boolean {
  return HeadraceError.is(error) && outOfConnectionsCodes.includes(error.details?.['errno'] ?? error.details?.['sqlState'])
}

/** Returns the name of the database if the error, or one of its causes, says that the server is read-only. */
export function readOnlyDatabase(error: unknown): string | null {
  if (!HeadraceError.is(error)) return null
  return error.details?.['readOnly'] === true ? String(error.details['database']) : readOnlyDatabase(error.cause)
}

/** Either the server or an earlier statement may have made the transaction read-only. */
export function isReadOnlyTransactionError({ details }: HeadraceError): boolean {
  return details?.['readOnly'] === true && details['sqlState'] === '25006'
}

/**
 * Returns true if a single statement filled the disk with temporary files for sorting or grouping. The file name in the
 * message is the only indication, and is the same in every server language.
 */
export function isTemporaryFileError({ code, message }: HeadraceError): boolean {
  return code === 'disk-full' && /pgsql_tmp|#sql|'\(temporary\)'/.test(message)
}

/** Returns true if a statement is too large or too deeply nested for its engine, and would be refused again. */
export function exceedsEngineLimit({ details }: HeadraceError): boolean {
  return details?.['exceedsLimit'] === true
}

/** Describes an error in which a database refused the data of a statement, and would refuse the same data again. */
export interface Violation {
  readonly error: HeadraceError
  /** All names of the constraint, with the usual name first. Empty if a value does not fit its column. */
  readonly names: readonly string[]
  /** The duplicate or missing key value, as the server prints it. Null if the server does not report the value. */
  readonly value: string | null
  /** True if a concurrent transaction may be the cause. False for SQLite, which allows only one writer at a time. */
  readonly mayBeRace: boolean
}

/** Returns null if the error is not about refused data. */
export function violationOf(error: unknown): Violation | null {
  if (!HeadraceError.is(error) || error.code !== 'sql-failed') return null
  const { violated: names, sqliteCode } = error.details ?? {}
  if (!Array.isArray(names)) return null
  // The key value is not in `details`, which must contain no secrets. PostgreSQL reports the value in its original error, and
  // MySQL in the error message.
  const keyMatch = /\)=\((.*)\)/.exec(textFieldOf(error.cause, 'detail')) ?? /Duplicate entry '(.*)' for key/.exec(error.message)
  return { error, names, value: keyMatch?.[1] ?? null, mayBeRace: sqliteCode === undefined }
}

/** Above 'read committed', the server aborts a transaction if another transaction has changed data that it had read. */
export function isSnapshotConflict({ code, details }: HeadraceError): boolean {
  // MySQL uses SQLSTATE 40001 for deadlocks, so check its error number instead.
  return code === 'sql-conflict' && (details?.['errno'] === undefined ? details?.['sqlState'] === '40001' : details['errno'] === 1020)
}

/** Returns true if PostgreSQL's catalog was not what the transaction had relied on. */
export function isCatalogConflict(error: unknown): boolean {
  if (!HeadraceError.is(error)) return false
  return error.code === 'transaction-aborted'
    ? isCatalogConflict(error.cause)
    : error.code === 'sql-conflict' && error.details?.['sqlState'] === '22P02'
}

/** A commit may time out on a row of the app, for example if a deferred foreign key waits for its parent row. */
export function isLockedAtCommit({ code, details }: HeadraceError): boolean {
  const table = details?.['lockedTable']
  return code === 'sql-busy' && typeof table === 'string' && !table.startsWith('headrace_')
}

export function isDeadlock({ code, details }: HeadraceError): boolean {
  return code === 'sql-conflict' && deadlockCodes.includes(details?.['errno'] ?? details?.['sqlState'])
}

/** Returns true if the database has refused a statement, as in a violation or an error that a trigger raises. */
export const isRefusedStatement = (error: unknown): boolean =>
  HeadraceError.is(error) && (error.code === 'sql-failed' || error.code === 'engine-refused')
