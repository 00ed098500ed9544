/**
 * Holds the rows of one table in the row cache (`row-cache.ts`), and remembers in which wave each was read and locked.
 *
 * Rows are never changed in place, so a read is still current if and only if the cache returns the same objects for it.
 *
 * A locked row cannot change. But another transaction can change the result of a `find` or a `count`, insert a missing row, or change
 * a `readOnly` table, while it holds a lock that the handler then waits for. Such a result is therefore *fresh* only if
 * it was read in a later wave than the locks that the handler has awaited. Otherwise it is read again. The same goes for an id
 * from `nextId`, because the other transaction may have inserted a higher one.
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import { type BoundTable, reliesOnLocks } from './bound-table.ts'
import { CachedSelections } from './cached-selections.ts'
import { idOf, literalOf, nameOf, type PredictedRow, spellingOf } from './bound-tables.ts'
import { hasUnknown, type Lookup, type LookupResult, sortReservations, textOf } from './lookups.ts'
import type { Write } from './row-writes.ts'

/** `reservedAt` is a wave. */
interface ReservedId {
  readonly id: SqlValue
  readonly reservedAt: number
}

export class CachedTable {
  /** By row id. Null means that the row is known not to exist. */
  readonly rows = new Map<string, PredictedRow | null>()
  readonly selections: CachedSelections
  /** The results of `get` for keys that only the database can compare, by the text of the lookup. Any write to the table clears them. */
  readonly verbatim = new Map<string, { readonly found: Row | null; readonly readAt: number }>()
  /** The id for each call of `nextId`, by the call's `Lookup.id`, in the order of the commands. */
  readonly ids = new Map<string, ReservedId>()
  requested: Lookup[] = []
  /** True once the rows of a shared statement could not be matched to their keys. Each `get` then has its own statement. */
  readsAlone = false
  /** The same for `find` by equal values. Each `find` then has its own query within the statement. */
  findsApart = false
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
  /** The rows that the segment has inserted without a lock on their key. */
  readonly #created = new Set<string>()
  /** The rows from `find` that only the database can tell apart, by their spelling. They are kept for the identity of their objects. */
  readonly #unnamedRows = new Map<string, Row>()
  readonly #table: BoundTable

  constructor(table: BoundTable) {
    this.#table = table
    this.selections = new CachedSelections(table)
  }

  /** Returns undefined if the rows must first be read from the database. */
  peek(lookup: Lookup): LookupResult | undefined {
    const { kind, id, filter } = lookup
    if (filter !== null) return this.selections.peek(filter)?.found
    if (kind === 'id') return this.ids.get(id as string)?.id
    const found = id === null ? undefined : this.rows.get(id)
    return found !== undefined || this.verbatim.size === 0 ? found : this.verbatim.get(textOf(lookup))?.found
  }

  /** Returns false also if the result is not cached. */
  isFresh(lookup: Lookup): boolean {
    const { kind, id, filter, after } = lookup
    if (filter !== null) return (this.selections.peek(filter)?.readAt ?? 0) > after
    if (kind === 'id') return (this.ids.get(id as string)?.reservedAt ?? 0) > after
    const found = this.peek(lookup)
    if (found === undefined) return false
    if (after === 0 || (found !== null && this.#table.isWritable)) return true
    if (id !== null && this.rows.has(id)) return this.isLocked(id) || (this.#readAt.get(id) ?? 0) > after
    return (this.verbatim.get(textOf(lookup))?.readAt ?? 0) > after
  }

  /** Returns the wave since which no other transaction can have changed the row. */
  unchangedSince(id: string): number {
    return this.#table.isSerializable || this.#created.has(id) ? 0 : (this.#lockedAt.get(id) ?? Number.POSITIVE_INFINITY)
  }

  isLocked(id: string): boolean {
    return this.#lockedAt.has(id)
  }

  /**
   * Returns the last wave that locked one of the rows of a cached result, or 0. A new row is locked by the wave that sends it.
   * Until then, another transaction can insert that row, use its lock, and delete it again.
   */
  lockWaveOf({ kind, id }: Lookup, found: LookupResult): number {
    if (typeof found !== 'object' || found === null || !this.#table.isWritable) return 0
    if (kind === 'find')
      return (found as PredictedRow[]).reduce((last, row) => Math.max(last, this.#lockedAt.get(nameOf(this.#table, row)) ?? 0), 0)
    return this.#lockedAt.get(id !== null && this.verbatim.size === 0 ? id : nameOf(this.#table, found as PredictedRow)) ?? 0
  }

  /**
   * Records the lock that a write will take on a row that is not locked yet. `wave` will send the write. No other
   * transaction asks for the lock of a new id, which comes from `nextId` or is random.
   */
  predictLock({ shape: { method, createsRows } }: Write, id: string, wave: number, isNewId: boolean): void {
    if (method === 'delete') this.#deletedUnread.add(id)
    // An upsert that changes no column may leave a stored row unlocked.
    if (!createsRows || (method === 'upsert' && this.rows.get(id) !== null)) return
    this.#created.add(id)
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

  /** Removes the row, and the lists that have it. */
  evict(id: string): void {
    const row = this.rows.get(id) ?? null
    if (row !== null) this.selections.forget(id, row)
    this.rows.delete(id)
  }

  clear(): void {
    this.rows.clear()
    this.selections.clear()
    this.verbatim.clear()
    this.ids.clear()
  }

  /** Stores the rows that one statement has read for these calls of `get`. Keeps each cached object that is still right. */
  store(lookups: readonly Lookup[], rows: Row[], wave: number): void {
    const ids = this.#receive(rows, wave)
    const wanted = new Set(lookups.map(({ id }) => id))
    if (!wanted.has(null) && ids.every((id) => wanted.has(id))) {
      for (const [index, row] of rows.entries()) this.#storeRow(ids[index] as string, row, wave)
      for (const id of ids) wanted.delete(id)
      for (const id of wanted) this.#storeRow(id as string, null, wave)
    } else if (lookups.length > 1) this.readsAlone = true
    else this.#storeVerbatim(lookups[0] as Lookup, rows[0] ?? null, wave)
  }

  /** Stores the rows that a `find` has read, and returns their cached objects. */
  storeFound(rows: readonly Row[], wave: number): PredictedRow[] {
    const ids = this.#receive(rows, wave)
    const areNamed = !ids.includes(null) && new Set(ids).size === ids.length
    return rows.map((row, index) => {
      if (!areNamed) return this.#unnamedRows.getOrInsertComputed(spellingOf(Object.keys(row), row), () => row)
      this.#storeRow(ids[index] as string, row, wave)
      return this.rows.get(ids[index] as string) as PredictedRow
    })
  }

  /** Records the locks of rows that were read, and returns their ids. */
  #receive(rows: readonly Row[], wave: number): (string | null)[] {
    const table = this.#table
    const ids = rows.map((row) => idOf(table, table.key, row))
    if (table.isWritable) for (const [index, row] of rows.entries()) this.#recordLock(nameOf(table, row, ids[index]), wave)
    return ids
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
    if (known !== null && !hasUnknown(known) && (!isUnlocked || areEqual(known as Row, row))) return
    if (known !== null && this.#table.isWritable) this.evict(id)
    else if (known !== null) {
      // Dropping the lists could go on forever, because another program may change the row before each wave.
      const columns = row && Object.keys(row).filter((name) => literalOf(row[name]) !== literalOf(known[name]))
      this.selections.apply({ id, before: known, after: row, isBlind: false, columns }, Number.POSITIVE_INFINITY)
    }
    this.rows.set(id, row)
  }

  #storeVerbatim(lookup: Lookup, found: Row | null, wave: number): void {
    // `peek` would prefer an earlier result of the same lookup.
    if (lookup.id !== null) this.evict(lookup.id)
    const known = this.verbatim.get(textOf(lookup))?.found
    this.verbatim.set(textOf(lookup), { found: known !== undefined && areEqual(known, found) ? known : found, readAt: wave })
  }
}

const areEqual = (a: Row | null, b: Row | null): boolean =>
  a === null || b === null ? a === b : spellingOf(Object.keys(a), a) === spellingOf(Object.keys(b), b)
