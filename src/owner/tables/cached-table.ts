/**
 * Holds the rows of one table in the row cache (`row-cache.ts`), and remembers in which wave each was read and locked.
 *
 * Rows are never changed in place, so a read is still current if and only if the cache returns the same object for it.
 *
 * A locked row cannot change. But another transaction can add to the result of a `find`, insert a missing row, or change
 * a `readOnly` table, while it holds a lock that the handler then waits for. Such a result is therefore *fresh* only if
 * it was read in a later wave than the locks that the handler has awaited. Otherwise it is read again. The same goes for an id
 * from `nextId`, because the other transaction may have inserted a higher one.
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { entryOf } from '../../std/collections/entry-of.ts'
import { type BoundTable, reliesOnLocks } from './bound-table.ts'
import { idOf, nameOf, type PredictedRow, spellingOf } from './declared-table-registry.ts'
import { sortByKey } from './key-order.ts'
import { hasUnknown, type Lookup, type LookupResult, matchIdOf, sortReservations, statementOf, textOf } from './lookups.ts'
import type { Write } from './row-writes.ts'
import { findRowsMax } from './table-handle.ts'

/** The cached results of `find` calls that filter by the same columns. Each result contains all rows that match its filter. */
interface Index {
  readonly columns: readonly string[]
  readonly groups: Map<string, { readonly ids: Set<string>; sorted: readonly PredictedRow[] | null; readAt: number }>
}

/** `reservedAt` is a wave. */
interface ReservedId {
  readonly id: SqlValue
  readonly reservedAt: number
}

type StoredResult = Row | readonly Row[] | null

export class CachedTable {
  /** The cached rows, keyed by row id. Null means that the row is known not to exist. */
  readonly rows = new Map<string, PredictedRow | null>()
  readonly indexes = new Map<string, Index>()
  /**
   * The results of lookups whose conditions only the database can evaluate, keyed by the text of the lookup. Any write
   * to the table clears them.
   */
  readonly verbatim = new Map<string, { readonly found: StoredResult; readonly readAt: number }>()
  /** The row id that was reserved for each `nextId` call of a handler, keyed by the call's `Lookup.id`, in the order of the commands. */
  readonly ids = new Map<string, ReservedId>()
  requested: Lookup[] = []
  /**
   * The kinds of row lookups that must not be combined, so each lookup gets its own statement. A kind is added when the
   * rows that a combined statement returned could not be matched to the individual lookups.
   */
  readonly readAlone = new Set<string>()
  /** The inverse of `ids`, as `addIds` has left it. */
  readonly #callsById = new Map<unknown, string>()
  /** The last key of `ids`, as `addIds` has left it. */
  #lastCall = ''
  /** The first wave that locked each row. A lock outlives the cached row. */
  readonly #lockedAt = new Map<string, number>()
  /** The last wave that read each row without locking it. */
  readonly #readAt = new Map<string, number>()
  /** The keys that were deleted without a lock, so that they may or may not have had a row. */
  readonly #deletedUnread = new Set<string>()
  readonly #table: BoundTable
  readonly #onIndexDropped: () => void

  constructor(table: BoundTable, onIndexDropped: () => void) {
    this.#table = table
    this.#onIndexDropped = onIndexDropped
  }

  /** Returns the cached result of a lookup, or undefined if the rows must first be read from the database. */
  peek(lookup: Lookup): LookupResult | undefined {
    const { kind, id } = lookup
    if (kind === 'id') return this.ids.get(id as string)?.id
    const found = id === null ? undefined : kind === 'get' ? this.rows.get(id) : this.#rowsOfGroup(lookup, id)
    return found !== undefined || this.verbatim.size === 0 ? found : this.verbatim.get(textOf(lookup))?.found
  }

  isFresh(lookup: Lookup, found: LookupResult): boolean {
    const { kind, columns, id, after } = lookup
    if (kind === 'id') return (this.ids.get(id as string)?.reservedAt ?? 0) > after
    if (after === 0 || (kind === 'get' && found !== null && this.#table.isWritable)) return true
    if (kind === 'get' && id !== null && this.rows.has(id)) return this.isLocked(id) || (this.#readAt.get(id) ?? 0) > after
    const group = kind === 'find' && id !== null ? this.indexes.get(columns.join())?.groups.get(id) : undefined
    return ((group ?? this.verbatim.get(textOf(lookup)))?.readAt ?? 0) > after
  }

  isLocked(id: string): boolean {
    return this.#lockedAt.has(id)
  }

  /**
   * Returns the last wave that locked one of the rows of a cached result, or 0. A new row is locked by the wave that sends it.
   * Until then, another transaction can insert that row, use its lock, and delete it again.
   */
  lockWaveOf({ kind, id }: Lookup, found: LookupResult): number {
    if (kind === 'id' || found === null || !this.#table.isWritable) return 0
    if (kind === 'find')
      return (found as PredictedRow[]).reduce((last, row) => Math.max(last, this.#lockedAt.get(nameOf(this.#table, row)) ?? 0), 0)
    return this.#lockedAt.get(id !== null && this.verbatim.size === 0 ? id : nameOf(this.#table, found as PredictedRow)) ?? 0
  }

  /**
   * Records the lock that a write will take on a row that is not locked yet. `wave` will send the write. No other
   * transaction asks for the lock of a new id from `nextId`.
   */
  predictLock({ shape: { method, createsRows } }: Write, id: string, wave: number, isNewId: boolean): void {
    if (method === 'delete') this.#deletedUnread.add(id)
    // An upsert that changes no column may leave a stored row unlocked.
    if (!createsRows || (method === 'upsert' && this.rows.get(id) !== null)) return
    this.#lockedAt.set(id, this.#deletedUnread.has(id) || (reliesOnLocks(this.#table) && !isNewId) ? wave : 0)
  }

  /**
   * Returns the calls of `nextId` among these that need a new id. If `addIds` would leave one of them with an id that is not
   * fresh, that id and all higher ones are given up.
   */
  callsToReserve(lookups: readonly Lookup[]): string[] {
    const requested = new Map(lookups.map(({ id, after }) => [id as string, after]))
    if (this.#followHeldCalls([...requested.keys()])) return [...requested.keys()]
    const held = [...this.ids]
    const firstStale = sortReservations([...new Set([...this.ids.keys(), ...requested.keys()])])
      .slice(0, held.length)
      .findIndex((call, index) => (held[index]?.[1].reservedAt ?? 0) <= (requested.get(call) ?? 0))
    if (firstStale !== -1) for (const [call] of held.slice(firstStale)) this.ids.delete(call)
    return [...requested.keys()].filter((call) => !this.ids.has(call))
  }

  /**
   * Stores new ids for these calls of `nextId`. Ids must rise in the order of the commands. So if a command reserves late, it takes
   * the id of the next command, which takes that of its successor. Those commands have not been validated yet, and run again.
   */
  addIds(calls: readonly string[], ids: readonly SqlValue[], reservedAt: number): void {
    const moved = this.#followHeldCalls(calls) ? [] : [...this.ids]
    if (moved.length > 0) this.ids.clear()
    if (this.ids.size === 0) this.#callsById.clear()
    const allIds = [...moved.map(([, id]) => id), ...ids.map((id) => ({ id, reservedAt }))]
    for (const [index, call] of sortReservations([...moved.map(([call]) => call), ...calls]).entries()) {
      const reserved = allIds[index] as ReservedId
      this.ids.set(call, reserved)
      this.#callsById.set(reserved.id, call)
      this.#lastCall = call
    }
  }

  /** Returns true if the calls are known to come after all calls that hold an id, which can then stay as they are. */
  #followHeldCalls(calls: readonly string[]): boolean {
    return (
      this.ids.has(this.#lastCall) && sortReservations([...calls, this.#lastCall])[0] === this.#lastCall && !calls.includes(this.#lastCall)
    )
  }

  /** Returns the index of the command for which this id is reserved, or null. */
  commandOf(id: unknown): number | null {
    const call = this.#callsById.get(id)
    return call !== undefined && this.ids.has(call) ? Number.parseInt(call, 10) : null
  }

  put(id: string, row: PredictedRow | null): void {
    const before = this.rows.get(id)
    this.rows.set(id, row)
    for (const [name, { columns, groups }] of this.indexes) {
      const [from, to] = [matchIdOf(this.#table, columns, before), matchIdOf(this.#table, columns, row)]
      if (to === null) this.dropIndex(name)
      const [left, entered] = [from, to].map((each) => (typeof each === 'string' ? groups.get(each) : undefined))
      left?.ids.delete(id)
      entered?.ids.add(id)
      for (const group of [left, entered]) if (group !== undefined) group.sorted = null
    }
  }

  dropIndex(name: string): void {
    this.indexes.delete(name)
    this.#onIndexDropped()
  }

  clear(): void {
    this.rows.clear()
    this.indexes.clear()
    this.verbatim.clear()
    this.ids.clear()
  }

  /** Stores the rows that one statement has read for these lookups. Keeps each cached object that is still right. */
  store(lookups: readonly Lookup[], rows: Row[], wave: number): void {
    const table = this.#table
    const [first] = lookups as [Lookup]
    const { kind, columns } = first
    const ids = rows.map((row) => idOf(table, table.key, row))
    if (table.isWritable) for (const [index, row] of rows.entries()) this.#recordLock(nameOf(table, row, ids[index]), wave)
    const wanted = new Set(lookups.map(({ id }) => id))
    const matches = kind === 'get' ? ids : rows.map((row) => idOf(table, columns, row))
    const isComplete = kind === 'get' || rows.length <= findRowsMax
    if (isComplete && !wanted.has(null) && !ids.includes(null) && matches.every((id) => wanted.has(id))) {
      for (const [index, row] of rows.entries()) this.#storeRow(ids[index] as string, row, wave)
      if (kind === 'find') this.#storeGroups(columns, wanted as Set<string>, ids as string[], wave)
      else {
        for (const id of ids) wanted.delete(id)
        for (const id of wanted) this.#storeRow(id as string, null, wave)
      }
    } else if (lookups.length > 1) this.readAlone.add(statementOf(first))
    else this.#storeVerbatim(first, kind === 'get' ? (rows[0] ?? null) : sortByKey(rows, table), wave)
  }

  #recordLock(id: string, wave: number): void {
    if (this.isLocked(id)) return
    this.#lockedAt.set(id, wave)
    if (this.rows.get(id) === null) this.rows.delete(id)
  }

  #storeRow(id: string, row: Row | null, wave: number): void {
    const known = this.rows.get(id) ?? null
    const isUnlocked = row === null || !this.#table.isWritable
    if (isUnlocked) this.#readAt.set(id, wave)
    if (known === null || hasUnknown(known) || (isUnlocked && !areEqual(known as Row, row))) this.put(id, row)
  }

  #storeGroups(columns: readonly string[], wanted: ReadonlySet<string>, ids: readonly string[], wave: number): void {
    const { groups } = entryOf(this.indexes, columns.join(), () => ({ columns, groups: new Map() }))
    const idsByGroup = groupBy(ids, (id) => matchIdOf(this.#table, columns, this.rows.get(id)))
    for (const id of wanted) {
      const [known, members] = [groups.get(id), idsByGroup.get(id) ?? []]
      const isSame = known?.ids.size === members.length && members.every((each) => known.ids.has(each))
      groups.set(id, { ids: new Set(members), sorted: isSame ? known.sorted : null, readAt: wave })
    }
  }

  #storeVerbatim(lookup: Lookup, found: StoredResult, wave: number): void {
    const { kind, columns, id } = lookup
    // `peek` would prefer an earlier result of the same lookup.
    if (id !== null && kind === 'get' && this.rows.delete(id)) this.indexes.clear()
    if (id !== null && kind === 'find') this.indexes.get(columns.join())?.groups.delete(id)
    const known = this.verbatim.get(textOf(lookup))?.found
    this.verbatim.set(textOf(lookup), { found: known !== undefined && areEqual(known, found) ? known : found, readAt: wave })
  }

  #rowsOfGroup({ columns }: Lookup, id: string): LookupResult | undefined {
    const group = this.indexes.get(columns.join())?.groups.get(id)
    if (group === undefined) return undefined
    group.sorted ??= sortByKey(
      [...group.ids].map((each) => this.rows.get(each) as PredictedRow),
      this.#table,
    )
    return group.sorted
  }
}

function areEqual(a: StoredResult, b: StoredResult): boolean {
  const textOfRows = (result: StoredResult): string =>
    [result ?? []]
      .flat()
      .map((row) => spellingOf(Object.keys(row), row))
      .join()
  return textOfRows(a) === textOfRows(b)
}
