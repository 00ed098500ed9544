/**
 * Caches the rows that one segment uses, including the changes of the commands accepted so far. The cache predicts the
 * effect of each accepted write, and evicts rows if it cannot. A *wave* is one round trip that sends the pending writes
 * and reads all requested rows.
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import { unknown } from '../../databases/table-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Fallback } from '../batch/cost-accounting.ts'
import { CachedTable } from './cached-table.ts'
import type { BoundTable } from './bound-table.ts'
import { idOf, type PredictedRow } from './bound-tables.ts'
import { awaitPreparedIds } from './locks-across-databases.ts'
import { hasUnknown, type Lookup, type LookupResult, textOf } from './lookups.ts'
import { asInsert } from './missing-rows.ts'
import { idValue } from './reserved-ids.ts'
import { afterSideEffects, needsLock, rowAfter, select, shapeOf, type Write, type WriteListener } from './row-writes.ts'
import type { SelectionFilter } from './selection-filter.ts'
import { readSelections } from './selection-reads.ts'
import { type Change, changeOf } from './selection-results.ts'
import { idSourceOf, idSourcesAdvancedBy } from './shared-sequences.ts'
import { WriteBuffer } from './write-buffer.ts'

/** A batch whose segment needs more rows is split. */
const segmentRowsMax = 250_000

export class RowCache {
  lastEvictionReason: Fallback | null = null
  writeCount = 0
  /** True once the first runs have ended. See `CachedSelections.plan`. */
  isValidating = false
  waves = 0
  readonly #tables = new Map<BoundTable, CachedTable>()
  readonly #writeBuffer = new WriteBuffer()
  /** The keys that the next wave prefetches, by table and row id. See `prefetch-predictor.ts`. */
  readonly #prefetched = new Map<BoundTable, Map<string, Row>>()
  readonly #awaitPrepared: (() => Promise<unknown>) | null
  #rowsRead = 0

  /** `awaitPrepared` runs before the statements that follow a wave. See `locks-across-databases.ts`. */
  constructor(awaitPrepared: (() => Promise<unknown>) | null) {
    this.#awaitPrepared = awaitPrepared
  }

  /** Returns undefined if the rows must first be read from the database. */
  peek(lookup: Lookup): LookupResult | undefined {
    return this.#cacheFor(lookup).peek(lookup)
  }

  /** See `CachedTable.lockWaveOf`. */
  lockWaveOf(lookup: Lookup, found: LookupResult): number {
    return this.#cacheOf(lookup.table).lockWaveOf(lookup, found)
  }

  /** Adds the lookup to the next wave, unless its result is cached and fresh, in which case it returns true. */
  request(lookup: Lookup): boolean {
    const cache = this.#cacheFor(lookup)
    if (cache.isFresh(lookup)) return true
    cache.requested.push(lookup)
    return false
  }

  readonly prefetch = (table: BoundTable, where: Row): void => {
    const id = idOf(table, table.key, where)
    if (id !== null) this.#prefetched.getOrInsertComputed(table, () => new Map<string, Row>()).set(id, where)
  }

  /** True if the row has an id that the command with this index has got from `nextId`. */
  isNewId(table: BoundTable, index: number, row: PredictedRow): boolean {
    return this.#cacheOf(idSourceOf(table)).commandOf(row[table.idColumn]) === index
  }

  rowOf(table: BoundTable, id: string): PredictedRow | undefined {
    return this.#cacheOf(table).rows.get(id) ?? undefined
  }

  get hasRequestedSelections(): boolean {
    return [...this.#tables.values()].some(({ requested }) => requested.some(({ filter }) => filter !== null))
  }

  clearRequested(): void {
    for (const cache of this.#tables.values()) if (cache.requested.length > 0) cache.requested = []
  }

  /** Runs one wave. Some lookups may need another wave. Do not call `commit` until the promise has settled. */
  async load(): Promise<void> {
    this.waves += 1
    const writes = this.#writeBuffer.send()
    const reads: Promise<() => number>[] = []
    const reservations: [BoundTable, Lookup[]][] = []
    for (const [table, cache] of this.#tables) {
      if (cache.requested.length === 0) continue
      // Any handler that has a lock from an earlier wave may use the results.
      const waitsForWriters = table.spansDatabases && this.waves > 1
      const filters: SelectionFilter[] = []
      const groupOf = (lookup: Lookup): string =>
        lookup.kind === 'get' && (lookup.id === null || cache.readsAlone) ? textOf(lookup) : lookup.kind
      for (const lookups of Map.groupBy(cache.requested, groupOf).values()) {
        const distinct = () => [...new Map(lookups.map((lookup) => [lookup.id, lookup])).values()]
        if (lookups[0].kind === 'id') reservations.push([table, distinct()])
        else if (lookups[0].kind === 'get') reads.push(this.#read(table, distinct(), waitsForWriters))
        else for (const { filter } of lookups) filters.push(filter as SelectionFilter)
      }
      const wave = { number: this.waves, rowsMax: segmentRowsMax, waitsForWriters }
      if (filters.length > 0) reads.push(...readSelections(table, cache, cache.selections.plan(filters, this.isValidating), wave))
      cache.requested = []
    }
    for (const [table, keys] of this.#prefetched) {
      const selected = select(table, [...keys.values()], undefined, false, true)
      reads.push(selected.then((rows) => () => this.#cacheOf(table).storeFound(rows, this.waves).length))
    }
    this.#prefetched.clear()
    for (const [table, lookups] of reservations) reads.push(this.#reserve(table, lookups))
    // A failed statement must leave nothing in the cache, so the results are stored only after all statements have succeeded.
    const [stores] = await Promise.all([Promise.all(reads), ...writes])
    for (const store of stores) this.#rowsRead += store()
    if (this.#awaitPrepared !== null) this.#writeBuffer.addBarrier(this.#awaitPrepared)
    if (this.#rowsRead > segmentRowsMax)
      throw new HeadraceError('table-limit', `The handler read more than ${segmentRowsMax} rows. Split the work into several commands.`)
  }

  /** See `WriteBuffer.addBarrier`. */
  addBarrier(action: () => Promise<unknown>): void {
    this.#writeBuffer.addBarrier(action)
  }

  flush(): Promise<unknown> {
    return Promise.all(this.#writeBuffer.send())
  }

  /**
   * Applies the writes of an accepted command to the cache, and buffers them. `index` is the place of the command in
   * its segment. If `keepsOrder` is true, a write that `mustFollowLocks` overtakes no earlier one. `onWrite` gets each
   * write with its row, as far as that is known.
   */
  commit(writes: readonly Write[], index: number, keepsOrder: boolean, onWrite?: WriteListener): void {
    // A trigger may read the id that the session has generated last, so the command's earlier new rows keep their place.
    const lastWithEffects = writes.findLastIndex(({ shape }) => shape.keepsPlace)
    let earlierFallback: Fallback | null = null
    for (let nth = 0; nth < writes.length; nth++) {
      const write = afterSideEffects(writes[nth] as Write, earlierFallback)
      earlierFallback ??= write.shape.sideEffectFallback
      if ((keepsOrder && this.mustFollowLocks(write)) || (nth < lastWithEffects && write.shape.createsRows)) this.#writeBuffer.addBarrier()
      this.#commitWrite(write, index, onWrite)
    }
  }

  /** Returns true if the write's effect depends on when it is sent, or on what other transactions have committed by then. */
  mustFollowLocks({ shape: { table, method, keepsPlace, createsRows }, values, id }: Write): boolean {
    if (keepsPlace || (method !== 'insert' && (id === null || !this.#cacheOf(table).isLocked(id)))) return true
    const { columns, autoIncrement, marksChanges } = table.schema
    if (marksChanges === true && method !== 'insert' && method !== 'delete') return true
    if (!createsRows) return false
    // AUTO_INCREMENT also numbers a row whose id is null or 0.
    if (autoIncrement !== undefined && Number(values[autoIncrement] ?? 0) === 0) return true
    return [...columns.values()].some(
      ({ name, sequences, readsClock }) => values[name] === undefined && (sequences.length > 0 || readsClock),
    )
  }

  #commitWrite(write: Write, index: number, onWrite: WriteListener | undefined): void {
    this.writeCount += 1
    const { shape, values, id } = write
    const { table, method } = shape
    const cache = this.#cacheOf(table)
    const isLocked = id !== null && cache.isLocked(id)
    if (!isLocked && needsLock(write) && !(shape.createsRows && id !== null && cache.rows.get(id) === null))
      this.#writeBuffer.lockFirst(write)
    const isNewId = shape.createsRows && this.isNewId(table, index, values)
    if (!isLocked && id !== null && shape.sideEffectFallback === null)
      cache.predictLock(write, id, this.waves + 1, isNewId || write.hasRandomKey === true)
    // The new row may take an id that a later command has reserved, or a number above that id.
    if (shape.createsRows && table.schema.sequences === null && !isNewId) this.#dropIds(table)
    if (shape.createsRows) for (const source of idSourcesAdvancedBy(table, values)) this.#dropIds(source)
    if (cache.verbatim.size > 0 || (id === null && table.key.length > 0)) {
      cache.verbatim.clear()
      this.lastEvictionReason = { reason: 'key-comparison', table: table.schema.name, detail: null }
    }
    if (shape.sideEffectFallback !== null) {
      for (const each of this.#tables.values()) each.clear()
      this.lastEvictionReason = shape.sideEffectFallback
    } else if (id === null && table.key.length > 0) cache.clear()
    if (shape.sideEffectFallback !== null || id === null) {
      onWrite?.(write)
      return this.#writeBuffer.push(write)
    }

    // The handler has not seen that the row is missing, so its write must reach a row that another transaction has inserted since.
    if (!isLocked && !shape.createsRows && cache.rows.get(id) === null) cache.rows.delete(id)
    const before = cache.rows.get(id)
    onWrite?.(write, before)
    const change = cache.selections.isUsed ? changeOf(write, before) : null
    if (change !== null) this.#blameLoss(change, cache.selections.apply(change, cache.unchangedSince(id)))
    // A written row that no handler has read is added to the row cache only if a later `find` call may need it.
    if (before === undefined && (change === null || (method !== 'insert' && method !== 'delete'))) return this.#writeBuffer.push(write)
    const after = change === null ? rowAfter(write, before ?? null) : change.after
    cache.rows.set(id, after)
    // The prediction holds only if the row is still missing. An insert fails otherwise.
    if (method === 'upsert' && before === null) this.#writeBuffer.push(asInsert(write))
    else this.#writeBuffer.push(method === 'add' && after !== null ? asUpdate(write, after) : write, before)
  }

  /** Evicts the rows with a value that only the database can compute, so that the next wave reads them again. */
  evictUnknown(): void {
    for (const cache of this.#tables.values()) for (const [id, row] of cache.rows) if (hasUnknown(row)) cache.evict(id)
  }

  /** Records why a change has made the result of this selection uncertain. */
  #blameLoss({ isBlind, after }: Change, lost: SelectionFilter | null): void {
    if (lost === null) return
    const column = lost.columns.find((name) => after?.[name] === unknown)
    const reason = isBlind || after === null ? 'dependent-read' : column === undefined ? 'key-comparison' : 'unknown-value'
    this.lastEvictionReason = { reason, table: lost.table.schema.name, detail: reason === 'unknown-value' ? (column ?? null) : null }
  }

  #cacheOf(table: BoundTable): CachedTable {
    return this.#tables.get(table) ?? this.#tables.getOrInsertComputed(table, () => new CachedTable(table))
  }

  #cacheFor({ kind, table }: Lookup): CachedTable {
    return this.#cacheOf(kind === 'id' ? idSourceOf(table) : table)
  }

  #dropIds(table: BoundTable): void {
    const { ids } = this.#cacheOf(table)
    if (ids.size === 0) return
    ids.clear()
    this.lastEvictionReason = { reason: 'dependent-read', table: table.schema.name, detail: null }
  }

  async #read(table: BoundTable, lookups: readonly Lookup[], waitsForWriters: boolean): Promise<() => number> {
    const keys = lookups.map(({ where }) => where)
    const rows = await select(table, keys, undefined, waitsForWriters)
    return () => {
      this.#cacheOf(table).store(lookups, rows, this.waves)
      return rows.length
    }
  }

  async #reserve(table: BoundTable, lookups: readonly Lookup[]): Promise<() => number> {
    const cache = this.#cacheOf(table)
    // The database runs the reservation after its own locking reads of this wave.
    const reservedAt = this.waves + (table.spansDatabases ? 0 : 0.5)
    const calls = cache.callsToReserve(lookups)
    const [, ids] = await Promise.all([
      this.waves > 1 && awaitPreparedIds(table),
      table.catalog.nextIds(table.database, table.schema, table.idColumn, calls.length),
    ])
    return () => {
      cache.addIds(calls, ids.map(idValue), reservedAt)
      return 0
    }
  }
}

/**
 * Converts an `add` with a known result into an update, which is safe because the row is locked. Unlike additions,
 * updates can be merged whether the amounts are positive or negative.
 */
function asUpdate(write: Write, after: PredictedRow): Write {
  const { table, added } = write.shape
  const values: Record<string, SqlValue> = {}
  for (const name of table.key) values[name] = write.values[name] as SqlValue
  for (const { name, isInsertOnly } of added) {
    const sum = after[name]
    // An update would ignore the column, where the database refuses the addition.
    if (isInsertOnly || sum === unknown || sum === undefined) return write
    values[name] = sum
  }
  return {
    shape: shapeOf(
      table,
      'update',
      added.map(({ name }) => name),
    ),
    values,
    id: write.id,
  }
}
