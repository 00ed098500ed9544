/**
 * Converts SQLSTATE codes and the errors of `pg` to `HeadraceError`. See
 * https://www.postgresql.org/docs/current/errcodes-appendix.html
 *
 * Each message names the database, the operation and the remedy. Messages never contain a password, because this module
 * never reads the client's configuration.
 */
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, textFieldOf } from '../../std/errors/thrown-values.ts'
import { tableRefusedByPolicy } from './row-security.ts'
import { rowSecurityMessages } from './schema.ts'
import { stepsRefusedSqlState } from './migration-steps.ts'
import { tlsFailure } from '../tls.ts'
import { notNullNames, violationDetails } from '../constraint-violation.ts'

/** Some SQLSTATEs have a different meaning during `prepare`, and a lost connection has a different meaning during `commit`. */
export type QueryPhase = 'connect' | 'statement' | 'prepare' | 'commit' | 'read' | 'call'

interface PostgresError extends Error {
  readonly code?: string
  /** The function in the server's source code that raised the error. */
  readonly routine?: string
  /** The position of the error in the statement's text. */
  readonly position?: string
  readonly table?: string
  readonly constraint?: string
}

const timeoutAdvice: Partial<Record<QueryPhase, string>> = {
  statement: ' Raise statementTimeoutMs of the app or the coordinator (for a queue or locks: timeoutMs), or move slow work to perform.',
  read: ' Raise statementTimeoutMs of postgres().',
}

const phaseLabels: Readonly<Record<QueryPhase, string>> = {
  connect: 'a new connection',
  statement: 'a statement',
  prepare: 'PREPARE TRANSACTION',
  commit: 'COMMIT',
  read: 'a read',
  call: 'a call',
}

const statementCharactersMax = 200
const messageCharactersMax = 300

/** The error message of a `pg` pool when no connection became available before the timeout. */
export const poolTimeoutMessage = 'timeout exceeded when trying to connect'

export const sqlState = (error: unknown): string => textFieldOf(error, 'code')

/**
 * Returns true if the SQLSTATE indicates a server or connection failure, but the statement itself caused the error. A
 * function can RAISE any SQLSTATE, and a zero character in a statement's text causes a protocol violation. The session
 * survives both.
 */
function imitatesOutage(error: unknown): boolean {
  return (
    /^(?:exec_stmt_raise|pq_(?:get|copy)msg\w+)$/.test(textFieldOf(error, 'routine')) &&
    /^(?:08|25P|26|5[37]|E)/.test(sqlState(error)) &&
    !isFatal(error)
  )
}

const isFatal = (error: unknown): boolean => /^(FATAL|PANIC)/.test(textFieldOf(error, 'severity'))

/** Also true if the connection is about to close. The statement in flight may or may not have taken effect. */
export function isConnectionLost(error: unknown): boolean {
  if (imitatesOutage(error)) return false
  const code = sqlState(error)
  // An error without a SQLSTATE comes from the client. It is a socket error, or reports that the connection was closed.
  if (!/^[0-9A-Z]{5}$/.test(code) || /^E[A-Z]{4}$/.test(code)) return true
  // The server may translate the severity into another language, so also check the usual SQLSTATE codes. Any other fatal error is
  // detected when the socket closes just afterwards.
  return isFatal(error) || /^(08|57P|25P0[34])/.test(code)
}

/** A fatal error has a specific cause if its SQLSTATE explains why a connection was refused, or reports a full disk. */
function hasSpecificCause(code: string, phase: QueryPhase): boolean {
  return phase === 'connect' ? /^(0A|22|28|3D|42|53[123]00|55)/.test(code) : phase !== 'commit' && code === '53100'
}

/** The server functions that report an unusable prepared statement. The SQLSTATEs alone also have other causes. */
const planRoutines: Readonly<Record<string, RegExp>> = {
  // A table that the prepared statement uses has changed.
  '0A000': /^RevalidateCachedQuery$/,
  // The type of one of the prepared statement's parameters was dropped.
  XX000: /^getType(Binary)?InputInfo$/,
}

/**
 * Indicates that a cached prepared statement has different parameter types than it would get if it were prepared again.
 * The server does not report this condition itself.
 */
export class OutdatedParameters extends Error {
  /** The same SQLSTATE that the server reports when the result types of a prepared statement have changed. */
  readonly code = '0A000'

  constructor() {
    super('the type of a parameter has changed')
  }
}

/** Returns true if a previously prepared statement has become unusable, or has been deallocated (SQLSTATE 26000). */
export function isStalePlan(error: unknown): boolean {
  const code = sqlState(error)
  return (
    error instanceof OutdatedParameters || code === '26000' || planRoutines[code]?.test((error as PostgresError).routine ?? '') === true
  )
}

/**
 * The start of the SQL line with which a statement verifies that its columns still have the expected types. See
 * `databases/postgres/methods/database-methods.ts`.
 */
export const typesCheck = 'where (true or exists (select from'
/**
 * The array operator that the type check uses to compare a column's type with the expected type. It fails unless the
 * types are identical.
 */
export const sameType = 'operator(pg_catalog.&&)'

/**
 * The start of the statement that fails if the definition of a declared table has changed. See
 * `databases/postgres/catalog/declared-tables.ts`.
 */
export const versionCheck = '/* table versions */ select (case when'

/**
 * Marks a statement that replaces a guarded default (`databases/sql/time-defaults.ts`). If a policy refuses its row,
 * the error counts as a violation, so that the command runs again with the plain default.
 */
export const guardedTime = '/* guarded time */'

/** The start of the statement that fails if a trigger's search path leads a row to a table with other default times. */
export const hiddenTableCheck = '/* hidden table */ select (case when'

/**
 * The text that a statement casts to an integer, in order to fail, if the constraints or the generated columns of its
 * table have changed. See `databases/postgres/methods/database-methods.ts`.
 */
export const definitionChanged = 'the cached table definition is outdated'

/**
 * The text that a statement casts to an integer, in order to fail, if another transaction has removed its
 * row. See `databases/postgres/methods/concurrent-rows.ts`.
 */
export const rowChanged = 'a concurrent transaction removed the row'

const typesLine = /\nwhere \(true or exists \(select from .*\n(and)?/

/**
 * Returns true if a column's type or collation differs from the one that the statement was built for. The expected type
 * or collation may also have been dropped.
 */
function isTypeChange(error: unknown, statement: string | undefined): boolean {
  if (statement?.includes(typesCheck) !== true) return false
  const { code, position } = error as PostgresError
  if (code === '42P21') return position !== undefined
  // If the error has a position, the statement itself names the missing type or collation, and not a trigger.
  return code === '42883' ? errorMessage(error).includes('[] pg_catalog.&& ') : code === '42704' && position !== undefined
}

const isDefinitionChange = (error: unknown, statement: string | undefined): boolean =>
  statement?.includes(definitionChanged) === true && errorMessage(error).includes(definitionChanged)

/** Returns the `ctid` of the locked row that the statement was waiting for when it was aborted. */
function lockedRowOf(error: unknown): string | undefined {
  return /^[^\n]*?(\(\d+, ?\d+\))/.exec(textFieldOf(error, 'where'))?.[1]?.replace(' ', '')
}

/** Parses an error context such as `while locking tuple (0,1) in relation "product"`, in any server language. */
function lockedTableOf(error: unknown): string | undefined {
  if (!/^(55P03|57014|40P01)$/.test(sqlState(error))) return undefined
  const [line = ''] = textFieldOf(error, 'where').split('\n')
  // Unless the statement was first in the queue for a parent row's lock, the context shows only the foreign key's query.
  const parent = /SELECT 1 FROM (?:ONLY )?"[^"]+"\."([^"]+)" x WHERE .* FOR KEY SHARE OF x/.exec(line)?.[1]
  if (parent !== undefined) return sqlState(error) === '57014' ? undefined : parent
  const [, before = '', table, after = ''] = /^([^"«»]*)["«»]\s?([^"«»]+?)\s?["«»]([^"«»]*)$/.exec(line) ?? []
  return /\(\d+, ?\d+\)/.test(before + after) ? table : undefined
}

/** A function or a foreign table can raise the same SQLSTATE on a writable server, so the server's routine is checked too. */
export function isRefusedAsReadOnly(error: unknown): boolean {
  return sqlState(error) === '25006' && /^(?:PreventCommand|$)/.test(textFieldOf(error, 'routine'))
}

/** Returns a sentence that names the limit of the server that a statement has exceeded, or null for any other error. */
function exceededLimit(code: string, message: string): string | null {
  if (code === '54001') return 'The limit is max_stack_depth. Nest the expression or the function calls less deeply.'
  return code === 'XX000' && message.startsWith('invalid memory alloc request size') ? 'A value or a row may have at most 1 GiB.' : null
}

/** An existing `HeadraceError` is returned unchanged. */
export function postgresError(name: string, error: unknown, phase: QueryPhase, statement?: string): HeadraceError {
  if (HeadraceError.is(error)) return error
  const constraint = textFieldOf(error, 'constraint')
  const code = sqlState(error)
  const lockedTable = lockedTableOf(error)
  const lockedRow = lockedTable === undefined ? undefined : lockedRowOf(error)
  const summary = truncate(errorMessage(error).split('\n')[0] ?? '', messageCharactersMax)
  const displayedSql = statement?.replace(typesLine, (_, and) => (and === undefined ? ' ' : ' where'))
  const at = displayedSql === undefined ? '' : ` in ${JSON.stringify(truncate(displayedSql, statementCharactersMax))}`
  const serverHint = truncate(textFieldOf(error, 'hint').split('\n')[0] ?? '', messageCharactersMax)
  const hint = serverHint === '' ? '' : ` Hint: ${serverHint}`
  const refusingTable = tableRefusedByPolicy(error)
  const rowSecurity = refusingTable === null ? null : rowSecurityMessages(refusingTable)
  const limit = exceededLimit(code, summary)
  const mayRefuseTime = textFieldOf(error, 'routine') === 'ExecWithCheckOptions' && statement?.includes(guardedTime) === true
  const isHiddenTable = code === '22P02' && statement?.startsWith(hiddenTableCheck) === true
  const make = (entry: ErrorCode, message: string): HeadraceError =>
    new HeadraceError(entry, `PostgreSQL '${name}' ${message}`, {
      details: {
        database: name,
        ...(code === '' ? {} : { sqlState: code }),
        ...(constraint === '' ? {} : { constraint }),
        ...(isHiddenTable ? {} : violationDetails(mayRefuseTime ? [] : violatedNames(error, phase))),
        ...(lockedTable === undefined ? {} : { lockedTable }),
        ...(lockedRow === undefined ? {} : { lockedRow }),
        ...(limit === null ? {} : { exceedsLimit: true }),
        ...(phase === 'connect' ? { connecting: true } : {}),
      },
      cause: error,
    })

  if (isHiddenTable)
    return make(
      'sql-failed',
      "has a table with a default time that a trigger's search path replaces with a different table. Define both alike, or pass the time.",
    )
  if (mayRefuseTime || imitatesOutage(error)) return make('sql-failed', `${summary}${at}.${hint}`)
  if (isConnectionLost(error) && !hasSpecificCause(code, phase)) {
    // A missing password is a permanent error. It has no SQLSTATE, because the client aborts the login itself.
    if (summary.startsWith('SASL: SCRAM-SERVER-FIRST-MESSAGE: client password must be'))
      return make('engine-refused', 'requires a password, but its url has none.')
    if (summary.startsWith('unsupported startup parameter'))
      return make(
        'engine-refused',
        `is behind a pooler that refuses a setting: ${summary}. Take it out of the url, and use ALTER ROLE … SET.`,
      )
    if (phase === 'commit')
      return make('transaction-unknown', `was lost during COMMIT: ${summary}. The marker of the transaction shows whether it committed.`)
    const failure = tlsFailure(`PostgreSQL '${name}'`, summary, { database: name })
    if (failure !== null) return failure
    if (summary === poolTimeoutMessage)
      return make(
        'engine-timeout',
        'had no free connection in its pool before the timeout. Raise poolMax or connectTimeoutMs (for a queue or locks: connectionsMax or timeoutMs).',
      )
    // `pg` reports this error if `query_timeout` is set in the URL or in the user's pool.
    if (summary === 'Query read timeout') return make('engine-timeout', `did not answer ${phaseLabels[phase]} in time.`)
    return make('engine-unavailable', `cannot be reached for ${phaseLabels[phase]}: ${summary}.`)
  }
  if (limit !== null) return make('sql-failed', `${summary}${at}. ${limit}`)
  if (isStalePlan(error)) return make('sql-conflict', `can no longer use a prepared statement: ${summary}${at}.`)
  if (isTypeChange(error, statement)) return make('sql-conflict', `has a column whose type has changed: ${summary}${at}.`)
  if (code === '22P02' && (statement?.startsWith(versionCheck) === true || isDefinitionChange(error, statement)))
    return make('sql-conflict', 'has a table whose definition has changed.')
  if (code === '22P02' && statement?.includes(rowChanged) === true && errorMessage(error).includes(rowChanged))
    return make('row-locked', 'has a row that another transaction removed or changed while a command needed it.')
  switch (code) {
    case '40001':
    case '40P01':
      return make('sql-conflict', `aborted the transaction because of a conflict with another transaction: ${summary}${at}.`)
    case '55P03':
      return make(phase === 'statement' ? 'row-locked' : 'sql-busy', `kept ${phaseLabels[phase]} waiting for a lock: ${summary}${at}.`)
    case '57014':
      return make('engine-timeout', `did not finish ${phaseLabels[phase]} in time${at}.${timeoutAdvice[phase] ?? ''}`)
    case '28000':
      return make(
        'engine-refused',
        summary.endsWith('no encryption')
          ? `refuses the connection: ${summary}. Encrypt the connection with sslmode=verify-full in the url, or allow the connection in pg_hba.conf.`
          : `refuses the connection: ${summary}. Correct the user in the url, or allow the connection in pg_hba.conf.`,
      )
    case '28P01':
      return make('engine-refused', 'refuses the user or the password. Correct them in its url, or in pg_hba.conf.')
    case '3D000':
      return make('engine-refused', `has no such database: ${summary}. Correct the database in its url.`)
    case '25006':
      return make('engine-refused', `is read-only: ${summary}. Use the url of the primary.`)
    case '42501':
      if (rowSecurity !== null) return make('engine-refused', `${rowSecurity.problem} ${rowSecurity.remedy}`)
      if (mentionsOwnTable(summary) && /^(ExecWithCheckOptions|check_enable_rls)$/.test(textFieldOf(error, 'routine')))
        return make(
          'engine-refused',
          `has row-level security on a table of Headrace: ${summary}. Turn it off, or see docs/engines/postgres.md#row-level-security.`,
        )
      return make(
        'engine-refused',
        `does not allow ${phaseLabels[phase]}: ${summary}. Grant the privilege to the user in the url (docs/engines/postgres.md)${at}.`,
      )
    case '53100':
      return make('disk-full', `has no disk space left: ${summary}.`)
    case '53300':
      return make('engine-unavailable', `has too many connections: ${summary}. Raise max_connections, or lower poolMax.`)
    case '53200':
      // PREPARE TRANSACTION also runs deferred triggers, which can exhaust the lock table and cause the same SQLSTATE
      // as too many prepared transactions. So check which server function reported the error.
      return phase === 'prepare' && /^(?:MarkAsPreparing)?$/.test(textFieldOf(error, 'routine'))
        ? make(
            'prepare-full',
            'has reached its limit of prepared transactions. Wait, or raise max_prepared_transactions and restart PostgreSQL.',
          )
        : make('engine-unavailable', `is out of memory: ${summary}.${hint}`)
    case '55000':
      if (phase === 'connect') return make('engine-refused', `refuses the connection: ${summary}. Set ALLOW_CONNECTIONS of the database.`)
      if (phase === 'prepare')
        return make('prepare-unavailable', 'has max_prepared_transactions = 0. Set it to 64, and restart PostgreSQL.')
      break
    case '42710':
      if (phase === 'prepare') return make('gid-taken', `already has a prepared transaction of this name: ${summary}.`)
      break
    case '42P01':
      if (mentionsOwnTable(summary)) return make('tables-missing', `lacks a table of Headrace: ${summary}. Run headrace migrate.`)
      break
    case stepsRefusedSqlState:
      return make('tables-outdated', `refuses the migration. ${errorMessage(error)}`)
    case '42703':
      if (mentionsOwnTable(summary))
        return make('tables-outdated', `has another version of the Headrace tables: ${summary}. Run headrace migrate.`)
      break
    case '23505':
      if (/^headrace_(branch|decision)_/.test(constraint))
        return make(
          'gid-taken',
          constraint.startsWith('headrace_branch')
            ? 'has a marker under this gid: the branch was permanently refused, or the gid was used before.'
            : 'already has a decision under this gid: another decision was recorded first.',
        )
      break
  }
  if (/^(53|58|XX|F0|57)/.test(code)) return make('engine-failed', `answered ${phaseLabels[phase]} with an error: ${summary}${at}.${hint}`)
  return make('sql-failed', `${summary}${at}.${hint}`)
}

/**
 * Converts the error of a COMMIT after which the session has ended to 'transaction-unknown'. A pooler that has lost its
 * server connection may respond with any SQLSTATE, so the transaction may have committed. A 'gid-taken' error is
 * returned unchanged.
 */
export function lostInCommit(name: string, error: unknown): unknown {
  if (!HeadraceError.is(error) || error.code === 'gid-taken' || error.code === 'transaction-unknown') return error
  return postgresError(name, new Error(errorMessage(error.cause ?? error), { cause: error }), 'commit')
}

/**
 * Returns the names of the violated constraint, or null if the error is not a violation. Violations are SQLSTATE class
 * 23, including deferred constraints, and class 22, except for an invalid setting (22023) and an exhausted sequence
 * (2200H).
 */
function violatedNames(error: unknown, phase: QueryPhase): string[] | null {
  const code = sqlState(error)
  // Ignore SQLSTATE class 22 (invalid data) during COMMIT and PREPARE. Headrace sends its own statements together with them, and
  // the fence check fails deliberately by dividing by zero.
  if (code.startsWith('22')) return phase === 'statement' && code !== '22023' && code !== '2200H' ? [] : null
  // A value that is too large for an index also counts as invalid data.
  if (code === '54000') return phase === 'statement' && /^(?:index_form_tuple|_bt_)/.test(textFieldOf(error, 'routine')) ? [] : null
  const [constraint, table, column] = [textFieldOf(error, 'constraint'), textFieldOf(error, 'table'), textFieldOf(error, 'column')]
  if (!code.startsWith('23') || constraint.startsWith('headrace_') || table.startsWith('headrace_')) return null
  return [...(code === '23502' && column !== '' ? notNullNames(table, column) : []), ...(constraint === '' ? [] : [constraint])]
}

const mentionsOwnTable = (message: string): boolean => message.includes('headrace_')

function truncate(text: string, charactersMax: number): string {
  return text.length > charactersMax ? `${text.slice(0, charactersMax)}…` : text
}
