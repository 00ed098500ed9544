/**
 * Keeps the result of a selection up to date while rows are written. A result is *lost* once the effect of a write on it
 * is uncertain (`selection-filter.ts`).
 *
 * A list that has reached its limit is *cut*. It has every matching row up to its *boundary*, the last row that was read,
 * and knows nothing about the rows beyond.
 */
import { idOf, type PredictedRow } from './bound-tables.ts'
import { sortByKey } from './key-order.ts'
import { keyOf, rowAfter, type Write } from './row-writes.ts'
import { compareRows, type SelectionFilter, passesAll, type Test } from './selection-filter.ts'

/** The effect of a write on its row. Null stands for no row. */
export interface Change {
  readonly id: string
  readonly before: PredictedRow | null
  readonly after: PredictedRow | null
  /** True if the row has not been read. It may be missing, and `before` has only its key. */
  readonly isBlind: boolean
  /** The columns that may have changed, or null if the row may have been created or deleted. */
  readonly columns: readonly string[] | null
}

/** `known` is undefined if the row has not been read. The write must have an id. */
export function changeOf(write: Write, known: PredictedRow | null | undefined): Change {
  const { table, method, set, added } = write.shape
  // An insert fails unless the row is missing.
  const isBlind = known === undefined && method !== 'insert'
  const before = isBlind ? keyOf(table, write.values) : (known ?? null)
  const isUpdate = method === 'update' || method === 'add' || (method === 'upsert' && !isBlind && before !== null)
  const columns = isUpdate ? [...set, ...added].map(({ name }) => name).concat(table.computed) : null
  return { id: write.id as string, before, after: rowAfter(write, before), isBlind, columns }
}

export const touches = ({ columns }: Change, used: ReadonlySet<string>): boolean => columns?.some((name) => used.has(name)) ?? true

/**
 * Returns a result as it is after these writes, or undefined if that is uncertain. A list gets at most `limit` rows.
 * `storedRowOf` returns a row as it was before the writes, if that is known.
 */
export function withChanges(
  filter: SelectionFilter,
  stored: readonly PredictedRow[] | number,
  writes: readonly Write[],
  limit: number,
  storedRowOf: (id: string) => PredictedRow | null | undefined,
): readonly PredictedRow[] | number | undefined {
  const result =
    typeof stored === 'number' ? new RowCount(filter, stored) : new RowList(filter, stored, stored.length === filter.selection.limit)
  const written = new Map<string, PredictedRow | null | undefined>()
  for (const write of writes) {
    const id = write.id as string
    const change = changeOf(write, written.has(id) ? written.get(id) : storedRowOf(id))
    if (!result.apply(change, true)) return undefined
    written.set(id, change.isBlind && change.after !== null ? undefined : change.after)
  }
  return result.answer(limit)
}

export class RowCount {
  readonly filter: SelectionFilter
  readonly #columns: ReadonlySet<string>
  #count: number

  constructor(filter: SelectionFilter, count: number) {
    this.filter = filter
    this.#columns = new Set(filter.columns)
    this.#count = count
  }

  answer(): number {
    return this.#count
  }

  /** Returns false if the result is lost. `wasCounted` is false if another transaction may have changed the row since the count. */
  apply(change: Change, wasCounted: boolean): boolean {
    if (!touches(change, this.#columns)) return true
    const [before, after] = [passesAll(this.filter.tests, change.before), passesAll(this.filter.tests, change.after)]
    if (before === null || after === null) return false
    this.#count += Number(after) - Number(before)
    return change.isBlind ? !before && !after : before === after || wasCounted
  }
}

export class RowList {
  readonly filter: SelectionFilter
  readonly #columns: ReadonlySet<string>
  /** Null if only the database can compare one of the keys. */
  readonly #byId: Map<string, PredictedRow> | null
  readonly #boundary: PredictedRow | null
  /** In the order of the selection, if it has one. */
  readonly #rows: PredictedRow[]
  /** The rows for the selection itself, until they change. */
  #own: readonly PredictedRow[] | undefined

  constructor(filter: SelectionFilter, rows: readonly PredictedRow[], isCut: boolean) {
    const { table } = filter
    const byId = new Map(rows.map((row) => [idOf(table, table.key, row), row]))
    this.filter = filter
    this.#columns = new Set(filter.columns)
    this.#byId = byId.has(null) || byId.size < rows.length ? null : (byId as Map<string, PredictedRow>)
    this.#boundary = isCut ? (rows.at(-1) as PredictedRow) : null
    this.#rows = [...rows]
  }

  get hasUnnamedRows(): boolean {
    return this.#byId === null
  }

  has(id: string): boolean {
    return this.#byId?.has(id) ?? true
  }

  /** Returns the first `limit` rows that also pass `tests`, or undefined if they are uncertain. */
  answer(limit = this.filter.selection.limit, tests: readonly Test[] = []): readonly PredictedRow[] | undefined {
    const { table, kind, selection } = this.filter
    const isOwn = limit === selection.limit && tests.length === 0
    if (isOwn && this.#own !== undefined) return this.#own
    const found: PredictedRow[] = []
    for (const row of this.#rows) {
      if (found.length === limit) break
      const passes = passesAll(tests, row)
      if (passes === null) return undefined
      if (passes) found.push(row)
    }
    if (found.length < limit && this.#boundary !== null) return undefined
    const sorted = kind === 'find' && selection.order.length === 0 ? sortByKey(found, table) : found
    if (isOwn) this.#own = sorted
    return sorted
  }

  /** Returns false if the result is lost. */
  apply(change: Change): boolean {
    const { id, after, isBlind } = change
    if (this.#byId === null) return false
    const listed = this.#byId.get(id)
    if (!touches(change, this.#columns)) {
      if (listed !== undefined) this.#replace(id, listed, this.#rows.indexOf(listed), after)
      return listed === undefined || !isBlind
    }
    const belongs = this.#belongs(after)
    if (belongs === null || (belongs && isBlind)) return false
    if (listed !== undefined) this.#replace(id, listed, 0, null)
    const place = belongs ? this.#placeOf(after as PredictedRow) : null
    if (place !== null) this.#replace(id, undefined, place, after)
    return !belongs || place !== null
  }

  #replace(id: string, listed: PredictedRow | undefined, place: number, row: PredictedRow | null): void {
    this.#own = undefined
    if (listed !== undefined) this.#rows.splice(this.#rows.indexOf(listed), 1)
    if (row === null) return void this.#byId?.delete(id)
    this.#rows.splice(place, 0, row)
    this.#byId?.set(id, row)
  }

  #belongs(row: PredictedRow | null): boolean | null {
    const { table, tests, selection } = this.filter
    const passes = passesAll(tests, row)
    if (passes === false || this.#boundary === null) return passes
    const difference = selection.order.length === 0 ? null : compareRows(table, selection.order, row as PredictedRow, this.#boundary)
    return difference === null ? null : difference <= 0 && passes
  }

  #placeOf(row: PredictedRow): number | null {
    const { table, selection } = this.filter
    let [low, high] = [selection.order.length === 0 ? this.#rows.length : 0, this.#rows.length]
    while (low < high) {
      const middle = (low + high) >>> 1
      const difference = compareRows(table, selection.order, row, this.#rows[middle] as PredictedRow)
      if (difference === null) return null
      if (difference < 0) high = middle
      else low = middle + 1
    }
    return low
  }
}
