/**
 * SQLSTATE and the errors of `pg`, as errors of the table.
 * https://www.postgresql.org/docs/current/errcodes-appendix.html
 *
 * A message names the database, what was being done and the remedy. It never
 * holds a password: the client is never asked for its configuration.
 */
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, textFieldOf } from '../../std/errors/thrown.ts'
import { tableRefusedByPolicy } from './row-security.ts'
import { rowSecurityMessages } from './schema.ts'
import { stepsRefusedSqlState } from './migration-steps.ts'
import { tlsFailure } from '../tls.ts'
import { notNullNames, violationDetails } from '../constraint-violation.ts'

/** What was under way: some codes mean another thing at `prepare`, and a lost connection another thing at `commit`. */
export type QueryPhase = 'connect' | 'statement' | 'prepare' | 'commit' | 'read' | 'call'

interface PostgresError extends Error {
  readonly code?: string
  /** Where in the server it was raised. */
  readonly routine?: string
  /** Where in the text of the statement. */
  readonly position?: string
  readonly table?: string
  readonly constraint?: string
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

/** How a pool of `pg` says that no connection came free in time. */
export const poolTimeoutMessage = 'timeout exceeded when trying to connect'

export const sqlState = (error: unknown): string => textFieldOf(error, 'code')

/**
 * Whether a statement has caused an error whose SQLSTATE says that the server or the connection has failed. A function
 * may RAISE any SQLSTATE, and a zero character in a statement's text violates the protocol. The session survives both.
 */
function imitatesOutage(error: unknown): boolean {
  return (
    /^(?:exec_stmt_raise|pq_(?:get|copy)msg\w+)$/.test(textFieldOf(error, 'routine')) &&
    /^(?:08|25P|26|5[37]|E)/.test(sqlState(error)) &&
    !isFatal(error)
  )
}

const isFatal = (error: unknown): boolean => /^(FATAL|PANIC)/.test(textFieldOf(error, 'severity'))

/** Whether the connection is gone, or about to be: what was under way may have happened or not. */
export function isConnectionLost(error: unknown): boolean {
  if (imitatesOutage(error)) return false
  const code = sqlState(error)
  // Without a SQLSTATE it is the client's own: a socket error, or a connection that was ended.
  if (!/^[0-9A-Z]{5}$/.test(code) || /^E[A-Z]{4}$/.test(code)) return true
  // A server may translate the severity. Then the usual codes tell, and else the socket, which closes next.
  return isFatal(error) || /^(08|57P|25P0[34])/.test(code)
}

/** Whether the code of an error that ends a session tells more than that: why none is begun, or that the disk is full. */
function hasSpecificCause(code: string, phase: QueryPhase): boolean {
  return phase === 'connect' ? /^(0A|22|28|3D|42|53[123]00|55)/.test(code) : phase !== 'commit' && code === '53100'
}

/** Where the server finds out that it cannot use a planned statement any more; the same SQLSTATEs have other causes, too. */
const planRoutines: Readonly<Record<string, RegExp>> = {
  // Its table has changed.
  '0A000': /^RevalidateCachedQuery$/,
  // The type of a parameter was dropped.
  XX000: /^getType(Binary)?InputInfo$/,
}

/** What the server does not report: a statement that is kept has other types of parameters than it would get now. */
export class OutdatedParameters extends Error {
  /** As for other types of its result. */
  readonly code = '0A000'

  constructor() {
    super('the type of a parameter has changed')
  }
}

/** A statement that was planned before cannot be used any more, or it was closed (26000). */
export function isStalePlan(error: unknown): boolean {
  const code = sqlState(error)
  return (
    error instanceof OutdatedParameters || code === '26000' || planRoutines[code]?.test((error as PostgresError).routine ?? '') === true
  )
}

/** How the line begins in which a statement names the types it was made for: see `databases/postgres/methods/methods.ts`. */
export const typesCheck = 'where (true or exists (select from'
/** What it compares arrays of the types with. */
export const sameType = 'operator(pg_catalog.&&)'

/** How the statement begins that fails when a declared table has changed: see `databases/postgres/catalog/declared-tables.ts`. */
export const versionCheck = '/* table versions */ select (case when'

const typesLine = /\nwhere \(true or exists \(select from .*\n(and)?/

/** A column has another type or collation than the statement was made for, and that may be gone. */
function isTypeChange(error: unknown, statement: string | undefined): boolean {
  if (statement?.includes(typesCheck) !== true) return false
  const { code, position } = error as PostgresError
  if (code === '42P21') return position !== undefined
  // With a position it is the statement that names what is missing, and not a trigger.
  return code === '42883' ? errorMessage(error).includes('[] pg_catalog.&& ') : code === '42704' && position !== undefined
}

/** The `ctid` of the row at which a statement waited when it was ended. */
function lockedRowOf(error: unknown): string | undefined {
  return /^[^\n]*?(\(\d+, ?\d+\))/.exec(textFieldOf(error, 'where'))?.[1]?.replace(' ', '')
}

/** The table at whose row a statement waited when it was ended: `while locking tuple (0,1) in relation "product"`, in any language. */
function lockedTableOf(error: unknown): string | undefined {
  if (!/^(55P03|57014|40P01)$/.test(sqlState(error))) return undefined
  const [line = ''] = textFieldOf(error, 'where').split('\n')
  // Who is not the first in line for a parent is told only of the statement by which the server checks the foreign key.
  const parent = /SELECT 1 FROM (?:ONLY )?"[^"]+"\."([^"]+)" x WHERE .* FOR KEY SHARE OF x/.exec(line)?.[1]
  if (parent !== undefined) return sqlState(error) === '57014' ? undefined : parent
  const [, before = '', table, after = ''] = /^([^"«»]*)["«»]\s?([^"«»]+?)\s?["«»]([^"«»]*)$/.exec(line) ?? []
  return /\(\d+, ?\d+\)/.test(before + after) ? table : undefined
}

/** Whether the server itself takes no write. A function or a foreign table can raise the same code on one that does. */
export function isRefusedAsReadOnly(error: unknown): boolean {
  return sqlState(error) === '25006' && /^(?:PreventCommand|$)/.test(textFieldOf(error, 'routine'))
}

/** An error of PostgreSQL `name` in the words of Headrace. Errors that are ours already pass through. */
export function postgresError(name: string, error: unknown, phase: QueryPhase, statement?: string): HeadraceError {
  if (HeadraceError.is(error)) return error
  const constraint = textFieldOf(error, 'constraint')
  const code = sqlState(error)
  const lockedTable = lockedTableOf(error)
  const lockedRow = lockedTable === undefined ? undefined : lockedRowOf(error)
  const summary = truncate(errorMessage(error).split('\n')[0] ?? '', messageCharactersMax)
  const displayedSql = statement?.replace(typesLine, (_, and) => (and === undefined ? ' ' : ' where'))
  const at = displayedSql === undefined ? '' : ` in ${JSON.stringify(truncate(displayedSql, statementCharactersMax))}`
  const refusingTable = tableRefusedByPolicy(error)
  const rowSecurity = refusingTable === null ? null : rowSecurityMessages(refusingTable)
  const make = (entry: ErrorCode, message: string): HeadraceError =>
    new HeadraceError(entry, `PostgreSQL '${name}' ${message}`, {
      details: {
        database: name,
        ...(code === '' ? {} : { sqlState: code }),
        ...(constraint === '' ? {} : { constraint }),
        ...violationDetails(violatedNames(error, phase)),
        ...(lockedTable === undefined ? {} : { lockedTable }),
        ...(lockedRow === undefined ? {} : { lockedRow }),
        ...(phase === 'connect' ? { connecting: true } : {}),
      },
      cause: error,
    })

  if (imitatesOutage(error)) return make('sql-failed', `${summary}${at}.`)
  if (isConnectionLost(error) && !hasSpecificCause(code, phase)) {
    // No second try mends it, though no server has said it: the client gives up while it connects.
    if (summary.startsWith('SASL: SCRAM-SERVER-FIRST-MESSAGE: client password must be'))
      return make('engine-refused', 'requires a password, but its url has none.')
    if (phase === 'commit')
      return make('transaction-unknown', `was lost during COMMIT: ${summary}. The marker of the transaction shows whether it committed.`)
    const failure = tlsFailure(`PostgreSQL '${name}'`, summary, { database: name })
    if (failure !== null) return failure
    if (summary === poolTimeoutMessage)
      return make(
        'engine-timeout',
        'had no free connection in its pool before the timeout. Raise poolMax or connectTimeoutMs (for a queue or locks: connectionsMax or timeoutMs).',
      )
    // By `query_timeout` of the url, or of a pool of the user.
    if (summary === 'Query read timeout') return make('engine-timeout', `did not answer ${phaseLabels[phase]} in time.`)
    return make('engine-unavailable', `cannot be reached for ${phaseLabels[phase]}: ${summary}.`)
  }
  if (isStalePlan(error)) return make('sql-conflict', `can no longer use a prepared statement: ${summary}${at}.`)
  if (isTypeChange(error, statement)) return make('sql-conflict', `has a column whose type has changed: ${summary}${at}.`)
  if (code === '22P02' && statement?.startsWith(versionCheck) === true)
    return make('sql-conflict', 'has a table whose definition has changed.')
  switch (code) {
    case '40001':
    case '40P01':
      return make('sql-conflict', `aborted the transaction because of a conflict with another transaction: ${summary}${at}.`)
    case '55P03':
      return make(phase === 'statement' ? 'row-locked' : 'sql-busy', `kept ${phaseLabels[phase]} waiting for a lock: ${summary}${at}.`)
    case '57014':
      return make('engine-timeout', `did not finish ${phaseLabels[phase]} in time${at}.`)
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
      // PREPARE also runs deferred triggers, which may use up the locks.
      return phase === 'prepare' && /^(?:MarkAsPreparing)?$/.test(textFieldOf(error, 'routine'))
        ? make(
            'prepare-full',
            'has reached its limit of prepared transactions. Wait, or raise max_prepared_transactions and restart PostgreSQL.',
          )
        : make('engine-unavailable', `is out of memory: ${summary}.`)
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
  if (/^(53|58|XX|F0|57)/.test(code)) return make('engine-failed', `answered ${phaseLabels[phase]} with an error: ${summary}${at}.`)
  return make('sql-failed', `${summary}${at}.`)
}

/**
 * The error of a COMMIT with whose answer the session has ended. A pooler answers
 * with any SQLSTATE when it has lost the server: the transaction may be committed.
 */
export function lostInCommit(name: string, error: unknown): unknown {
  if (!HeadraceError.is(error) || error.code === 'gid-taken' || error.code === 'transaction-unknown') return error
  return postgresError(name, new Error(errorMessage(error.cause ?? error), { cause: error }), 'commit')
}

/** Class 23, also of a constraint that is deferred, and class 22 but for a wrong setting and a sequence at its end. */
function violatedNames(error: unknown, phase: QueryPhase): string[] | null {
  const code = sqlState(error)
  // With COMMIT and PREPARE go statements of Headrace, and the fence divides by zero.
  if (code.startsWith('22')) return phase === 'statement' && code !== '22023' && code !== '2200H' ? [] : null
  // A value that is too large for an index.
  if (code === '54000') return phase === 'statement' && /^(?:index_form_tuple|_bt_)/.test(textFieldOf(error, 'routine')) ? [] : null
  const [constraint, table, column] = [textFieldOf(error, 'constraint'), textFieldOf(error, 'table'), textFieldOf(error, 'column')]
  if (!code.startsWith('23') || constraint.startsWith('headrace_') || table.startsWith('headrace_')) return null
  return [...(code === '23502' && column !== '' ? notNullNames(table, column) : []), ...(constraint === '' ? [] : [constraint])]
}

const mentionsOwnTable = (message: string): boolean => message.includes('headrace_')

function truncate(text: string, charactersMax: number): string {
  return text.length > charactersMax ? `${text.slice(0, charactersMax)}…` : text
}
