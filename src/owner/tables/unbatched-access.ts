/**
 * Accesses tables without batching, so each call is one statement. Queries use this access, and so does a command that
 * runs alone under a savepoint.
 */
import type { Tables } from '../../app/table.ts'
import type { ReadDatabase, Row } from '../../databases/contract.ts'
import type { Condition, Selection } from '../../databases/selection-contract.ts'
import type { NonNull } from '../../databases/table-contract.ts'
import { sortByKey } from './key-order.ts'
import { allowUnawaited } from '../../databases/sql/database-method-calls.ts'
import { countEach, selectEach } from '../../databases/sql/selections.ts'
import { findRowsMax } from './read-arguments.ts'
import { TableAccess, type ReadCall, rowsIn } from './table-access.ts'
import { ReadHandle, type TableReader, tooManyRows } from './read-handle.ts'
import { tablesOf } from './table-handle.ts'
import type { Batch } from '../../home/contract.ts'
import type { BoundTable } from './bound-table.ts'
import { type Binding, idOf } from './bound-tables.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { ambiguousNameError, type CheckContext, type Reruns, refuseSeveralPaths } from './reruns.ts'
import { awaitPreparedIds, preparedWaitOf } from './locks-across-databases.ts'
import { type BlindWrite, MissingRows } from './missing-rows.ts'
import { ReservedIds } from './reserved-ids.ts'
import { lockRows, needsLock, type ReadTable, select, sendWrites, type Write, type WriteListener } from './row-writes.ts'

async function getRow(table: ReadTable, key: Row, followsLock = false): Promise<Row | null> {
  const { name, isView = false } = table.schema
  const [row, second] = await select(table, [key], isView ? 2 : undefined, followsLock)
  if (isView && second !== undefined)
    throw new HeadraceError(
      'table-invalid',
      `get() on '${name}' has found several rows with the same key (${table.key.join(', ')}). Declare a key that is unique, or use find().`,
    )
  return row === undefined ? null : Object.freeze(row)
}

async function findRows(table: ReadTable, selection: Selection, waitsForWriters = false): Promise<Row[]> {
  const { database, schema, key, isWritable } = table
  const [rows = []] = await selectEach(database, schema.name, [selection], { lock: isWritable, rowKey: key, waitsForWriters })
  if (rows.length > findRowsMax) throw tooManyRows(schema.name, selection)
  return (selection.order.length === 0 ? sortByKey(rows, table) : rows).map((row) => Object.freeze(row))
}

const countRows = async ({ database, schema }: ReadTable, selection: Selection, waitsForWriters = false): Promise<unknown> =>
  (await countEach(database, schema.name, [selection], { waitsForWriters }))[0]

/** A query may end with the first of several failed reads, and never await the others. */
const queryReader: TableReader<ReadTable> = {
  get: (table, key) => allowUnawaited(getRow(table, key)),
  find: (table, selection) => allowUnawaited(findRows(table, selection)),
  count: (table, selection) => allowUnawaited(countRows(table, selection)),
}

type OnRead = (table: Tables[string], conditions: readonly Condition[]) => void

function reportingReader(declared: Tables[string], onRead: OnRead): TableReader<ReadTable> {
  const select = (method: 'find' | 'count') => (table: ReadTable, selection: Selection) => {
    onRead(declared, selection.conditions)
    return queryReader[method](table, selection)
  }
  return {
    get(table, key) {
      onRead(
        declared,
        Object.entries(key).map(([column, value]) => ({ column, operator: '=', values: [value as NonNull] })),
      )
      return queryReader.get(table, key)
    },
    find: select('find'),
    count: select('count'),
  }
}

export function readHandles(
  query: object,
  tables: Tables,
  databaseOf: (name: string) => ReadDatabase,
  onRead?: OnRead,
): Record<string, unknown> {
  const handles = Object.entries(tables).map(([name, declared]) => {
    // A query does not read the catalog, so any `readOnly` table may be a view.
    const schema = { name: declared.name, isView: declared.options.readOnly === true }
    const table: ReadTable = { database: databaseOf(declared.database.name), schema, key: declared.keyColumns, isWritable: false }
    return [name, new ReadHandle(declared, null, table, onRead === undefined ? queryReader : reportingReader(declared, onRead), query)]
  })
  return Object.fromEntries(handles)
}

/**
 * Calls a handler and sends each of its writes immediately. The batch records a failed write, so the handler never sees
 * that error. `hasSql` is true if the handler can also write with SQL.
 *
 * Resolves with a function that checks the run, and then returns what the handler has returned, or throws what it threw.
 */
export async function runUnbatched<T>(
  batch: Batch,
  bindings: readonly Binding[],
  { hasSql, reruns, onWrite }: { readonly hasSql: boolean; readonly reruns: Reruns; readonly onWrite: WriteListener | undefined },
  handler: (tables: object) => Promise<T> | T,
): Promise<(context: CheckContext) => Promise<T>> {
  const missingRows = new MissingRows(hasSql || bindings.some(({ table }) => table.schema.readHasEffects === true), reruns.isTrial)
  const access = new UnbatchedAccess(batch, missingRows, reruns, preparedWaitOf(bindings.map(({ table }) => table)), onWrite)
  for (const { table } of bindings) if (reruns.locksEarly(table)) access.lockFirst(table)
  access.start(() => handler(tablesOf(bindings, access)))
  const { result, hasFailed } = await access.end.promise
  const atRisk = missingRows.tablesAtRisk()
  // Other runs need not wait for their writes.
  if (atRisk.length > 0 || missingRows.doubts().length > 0) await Promise.all(access.statements)
  const doubts = missingRows.doubts()
  return async (context) => {
    await access.ids.settle()
    for (const table of await Promise.all(access.hiddenTables)) if (table !== null) throw ambiguousNameError(table)
    for (const table of atRisk) refuseSeveralPaths(table, context.batch)
    // A run with a failed statement is rolled back anyway.
    if (doubts.length > 0 && context.batch.failure === null) await reruns.settle(doubts, context)
    if (hasFailed) throw result
    return result as T
  }
}

async function sendAndCount(write: Write | BlindWrite): Promise<void> {
  const { shape, values } = write
  const { table } = shape
  // A trigger may change a row instead of deleting it, and the database then counts no row.
  const mayKeepRow = 'count' in write && shape.method === 'delete' && table.schema.sideEffects !== null && table.schema.isLockable === true
  const [count, kept] = await Promise.all([sendWrites(shape, [values]), mayKeepRow ? select(table, [values]) : []])
  if ('count' in write) write.count = Number(count) + kept.length
}

function mayAffect({ shape, id }: Write, { kind, table, where }: ReadCall): boolean {
  if (shape.sideEffectFallback !== null || table.schema.isView === true) return shape.table.database === table.database
  if (shape.table !== table || kind === 'id') return false
  return kind !== 'get' || id === null || (idOf(table, table.key, where) ?? id) === id
}

class UnbatchedAccess extends TableAccess {
  readonly end = Promise.withResolvers<{ readonly result: unknown; readonly hasFailed: boolean }>()
  /** The statements that the handler does not await. They never reject, because the batch records their failures. */
  readonly statements: Promise<void>[] = []
  /** For each call on a table with two names: the table, if the search path has hidden it. */
  readonly hiddenTables: Promise<BoundTable | null>[] = []
  readonly ids: ReservedIds
  readonly #batch: Batch
  readonly #reruns: Reruns
  readonly #usedTables = new Set<BoundTable>()
  readonly #awaitPrepared: (() => Promise<unknown>) | null
  readonly #onWrite: WriteListener | undefined
  /** `index` is the write's place in `statements`. */
  readonly #failedWrites: { readonly write: Write; readonly index: number }[] = []
  /** By the name of a database: resolves once it has answered all writes so far. A read need not wait for other databases. */
  readonly #written = new Map<string, Promise<unknown>>()
  #pendingReads = 0

  constructor(
    batch: Batch,
    missingRows: MissingRows,
    reruns: Reruns,
    awaitPrepared: (() => Promise<unknown>) | null,
    onWrite?: WriteListener,
  ) {
    super(missingRows)
    this.#onWrite = onWrite
    this.#batch = batch
    this.#awaitPrepared = awaitPrepared
    this.#reruns = reruns
    this.ids = new ReservedIds(reruns.ids)
  }

  get hasPendingReads(): boolean {
    return this.#pendingReads > 0
  }

  get(table: BoundTable, key: Row): Promise<unknown> {
    return this.#read({ kind: 'get', table, where: key }, () => getRow(table, key, this.#followsLock(table)))
  }

  find(table: BoundTable, selection: Selection): Promise<unknown> {
    return this.#read({ kind: 'find', table, where: {} }, () => findRows(table, selection, this.#followsLock(table)))
  }

  count(table: BoundTable, selection: Selection): Promise<unknown> {
    return this.#read({ kind: 'count', table, where: {} }, () => countRows(table, selection, this.#followsLock(table)))
  }

  nextId(table: BoundTable): Promise<unknown> {
    const reserve = async () => (await Promise.all([this.#followsLock(table) && awaitPreparedIds(table), this.ids.next(table)]))[1]
    return this.#read({ kind: 'id', table, where: {} }, reserve)
  }

  protected accept(write: Write | BlindWrite): void {
    const { shape, values } = write
    this.#beforeCall(shape.table)
    this.#onWrite?.(write)
    this.ids.write(write, () => {
      // An earlier lock on the key may belong to a table of another search path.
      if (needsLock(write)) lockRows(shape.table, [values]).catch(() => undefined)
      const index = this.statements.length
      const sent = sendAndCount(write).catch(() => void this.#failedWrites.push({ write, index }))
      this.statements.push(sent)
      const { databaseName } = shape.table
      this.#written.set(databaseName, Promise.all([this.#written.get(databaseName), sent]))
    })
  }

  protected ended(result: unknown, hasFailed: boolean): void {
    this.end.resolve({ result, hasFailed })
  }

  /** Locks the rows that earlier runs have put in doubt. Called at the handler's first call on the table, at the latest. */
  lockFirst(table: BoundTable): void {
    if (this.#usedTables.has(table)) return
    this.#usedTables.add(table)
    for (const key of this.#reruns.keysToLock(table)) {
      const record = (rows: Row[]) => (rows.length > 0 ? this.missingRows.recordLockedFirst(table, key) : undefined)
      this.statements.push(select(table, [key]).then(record, () => undefined))
    }
  }

  #beforeCall(table: BoundTable): void {
    const isHidden = table.qualifiedName === null ? undefined : table.catalog.isHidden?.(table.database, table.schema)
    if (isHidden !== undefined) this.hiddenTables.push(isHidden.then((is) => (is ? table : null)).catch(() => null))
    this.lockFirst(table)
  }

  #followsLock(table: BoundTable): boolean {
    return table.spansDatabases && this.missingRows.lockCount > 0
  }

  /** As in a batched run, a failed read ends the handler, so it cannot catch the error and go on to accept or reject. */
  #read(call: ReadCall, read: () => Promise<unknown>): Promise<unknown> {
    return new Promise((resolve) => {
      if (this.isOver) return
      this.#beforeCall(call.table)
      const { writeCount } = this
      const { lockCount } = this.missingRows
      this.#pendingReads += 1
      const sentCount = this.statements.length
      Promise.all([read(), this.#written.get(call.table.databaseName)]).then(
        ([value]) => {
          // Unlike PostgreSQL, the other engines answer a read after a refused write, whose effect the result then lacks.
          const lacksWrite = this.#failedWrites.some(({ write, index }) => index < sentCount && mayAffect(write, call))
          if (lacksWrite && this.#batch.failure !== null) return this.fail(this.#batch.failure)
          this.#pendingReads -= 1
          this.recordResult(call, writeCount, lockCount, value)
          if (call.kind === 'find') this.missingRows.recordFound(call.table, value as Row[], this.writeCount)
          if (this.isOver) return
          if (this.missingRows.lockCount > lockCount) this.#awaitPrepared?.().catch(() => undefined)
          this.ids.afterRead(call.table, rowsIn(value))
          resolve(value)
        },
        (error: unknown) => this.fail(error),
      )
    })
  }
}
