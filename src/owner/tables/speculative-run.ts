/**
 * A *run* is one execution of one table command's handler against the row cache. The run buffers its writes privately,
 * and records its reads. Its result is used only if the rows that it read are still unchanged when the results are
 * checked in command order.
 *
 * Reads are resolved in rounds. Once the handler is idle, all pending reads are resolved together, in the order of the
 * calls. The handler's steps therefore interleave in the same way whether its rows come from memory or from the
 * database.
 */
import { isDate } from 'node:util/types'
import type { Submitted } from '../../app/command.ts'
import type { Row } from '../../databases/contract.ts'
import type { Selection } from '../../databases/selection-contract.ts'
import { copyDate } from '../../std/precise-dates.ts'
import { type Predicted, unknown } from '../../databases/table-contract.ts'
import type { Command } from '../command-state.ts'
import type { Fallback } from '../batch/cost-accounting.ts'
import { rowsIn, TableAccess, warnOfLateUse } from './table-access.ts'
import { findRowsMax } from './read-arguments.ts'
import { SelectionFilter } from './selection-filter.ts'
import { withChanges } from './selection-results.ts'
import { tooManyRows } from './read-handle.ts'
import { type BoundTable, reliesOnLocks } from './bound-table.ts'
import { idOf, type PredictedRow } from './bound-tables.ts'
import { type LookupResult, hasUnknown, isSameResult, type Lookup, reservationOf } from './lookups.ts'
import type { RowCache } from './row-cache.ts'
import { MissingRows } from './missing-rows.ts'
import { idTextOf, isGeneratedByEngine, isSameTable } from './reserved-ids.ts'
import { idSourceOf, idSourcesAdvancedBy } from './shared-sequences.ts'
import { standInsOf } from './stand-ins.ts'
import { isCertain, rowAfter, type Write } from './row-writes.ts'

interface Read {
  readonly lookup: Lookup
  /** The limit that the handler has passed to `find`. */
  readonly limit: number
  /** The number of the run's writes before this read. */
  readonly writeCount: number
  readonly lockCount: number
  /** Set to null once the read is resolved, so that the handler's copies of the rows can be freed. */
  resolve: ((value: unknown) => void) | null
  found: LookupResult | undefined
}

export class SpeculativeRun extends TableAccess {
  readonly command: Command
  readonly entry: Command['entry']
  /** Null until the handler has been called. */
  submitted: Submitted<unknown> | null = null
  readonly reads: Read[] = []
  writes: Write[] = []
  /** Set if the handler needs a value that only the database knows. The run's result is then discarded. */
  fallback: Fallback | null = null
  /** True once the run's result has been recorded. */
  isSettled = false
  /** True if the handler timed out, or if the shared `budget` ran out. */
  wasInterrupted = false
  /** The place of the command in its segment. */
  readonly #index: number
  readonly #budget: { work: number }
  readonly #cache: RowCache
  readonly #wake: () => void
  /** All reads from this index onwards are pending. */
  #resolvedCount = 0
  /** The last wave that locked a row which the handler has received. */
  #lockWave = 0
  /** The number of reads before one returned a row that the handler has created. That row is not locked until its write is sent. */
  #readsBeforeOwnRow = Number.POSITIVE_INFINITY
  /** The number of reads before the handler got a stand-in. Later reads may have made-up keys, and never reach the database. */
  #realReadCount = Number.POSITIVE_INFINITY
  /** The writes that a later read has shown to have no row. They must not reach a row that another transaction inserts. */
  #withoutRow: Set<Write> | null = null
  #idCalls: Map<BoundTable, number> | null = null
  /** The texts of the ids from `nextId` that the engine may give to another row. See `reserved-ids.ts`. */
  #generatedIds: Map<BoundTable, Set<string>> | null = null
  #result: unknown
  #hasFailed = false

  /** All handlers that start together share `budget`. `wake` is called when this handler ends or starts a read. */
  constructor(command: Command, index: number, cache: RowCache, budget: { work: number }, wake: () => void) {
    super(new MissingRows(false))
    this.#index = index
    this.#budget = budget
    this.command = command
    this.entry = command.entry
    this.#cache = cache
    this.#wake = wake
  }

  get hasPendingReads(): boolean {
    return this.#resolvedCount < this.reads.length
  }

  /** True if the handler has awaited the lock of a row whose insert is still buffered. */
  get hasUnsentLock(): boolean {
    return this.#lockWave > this.#cache.waves || this.#readsBeforeOwnRow !== Number.POSITIVE_INFINITY
  }

  /** True if the buffered writes of earlier commands must be sent before this run's writes are buffered. */
  get needsWave(): boolean {
    return this.#lockWave > this.#cache.waves && this.writes.some((write) => this.#needsLocksElsewhere(write))
  }

  get isCurrent(): boolean {
    for (const { lookup, found } of this.reads) if (found !== undefined && !isSameResult(this.#cache.peek(lookup), found)) return false
    return true
  }

  /** Returns what the handler returned, or throws what it threw. */
  result(): unknown {
    if (this.#hasFailed) throw this.#result
    return this.#result
  }

  /** Returns true if all rows that this run has read are cached. */
  requestReadsAgain(): boolean {
    let isCached = true
    for (const { lookup } of this.reads.slice(0, this.#realReadCount)) isCached = this.#cache.request(lookup) && isCached
    return isCached
  }

  /** Returns true if the cache has resolved the pending reads. Otherwise requests the missing rows. */
  resolveReads(): boolean {
    const { reads } = this
    let isResolvable = this.hasPendingReads
    for (let index = this.#resolvedCount; index < reads.length; index++) {
      const { lookup } = reads[index] as Read
      if (this.fallback !== null) {
        if (this.#cache.peek(lookup) === undefined) this.fail(null)
      } else if (!this.#cache.request(lookup)) isResolvable = false
    }
    if (!isResolvable) return false
    while (!this.isOver && this.#resolvedCount < reads.length) {
      const read = reads[this.#resolvedCount++] as Read
      read.found = this.#cache.peek(read.lookup)
      this.#lockWave = Math.max(this.#lockWave, this.#cache.lockWaveOf(read.lookup, read.found as LookupResult))
      const needsOwnLock = this.#resolvedCount > this.#readsBeforeOwnRow && isUnlocked(read)
      const value = needsOwnLock ? this.#fallBack('own-write', read.lookup.table) : this.#valueOf(read)
      if (!this.isOver) this.recordResult(read.lookup, read.writeCount, read.lockCount, value)
      if (read.lookup.kind === 'find') this.missingRows.recordFound(read.lookup.table, read.found as Row[], this.writeCount)
      if (!this.isOver) read.resolve?.(value)
      read.resolve = null
    }
    return true
  }

  interrupt(error: Error | null): void {
    if (this.isOver) return
    this.wasInterrupted = true
    this.fail(error)
  }

  get(table: BoundTable, where: Row): Promise<unknown> {
    return this.#read({ kind: 'get', table, where, filter: null, id: idOf(table, table.key, where), after: this.#lockWave })
  }

  find(table: BoundTable, selection: Selection): Promise<unknown> {
    const { limit } = selection
    // Each of the handler's own writes may take a row out of the list.
    const spare = limit > findRowsMax ? 0 : this.writes.filter(({ shape }) => shape.table === table && shape.method !== 'insert').length
    const filter = new SelectionFilter(
      table,
      'find',
      spare === 0 ? selection : { ...selection, limit: Math.min(limit + spare, findRowsMax) },
    )
    return this.#read({ kind: 'find', table, where: {}, filter, id: null, after: this.#lockWave }, limit)
  }

  count(table: BoundTable, selection: Selection): Promise<unknown> {
    return this.#read({
      kind: 'count',
      table,
      where: {},
      filter: new SelectionFilter(table, 'count', selection),
      id: null,
      after: this.#lockWave,
    })
  }

  nextId(table: BoundTable): Promise<unknown> {
    const source = idSourceOf(table)
    const nth = this.#idCalls?.get(source) ?? 0
    this.#idCalls = (this.#idCalls ?? new Map()).set(source, nth + 1)
    const after = reliesOnLocks(table) ? this.#lockWave : 0
    return this.#read({ kind: 'id', table, where: {}, filter: null, id: reservationOf(this.#index, nth), after })
  }

  protected override spend(work: number): void {
    this.#budget.work -= work
    if (this.#budget.work < 0) this.interrupt(null)
  }

  protected accept(write: Write): void {
    const needsOwnLock = this.#readsBeforeOwnRow !== Number.POSITIVE_INFINITY && this.#needsLocksElsewhere(write)
    if (needsOwnLock || this.#mayChangeRowOfTrigger(write) || this.#mayReadSequence(write)) this.#fallBack('own-write', write.shape.table)
    else this.writes.push(write)
  }

  /** The order of the buffered writes holds only within one database. */
  #needsLocksElsewhere(write: Write): boolean {
    return write.shape.table.spansDatabases && this.#cache.mustFollowLocks(write)
  }

  /** Returns true if a trigger's row may have taken an id from `nextId`, and neither `MissingRows` nor the database would notice. */
  #mayChangeRowOfTrigger({ shape: { table, method } }: Write): boolean {
    if (this.#generatedIds === null || method === 'insert' || !table.isSerializable) return false
    return (
      [...this.#generatedIds.keys()].some((each) => isSameTable(each, table)) &&
      this.writes.some(({ shape }) => shape.sideEffectFallback !== null)
    )
  }

  /** Returns true if a trigger may look at a sequence, as `currval` does, which has already given ids to later commands. */
  #mayReadSequence({ shape }: Write): boolean {
    return shape.sideEffectFallback !== null && [...(this.#idCalls?.keys() ?? [])].some(({ schema }) => schema.sequences !== null)
  }

  protected ended(result: unknown, hasFailed: boolean): void {
    this.#result = result
    this.#hasFailed = hasFailed
    const [doubt] = hasFailed ? [] : this.missingRows.doubts()
    if (doubt !== undefined) this.#fallBack('own-write', doubt.table)
    if (hasFailed) this.writes.length = 0
    else if (this.#withoutRow !== null) this.writes = this.writes.filter((write) => this.#withoutRow?.has(write) !== true)
    this.#wake()
  }

  #read(lookup: Lookup, limit = 0): Promise<unknown> {
    return new Promise((resolve) => {
      if (this.isOver) return
      this.reads.push({ lookup, limit, writeCount: this.writeCount, lockCount: this.missingRows.lockCount, resolve, found: undefined })
      this.#wake()
    })
  }

  #valueOf({ lookup, limit, writeCount, found }: Read): unknown {
    const { kind, table } = lookup
    const own: Write[] = []
    for (let index = 0; index < writeCount; index++) {
      const write = this.writes[index] as Write
      const isOnTable = write.shape.table === table
      if (write.shape.sideEffectFallback !== null || (isOnTable && (write.id === null || (kind === 'get' && lookup.id === null))))
        return this.#fallBack('own-write', write.shape.table)
      if (kind === 'id' && write.shape.createsRows && idSourcesAdvancedBy(write.shape.table, write.values).includes(idSourceOf(table)))
        return this.#fallBack('own-write', table)
      if (isOnTable && (kind !== 'get' || write.id === lookup.id)) own.push(write)
    }
    if (kind === 'id' && isGeneratedByEngine(table)) {
      // The database would not refuse an id that a trigger's row has taken.
      if (table.schema.rewritesWrites === true) return this.#fallBack('own-write', table)
      this.#generatedIds ??= new Map()
      this.#generatedIds.getOrInsertComputed(table, () => new Set<string>()).add(String(found))
    }
    if (kind === 'id')
      return table.schema.sequences !== null || own.every((write) => this.#isBelow(write, found))
        ? found
        : this.#fallBack('own-write', table)
    if (this.#hasTakenId(table, found)) return this.#fallBack('own-write', table)
    if (kind === 'get') {
      let row = found as PredictedRow | null
      for (const write of own) {
        if (row === null && !write.shape.createsRows) {
          // Alone, this write is sent, and the database may refuse its values.
          if (!isCertain(write)) return this.#fallBack('own-write', table)
          this.#withoutRow = (this.#withoutRow ?? new Set()).add(write)
        }
        row = rowAfter(write, row)
      }
      if (found === null && row !== null) this.#recordOwnRow(table, row)
      return row === null ? null : this.#copyOf(table, row)
    }
    const filter = lookup.filter as SelectionFilter
    const stored = found as readonly PredictedRow[] | number
    const result = own.length === 0 ? stored : withChanges(filter, stored, own, limit, (id) => this.#receivedRow(lookup, id))
    if (result === undefined) return this.#fallBack('own-write', table)
    if (typeof result === 'number') return result
    if (own.length > 0) {
      const storedIds = new Set(rowsIn(stored).map((row) => idOf(table, table.key, row)))
      for (const row of result) {
        const id = idOf(table, table.key, row) as string
        if (!storedIds.has(id) && !this.#receivedRow(lookup, id)) this.#recordOwnRow(table, row)
      }
    }
    if (result.length > findRowsMax) return this.fail(tooManyRows(table.schema.name, filter.selection))
    return result.slice(0, limit).map((row) => this.#copyOf(table, row))
  }

  /** Returns the stored row with this id, or null for none, if this run has read it and no other transaction can have changed it since. */
  #receivedRow(current: Lookup, id: string): PredictedRow | null | undefined {
    const { table } = current
    if (table.isSerializable && this.reads.some(({ lookup, found }) => found === null && lookup.table === table && lookup.id === id))
      return null
    const row = this.#cache.rowOf(table, id)
    const hasRow = ({ lookup, found }: Read): boolean =>
      (found === row || (Array.isArray(found) && found.includes(row))) &&
      (current.kind === 'find' || this.#cache.lockWaveOf(lookup, found as LookupResult) <= current.after)
    return row !== undefined && this.reads.some(hasRow) ? row : undefined
  }

  #recordOwnRow(table: BoundTable, row: PredictedRow): void {
    if (reliesOnLocks(table) && !this.#cache.isNewId(table, this.#index, row))
      this.#readsBeforeOwnRow = Math.min(this.#readsBeforeOwnRow, this.reads.length)
  }

  /** Returns true if a stored row has an id that this run got from `nextId`. */
  #hasTakenId(used: BoundTable, found: LookupResult | undefined): boolean {
    if (this.#generatedIds === null) return false
    const rows = rowsIn(found)
    return [...this.#generatedIds].some(([table, ids]) => isSameTable(table, used) && rows.some((row) => ids.has(idTextOf(table, row))))
  }

  /**
   * Returns true if the write creates no row, or a row with a key below the reserved `id`. Without a sequence, a
   * reserved id is only known to be higher than the keys of stored rows. It may collide with rows that the same handler
   * has inserted.
   */
  #isBelow({ shape, values }: Write, id: LookupResult | undefined): boolean {
    return !shape.createsRows || Number(values[shape.table.idColumn]) < Number(id)
  }

  /**
   * Returns a frozen row for the handler. An immutable row is shared between handlers, and any other row is copied. In
   * the copy, a column whose value only the database knows gets a getter, so that only a handler that reads this column
   * needs a fallback. See `stand-ins.ts`.
   */
  #copyOf(table: BoundTable, row: PredictedRow): PredictedRow {
    let isImmutable = true
    for (const name in row) isImmutable &&= row[name] === null || (typeof row[name] !== 'object' && row[name] !== unknown)
    if (isImmutable) return Object.freeze(row)
    const copy = Object.assign<Record<string, Predicted>, PredictedRow>({}, row)
    for (const name in copy) {
      const value = copy[name] === unknown ? standInsOf(row)?.[name] : copy[name]
      const own = typeof value === 'object' && value !== null ? copyValue(value) : value
      if (own === undefined) this.#fallBack(this.#reasonForUnknown(), table, name)
      else if (copy[name] !== unknown) copy[name] = own
      else Object.defineProperty(copy, name, { enumerable: true, get: () => this.#readUnknown(table, name, own) })
    }
    return Object.freeze(copy)
  }

  #readUnknown(table: BoundTable, column: string, standIn: Predicted): Predicted | undefined {
    if (this.isSettled) return void warnOfLateUse(`Reading '${column}' of the table '${table.schema.name}' gave undefined`)
    // The handler continues with cached rows, so that it can await the code that has read the column.
    this.#realReadCount = Math.min(this.#realReadCount, this.reads.length)
    this.fallback ??= { reason: this.#reasonForUnknown(), table: table.schema.name, detail: column }
    return standIn
  }

  #reasonForUnknown(): Fallback['reason'] {
    return this.reads.some(({ found }) => rowsIn(found).some(hasUnknown)) ? 'unknown-value' : 'own-write'
  }

  #fallBack(reason: Fallback['reason'], table: BoundTable, column: string | null = null): void {
    this.fallback ??= { reason, table: table.schema.name, detail: column }
    this.fail(null)
  }
}

/** Returns true if another transaction can still outdate the result of the read. */
const isUnlocked = ({ lookup: { kind, table }, found }: Read): boolean => kind !== 'get' || found === null || !table.isWritable

/** Besides dates and bytes, a row can contain the objects that MySQL's driver returns for spatial columns. */
function copyValue(value: Date | Uint8Array): Date | Uint8Array {
  if (isDate(value)) return copyDate(value)
  return value instanceof Uint8Array ? value.slice() : structuredClone(value)
}
