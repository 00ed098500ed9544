/**
 * The receiving side of sagas, TCC and three-phase commit: what makes calls that
 * come twice, late, out of order, or for nothing, harmless.
 *
 *   await coordinator.transaction({ databases: { wallet } }, ({ databases }) =>
 *     barrier(databases.wallet, branchCall(request.headers), async () => { … change databases.wallet … }))
 *
 * Each call leaves a row in `saga_barrier`, in the transaction of what it changes:
 * both are there, or neither.
 *
 * - a call that comes again changes nothing, and gets the first answer;
 * - a cancel for a try that never came is *empty*: it changes nothing, and takes
 *   the place of the try;
 * - a try that comes after its cancel finds its place taken: 'call-late';
 * - a confirm of what was never tried is refused: 'call-early';
 * - of a confirm and a cancel that come at once, one runs, and the other is refused.
 *
 * The row of the try is the lock of its branch: what confirms or cancels the try
 * changes that row first, and reads the others then.
 *
 * The idea is that of the sub-transaction barrier of DTM (https://dtm.pub).
 */
import type { Database } from '../../databases/contract.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Optional } from '../../std/options/optional.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { singleValue } from '../../std/net/repeated-header.ts'
import { gidPattern } from '../../databases/participant-contract.ts'
import { StepRefused } from '../orchestrator/journal.ts'
import { scriptsOf } from '../../connections/migration-scripts.ts'
import { barrierTables } from '../../connections/user-tables/saga-log.ts'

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

/** The call that this one follows or takes back; null for one that begins a branch. */
const openingOperationOf = (operation: CallOperation): string | null =>
  (({ ...compensatedOperationOf, ...precedingOperationOf }) as Readonly<Record<string, string>>)[operation] ?? null

const operations: ReadonlySet<string> = new Set([
  'do',
  'try',
  'can-commit',
  ...Object.keys(compensatedOperationOf),
  ...Object.keys(precedingOperationOf),
])

/** Which call of which branch this is, as the headers say. */
export interface BranchCall {
  readonly gid: string
  readonly branch: string
  readonly operation: CallOperation
  /** From 1; for logs. */
  readonly attempt: number
}

/** `done`: it ran now. `repeated`: it ran before, with this answer. `isEmptyCompensation`: there was nothing to undo. */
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

/** Reads the headers of a call. Throws 'call-invalid'. */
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
 * Runs `run` once for a call, in the transaction of `database`. What `run` throws
 * must undo that transaction; the barrier then has seen nothing. The answer is
 * kept as JSON. Throws 'call-late', 'call-early', and 'result-invalid' for an
 * answer that is no JSON of at most 64 KiB.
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

/** Drops what is known of transactions whose last call came before this moment (milliseconds since 1970). Returns how many. Keep more than the time in which a call may still be on its way. */
export async function pruneBarrier(database: Database, before: number, limit = 1_000): Promise<number> {
  const found = await database.sql<{ gid: string }>`select gid from saga_barrier group by gid having max(at) < ${before} limit ${limit}`
  const gids = found.map(({ gid }) => gid)
  // Calls may have come since then.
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
 * Keeps the row of the call that this one follows or takes back until the
 * transaction ends. Answers whether that call never came, and its place was taken.
 *
 * The row is changed, not just locked: a transaction that sees the database as it
 * was before cannot go on then (repeatable read).
 */
async function lockOpeningRow(database: Database, call: BranchCall, rowOperation: string): Promise<boolean> {
  const { gid, branch, operation } = call
  const touchRow = () =>
    database.updateMany(table, ['gid', 'branch', 'operation'], [{ gid, branch, operation: rowOperation, at: Date.now() }])
  if ((await touchRow()) === 1) return false
  // The call that it follows may be about to commit. Without its row, what takes that call back could run beside this one.
  if (!(operation in compensatedOperationOf)) throw earlyCallError(call)
  if (await insertRow(database, call, rowOperation)) return true
  // It came in between.
  await touchRow()
  return false
}

/** Without a lock: on MySQL that would be one on the rows of other branches, too. Whoever adds a row holds the place. */
async function readBranchRows(database: Database, { gid, branch }: BranchCall): Promise<BarrierRow[]> {
  const rows = await database.selectIn(table, ['gid', 'branch'], [[gid, branch]], { lock: false })
  return rows.map((row) => ({
    operation: String(row['operation']),
    byOperation: String(row['by_operation']),
    answer: row['answer'] === null ? null : String(row['answer']),
  }))
}

/** Throws when the branch cannot take this call any more, or not yet. */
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
  /** Of the request, as Node and Fastify give them. */
  readonly headers: Readonly<Record<string, string | readonly string[] | undefined>>
  /** Runs what it is given in one transaction, and undoes that when it throws. */
  transaction<T>(use: (database: Database) => Promise<T>): Promise<T>
  /** What to do for each operation. Throw StepRefused to say no. */
  readonly handlers: CallHandlers
}

export interface CallReply {
  readonly status: number
  readonly body: unknown
}

/**
 * Answers one call, behind the barrier, in one transaction: status and JSON for
 * the reply. Never throws.
 *
 *   server.post('/wallet', async (request, reply) => {
 *     const { status, body } = await receiveCall({ headers: request.headers, transaction, handlers: { try, confirm, cancel } })
 *     return reply.code(status).send(body)
 *   })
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
