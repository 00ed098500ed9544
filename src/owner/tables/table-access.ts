/**
 * The base class for one execution of a command's handler, either batched (speculative-run.ts) or alone
 * (unbatched-access.ts). An execution ends when its handler returns or throws, or when `fail` is called. After that, the
 * promises of the handler's table reads never settle, so code that the handler did not await neither continues nor
 * rejects.
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { Selection } from '../../databases/selection-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { escapeForDisplay } from '../../std/text/escape.ts'
import { isThenable } from '../../std/async/thenable.ts'
import type { BoundTable } from './bound-table.ts'
import type { MissingRows } from './missing-rows.ts'
import type { Write } from './row-writes.ts'
import type { SnapshotCheck } from './snapshot-check.ts'

/** These limits on one execution stop a handler that is in an endless loop. */
const readsMax = 10_000
const writesMax = 100_000
const foundRowsMax = 100_000

export interface ReadCall {
  readonly kind: 'get' | 'find' | 'count' | 'id'
  readonly table: BoundTable
  /** The key for `get`, and otherwise empty. */
  readonly where: Row
}

export const rowsIn = (result: unknown): readonly Row[] => (typeof result === 'object' && result !== null ? ([result].flat() as Row[]) : [])

export abstract class TableAccess {
  isOver = false
  snapshotCheck: SnapshotCheck | null = null
  /** A write is counted when it is passed to `accept`. */
  protected writeCount = 0
  #hasReturned = false
  #reads = 0
  #writes = 0
  #foundRows = 0
  protected readonly missingRows: MissingRows

  constructor(missingRows: MissingRows) {
    this.missingRows = missingRows
  }

  abstract readonly hasPendingReads: boolean
  abstract get(table: BoundTable, key: Row): Promise<unknown>
  abstract find(table: BoundTable, selection: Selection): Promise<unknown>
  abstract count(table: BoundTable, selection: Selection): Promise<unknown>
  abstract nextId(table: BoundTable): Promise<unknown>
  protected abstract accept(write: Write): void
  /** Called once, with the handler's return value or with the error that ended the handler. */
  protected abstract ended(result: unknown, hasFailed: boolean): void

  start(handler: () => unknown): void {
    try {
      const result = handler()
      if (isThenable(result))
        result.then(
          (value) => this.#return(value),
          (error: unknown) => this.fail(error),
        )
      else this.#return(result)
    } catch (error) {
      this.fail(error)
    }
  }

  /** Ends the execution with this error, whatever the handler does afterwards. */
  fail(error: unknown): void {
    if (this.isOver) return
    this.isOver = true
    this.ended(error, true)
  }

  write(requested: Write): void {
    if (this.isOver) {
      if (this.#hasReturned) warnOfLateUse(`${requested.shape.method}() on the table '${requested.shape.table.schema.name}' was ignored`)
      return
    }
    const refusal = this.snapshotCheck?.recordWrite(requested)
    if (refusal) return this.fail(refusal)
    const write = this.missingRows.protect(requested, this.writeCount)
    if (write === null) return
    this.writeCount += 1
    this.accept(write)
  }

  /** Called with the result of each table read. The counts of writes and of locks are those from the start of the read. */
  protected recordResult(read: ReadCall, writeCount: number, lockCount: number, result: unknown): void {
    const { kind, table, where } = read
    if (this.snapshotCheck !== null && kind !== 'id') {
      const rows = rowsIn(result)
      const refusal = this.snapshotCheck.recordRead(table, kind === 'get' ? where : null, rows, lockCount, this.missingRows.lockCount)
      if (refusal !== null) this.fail(refusal)
    }
    if (kind === 'find') {
      const { length } = result as Row[]
      this.#foundRows += length
      this.spend(length)
      if (this.#foundRows > foundRowsMax) this.fail(limitError(`found more than ${foundRowsMax} rows`))
    } else if (kind === 'get') this.missingRows.recordRead(read, result === null, writeCount, lockCount)
    else if (kind === 'id') this.missingRows.recordId(table, result as SqlValue, writeCount)
  }

  /** Deducts from the work budget: 1 for each call of a table method, and 1 for each row that `find` returns. */
  protected spend(_work: number): void {}

  /** Fails the handler if it exceeds its limit of reads or writes. */
  countCall(isWrite: boolean): void {
    this.spend(1)
    if (isWrite ? ++this.#writes <= writesMax : ++this.#reads <= readsMax) return
    const error = limitError(`made more than ${isWrite ? `${writesMax} writes` : `${readsMax} reads`}`)
    this.fail(error)
    // Beyond the limit, reads never settle. That stops a loop that awaits them, even if it catches errors. A loop that
    // awaits nothing can only be stopped by throwing an error.
    if (isWrite || this.#reads > 2 * readsMax) throw error
  }

  #return(result: unknown): void {
    if (this.isOver) return
    if (this.hasPendingReads) {
      const message = 'The handler returned before one of its reads had finished. Await every get(), find(), count() and nextId().'
      this.fail(new HeadraceError('table-misused', message))
      return
    }
    this.isOver = true
    this.#hasReturned = true
    this.ended(result, false)
  }
}

const limitError = (what: string): HeadraceError =>
  new HeadraceError('table-limit', `The handler ${what}. End its loop, or split the work into several commands.`)

const warned = new Set<string>()

/** Throwing instead would crash the process, because code that runs after its handler has returned is not awaited. */
export function warnOfLateUse(effect: string): void {
  const message = `${effect}, because its handler had already returned. Await all work before the handler returns.`
  if (warned.has(message)) return
  warned.add(message)
  process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_LATE_WRITE' })
}
