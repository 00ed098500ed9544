/**
 * The barrier protects a service that receives the calls of sagas, TCC and three-phase commit. It makes calls harmless
 * that are duplicated, late or out of order, or that have nothing to undo.
 *
 * Each call inserts a row into `saga_barrier`, in the same transaction as its changes. The row and the changes are
 * therefore committed together or not at all. With the TCC operations as an example:
 *
 * - A repeated call changes nothing, and receives the result of the first call.
 * - A `cancel` whose `try` never arrived is an *empty* compensation. It changes nothing, but inserts the row that the
 *   `try` would have inserted.
 * - A `try` that arrives after its `cancel` finds that row, and fails with 'call-late'.
 * - A `confirm` without a preceding `try` fails with 'call-early'.
 * - If a `confirm` and a `cancel` arrive concurrently, one of them runs and the other is refused.
 *
 * The *opening row*, which is the row of the `try`, serves as the lock of its branch. A `confirm` or `cancel` first
 * updates that row, and only then reads the other rows.
 *
 * The design is based on the sub-transaction barrier of DTM (https://dtm.pub).
 */
import type { Database } from '../../../databases/contract.ts'
import { checkNames } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Optional } from '../../../std/options/optional-members-type.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { singleValue } from '../../../std/net/repeated-header.ts'
import { gidPattern } from '../../../databases/participant-contract.ts'
import { StepRefused } from '../orchestrator/journal.ts'
import { scriptsOf } from '../../../connections/migration-scripts.ts'
import { barrierTables } from '../../../connections/user-tables/saga-log.ts'

export const callHeaders = Object.freeze({
  gid: 'headrace-gid',
  branch: 'headrace-branch',
  operation: 'headrace-operation',
  attempt: 'headrace-attempt',
})

const compensatedOperationOf = { undo: 'do', cancel: 'try', abort: 'can-commit' } as const
const precedingOperationOf = { 'confirm': 'try', 'pre-commit': 'can-commit', 'do-commit': 'can-commit' } as const
const compensationOf = { 'confirm': 'cancel', 'pre-commit': 'abort', 'do-commit': 'abort' } as const

type Compensation = keyof typeof compensatedOperationOf
type FollowUp = keyof typeof precedingOperationOf
export type CallOperation = 'do' | 'try' | 'can-commit' | Compensation | FollowUp

/** Returns 'try' for 'confirm', for example. Returns null if `operation` itself opens a branch. */
const openingOperationOf = (operation: CallOperation): string | null =>
  (({ ...compensatedOperationOf, ...precedingOperationOf }) as Readonly<Record<string, string>>)[operation] ?? null

const operations: ReadonlySet<string> = new Set([
  'do',
  'try',
  'can-commit',
  ...Object.keys(compensatedOperationOf),
  ...Object.keys(precedingOperationOf),
])

/** Identifies a call by its transaction, branch and operation, as read from the request headers. */
export interface BranchCall {
  readonly gid: string
  readonly branch: string
  readonly operation: CallOperation
  /** The attempt number, starting at 1. Intended for logging. */
  readonly attempt: number
}

/**
 * The result of `barrier`. `outcome` is `done` if the handler ran now, `repeated` if the call was handled earlier and
 * `answer` is its stored result, or `empty` if there was nothing to undo.
 */
export interface BarrierEnd<T> {
  readonly outcome: 'done' | 'repeated' | 'empty'
  readonly answer: T | undefined
}

const table = 'saga_barrier'
const branchPattern = /^[a-zA-Z][a-zA-Z0-9_-]{0,39}$/
const resultBytesMax = 65_536

const scripts = scriptsOf(barrierTables)
export const postgresBarrierSql = scripts.postgres
export const mysqlBarrierSql = scripts.mysql
export const sqliteBarrierSql = scripts.sqlite

/**
 * Reads the identity of a call from the request headers.
 *
 * ```ts
 * server.post('/debit', async (request) => {
 *   const { gid, branch, operation, attempt } = branchCall(request.headers)
 *   request.log.info({ gid, branch, operation, attempt }, 'received a call')
 * })
 * ```
 *
 * Throws 'call-invalid' if a header is missing or invalid.
 */
export function branchCall(headers: Readonly<Record<string, string | readonly string[] | undefined>>): BranchCall {
  const readHeader = (name: string): string => {
    const header = headers[name]
    if (header === undefined) throw new HeadraceError('call-invalid', `The header ${name} is missing.`)
    const value = singleValue(header)
    if (value.includes(', ')) throw new HeadraceError('call-invalid', `The header ${name} appears twice, with different values.`)
    return value
  }
  const gid = readHeader(callHeaders.gid)
  const branch = readHeader(callHeaders.branch)
  const operation = readHeader(callHeaders.operation)
  const attempt = readHeader(callHeaders.attempt)
  if (!gidPattern.test(gid))
    throw new HeadraceError('call-invalid', `The header ${callHeaders.gid} must be 1 to 60 characters from a-z, 0-9 and _.`)
  if (!branchPattern.test(branch)) throw new HeadraceError('call-invalid', `The header ${callHeaders.branch} is not the name of a branch.`)
  if (!operations.has(operation))
    throw new HeadraceError('call-invalid', `The header ${callHeaders.operation} must be one of ${[...operations].join(', ')}.`)
  if (!/^[1-9][0-9]{0,8}$/.test(attempt))
    throw new HeadraceError('call-invalid', `The header ${callHeaders.attempt} must be a number of at least 1.`)
  return { gid, branch, operation: operation as CallOperation, attempt: Number(attempt) }
}

/**
 * Executes `run` at most once for a call from a saga, a TCC transaction or a three-phase commit.
 *
 * ```ts
 * const call = branchCall(request.headers)
 * const cents = call.operation === 'undo' ? 500 : -500
 * const { outcome } = await transact((database) =>
 *   barrier(database, call, () => database.addMany('account', 'name', [{ name: 'ann', cents }])),
 * )
 * ```
 *
 * `run` executes in the open transaction of `database`, and its result is stored as JSON. If `run` throws, you must
 * roll back that transaction. No record of the call then remains.
 *
 * Throws 'call-late' or 'call-early' if the call is out of order, and 'result-invalid' if the result is not JSON of at
 * most 64 KiB.
 */
export async function barrier<T>(database: Database, call: BranchCall, run: () => T | Promise<T>): Promise<BarrierEnd<T>> {
  const { operation } = call
  const rowOperation = openingOperationOf(operation)
  const isEmptyCompensation = rowOperation !== null && (await lockOpeningRow(database, call, rowOperation))
  if (rowOperation !== null && !isEmptyCompensation) assertCallOrder(call, await readBranchRows(database, call))
  if (!(await insertRow(database, call, operation))) {
    const row = (await readBranchRows(database, call)).find((each) => each.operation === operation)
    if (row?.byOperation !== operation) throw lateCallError(call)
    return { outcome: 'repeated', answer: row.answer === null ? undefined : (JSON.parse(row.answer) as T) }
  }
  if (isEmptyCompensation) return { outcome: 'empty', answer: undefined }
  const result = await run()
  const text = result === undefined ? null : serializeResult(result, call)
  const { gid, branch } = call
  if (text !== null) await database.updateMany(table, ['gid', 'branch', 'operation'], [{ gid, branch, operation, answer: text }])
  return { outcome: 'done', answer: text === null ? undefined : (JSON.parse(text) as T) }
}

/**
 * Deletes the barrier's rows of the transactions whose last call arrived before the time `before`, in milliseconds
 * since the Unix epoch.
 *
 * ```ts
 * const monthAgo = Date.now() - 30 * 86_400_000
 * let deleted: number
 * do deleted = await transact((database) => pruneBarrier(database, monthAgo))
 * while (deleted > 0)
 * ```
 *
 * Returns the number of deleted rows. Retain the rows for longer than any call can be delayed.
 */
export async function pruneBarrier(database: Database, before: number, limit = 1_000): Promise<number> {
  const found = await database.sql<{ gid: string }>`select gid from saga_barrier group by gid having max(at) < ${before} limit ${limit}`
  const gids = found.map(({ gid }) => gid)
  // Check the age again under a lock, because new calls may have added rows since the first query.
  const rows = await database.selectIn<{ gid: string; at: number }>(table, 'gid', gids, { columns: ['gid', 'at'], lock: true })
  const fresh = new Set(rows.filter(({ at }) => Number(at) >= before).map(({ gid }) => gid))
  return database.deleteIn(
    table,
    'gid',
    gids.filter((gid) => !fresh.has(gid)),
  )
}

interface BarrierRow {
  readonly operation: string
  readonly byOperation: string
  readonly answer: string | null
}

async function insertRow(database: Database, { gid, branch, operation }: BranchCall, rowOperation: string): Promise<boolean> {
  const row = { gid, branch, operation: rowOperation, by_operation: operation, answer: null, at: Date.now() }
  return (await database.insertMany(table, [row], { onConflict: 'ignore' })) === 1
}

/**
 * If the opening call never arrived and this call is its compensation, inserts the row and returns true. The row is
 * updated, not just locked, so that under repeatable read a concurrent transaction with an older snapshot fails.
 */
async function lockOpeningRow(database: Database, call: BranchCall, rowOperation: string): Promise<boolean> {
  const { gid, branch, operation } = call
  const touchRow = () =>
    database.updateMany(table, ['gid', 'branch', 'operation'], [{ gid, branch, operation: rowOperation, at: Date.now() }])
  if ((await touchRow()) === 1) return false
  // The opening row is not committed. Refuse this call as too early, even though that commit may be about to happen.
  // Without the row's lock, a compensation could run concurrently with this call.
  if (!(operation in compensatedOperationOf)) throw earlyCallError(call)
  if (await insertRow(database, call, rowOperation)) return true
  // Another call has inserted the opening row since the update above, so lock that row now.
  await touchRow()
  return false
}

/**
 * On MySQL, a locking read would also lock the rows of other branches. No lock is needed, because every call that adds
 * a row holds the lock on the opening row.
 */
async function readBranchRows(database: Database, { gid, branch }: BranchCall): Promise<BarrierRow[]> {
  const rows = await database.selectIn(table, ['gid', 'branch'], [[gid, branch]], { lock: false })
  return rows.map((row) => ({
    operation: String(row['operation']),
    byOperation: String(row['by_operation']),
    answer: row['answer'] === null ? null : String(row['answer']),
  }))
}

/** Throws 'call-late' if the branch can no longer accept this call, and 'call-early' if the branch cannot accept it yet. */
function assertCallOrder(call: BranchCall, rows: readonly BarrierRow[]): void {
  const { gid, branch, operation } = call
  if (operation in compensatedOperationOf) {
    const followUpRow = rows.find((each) => each.operation in precedingOperationOf && each.operation !== 'pre-commit')
    if (followUpRow === undefined) return
    throw new HeadraceError('call-late', `${operation} of '${branch}' in ${gid} arrived after its ${followUpRow.operation}.`)
  }
  const followUp = operation as FollowUp
  const forward = rows.find((each) => each.operation === precedingOperationOf[followUp])
  if (forward === undefined) throw earlyCallError(call)
  if (forward.byOperation !== forward.operation || rows.some((each) => each.operation === compensationOf[followUp]))
    throw lateCallError(call)
}

function earlyCallError({ gid, branch, operation }: BranchCall): HeadraceError {
  return new HeadraceError(
    'call-early',
    `${operation} of '${branch}' in ${gid} arrived without a preceding ${precedingOperationOf[operation as FollowUp]}.`,
  )
}

function lateCallError({ gid, branch, operation }: BranchCall): HeadraceError {
  return new HeadraceError('call-late', `${operation} of '${branch}' in ${gid} arrived after the branch was undone.`)
}

function serializeResult(result: unknown, { branch }: BranchCall): string {
  let text: string | undefined
  try {
    text = JSON.stringify(result)
  } catch (error) {
    throw new HeadraceError('result-invalid', `The result of '${branch}' cannot be stored as JSON.`, { cause: error })
  }
  if (text !== undefined && Buffer.byteLength(text) <= resultBytesMax) return text
  throw new HeadraceError('result-invalid', `The result of '${branch}' must be JSON of at most ${resultBytesMax} bytes.`)
}

export type CallHandlers = Readonly<Optional<Record<CallOperation, (database: Database, call: BranchCall) => unknown>>>

export interface ReceiveOptions {
  /** The request headers, in the form that Node.js and Fastify provide. */
  readonly headers: Readonly<Record<string, string | readonly string[] | undefined>>
  /**
   * Must run `use` in one database transaction, and roll that transaction back if `use` throws.
   *
   * ```ts
   * transaction: (use) => coordinator.transaction({ databases: { wallet } }, (tx) => use(tx.databases.wallet)),
   * ```
   */
  transaction<T>(use: (database: Database) => Promise<T>): Promise<T>
  /**
   * The handler for each operation.
   *
   * ```ts
   * handlers: {
   *   do: (database) => database.addMany('account', 'name', [{ name: buyer, cents: -500 }]),
   *   undo: (database) => database.addMany('account', 'name', [{ name: buyer, cents: 500 }]),
   * },
   * ```
   *
   * A handler throws `StepRefused` to refuse the call.
   */
  readonly handlers: CallHandlers
}

export interface CallReply {
  readonly status: number
  readonly body: unknown
}

/**
 * Handles one call from a saga, TCC transaction or three-phase commit in one database transaction.
 *
 * ```ts
 * server.post<{ Body: { buyer: string } }>('/debit', async (request, reply) => {
 *   const name = request.body.buyer
 *   const { status, body } = await receiveCall({
 *     headers: request.headers,
 *     transaction: transact,
 *     handlers: {
 *       do: (database) => database.addMany('account', 'name', [{ name, cents: -500 }]),
 *       undo: (database) => database.addMany('account', 'name', [{ name, cents: 500 }]),
 *     },
 *   })
 *   return reply.code(status).send(body)
 * })
 * ```
 *
 * The call passes through `barrier`. Returns the HTTP status and the JSON body for the response. Never throws.
 */
export async function receiveCall(options: ReceiveOptions): Promise<CallReply> {
  try {
    checkNames('receiveCall', options, ['headers', 'transaction', 'handlers'])
    const { headers, transaction, handlers } = options
    const call = branchCall(headers)
    const handler = handlers[call.operation]
    if (handler === undefined) throw new HeadraceError('call-invalid', `This service has no handler for ${call.operation}.`)
    const { answer } = await transaction((database) => barrier(database, call, () => handler(database, call)))
    return { status: 200, body: answer ?? null }
  } catch (error) {
    if (StepRefused.is(error)) return { status: 409, body: { code: error.code, message: errorMessage(error) } }
    if (HeadraceError.is(error)) return { status: error.status, body: { code: error.code, message: error.message } }
    return { status: 500, body: { code: 'service-failed', message: 'The service failed.' } }
  }
}
