/**
 * Buffers the unsent writes of accepted commands, in order. To save statements, the buffer merges writes to the same
 * row, and moves a write into an earlier statement of the same shape (the same table, method and columns). It does so
 * only if the database cannot observe the difference: the same rows must result, and a write that the database would
 * refuse in its original position must still be refused.
 */
import type { Database, Row } from '../../databases/contract.ts'
import { type ColumnSchema, type Predicted, unknown } from '../../databases/table-contract.ts'
import type { BoundTable, ForeignKeyLink } from './bound-table.ts'
import { historyOf, mayHideChange, type RowHistory } from './change-marks.ts'
import { idOf, type PredictedRow } from './bound-tables.ts'
import { isCertain, lockRows, mergeWrites, type WriteShape, sendWrites, type Write } from './row-writes.ts'

/** No other write may move past such a write. */
const isBarrier = ({ keepsPlace, table }: Write['shape']): boolean => keepsPlace || table.schema.changesSettings === true

interface LastWrite {
  readonly index: number
  readonly history: RowHistory
  /** The columns of the later `add` calls that have passed this update. See `#passUpdate`. */
  added?: Set<ColumnSchema>
  /** The index of the last of these calls, if it is mergeable. */
  addIndex?: number | undefined
}

export class WriteBuffer {
  #writes: Write[] = []
  /** The functions that start the statements before the last barrier, and the barriers' own actions, in order. */
  #planned: (() => Promise<unknown>)[] = []
  /** Each row's last write, keyed by table and row id. A row is listed only if a later write may be merged into that write. */
  readonly #mergeable = new Map<BoundTable, Map<string, LastWrite>>()
  /** The keys of the rows that must be locked before the writes, by table and row id. */
  readonly #unlocked = new Map<BoundTable, Map<unknown, Row>>()

  /** Locks the write's row before the writes since the last barrier are sent. */
  lockFirst({ shape, values, id }: Write): void {
    this.#unlocked.getOrInsertComputed(shape.table, () => new Map<unknown, Row>()).set(id ?? values, values)
  }

  /** `before` is the row before the write, if it is known. */
  push(write: Write, before?: PredictedRow | null): void {
    const { shape, id } = write
    if (isBarrier(shape)) this.#mergeable.clear()
    const indexes = this.#mergeable.getOrInsertComputed(shape.table, () => new Map<string, LastWrite>())
    const last = id === null ? undefined : indexes.get(id)
    if (last !== undefined && shape.method === 'add' && this.#passUpdate(write, last)) return
    if (id === null) indexes.clear()
    else if (!shape.isMergeable || !isCertain(write)) indexes.delete(id)
    else {
      const isBehindAdd = last?.added !== undefined && shape.columns.some((column) => last.added?.has(column))
      const earlier = last === undefined || isBehindAdd ? undefined : this.#writes[last.index]
      const both = earlier === undefined ? null : mergeWrites(earlier, write)
      if (last !== undefined && both !== null && !mayHideChange(both, earlier as Write, last.history)) {
        this.#writes[last.index] = both
        return
      }
      indexes.set(id, { index: this.#writes.length, history: historyOf(write, before ?? null, earlier, last?.history) })
    }
    this.#writes.push(write)
  }

  /**
   * Buffers an `add` that follows an update of other columns, so that the next update can still be merged into that update.
   * A column with `onUpdate` makes the two kinds alternate. Returns false if the database may notice their order.
   */
  #passUpdate(write: Write, last: LastWrite): boolean {
    const { table, added, isRelated, isMergeable } = write.shape
    const { method, columns } = (this.#writes[last.index] as Write).shape
    if (method !== 'update' || isRelated || table.schema.marksChanges === true || added.some((column) => columns.includes(column)))
      return false
    const mayMerge = isMergeable && isCertain(write)
    const sum = mayMerge && last.addIndex !== undefined ? mergeWrites(this.#writes[last.addIndex] as Write, write) : null
    if (sum !== null) this.#writes[last.addIndex as number] = sum
    else {
      last.added ??= new Set()
      for (const column of added) last.added.add(column)
      last.addIndex = mayMerge ? this.#writes.length : undefined
      this.#writes.push(write)
    }
    return true
  }

  /**
   * Starts all statements at once, and empties the buffer. A database runs statements in the order in which they were
   * started.
   */
  send(): Promise<unknown>[] {
    this.#plan()
    const planned = this.#planned
    this.#planned = []
    return planned.map((start) => start())
  }

  /** Keeps the writes so far from being merged or reordered with later writes. `send` calls `action` between them. */
  addBarrier(action?: () => Promise<unknown>): void {
    this.#plan()
    if (action !== undefined) this.#planned.push(action)
  }

  #plan(): void {
    const plan = new StatementPlan()
    for (const write of this.#writes) plan.add(write)
    this.#writes = []
    this.#mergeable.clear()
    for (const [table, keys] of this.#unlocked) this.#planned.push(() => lockRows(table, [...keys.values()]))
    this.#unlocked.clear()
    for (const { shape, rows } of plan.statements) {
      if (shape.createsRows) shape.table.insertTimes.bufferedRows += rows.length
      this.#planned.push(() => sendWrites(shape, rows, shape.table.catalog.hidesChildTables))
    }
  }
}

/** Tracks the last statement that used each row id. A null id stands for an unknown row, so it is treated as equal to every other id. */
export class LastUse {
  any = -1
  #ofNull = -1
  readonly #byId = new Map<string, number>()

  of(id: string | null): number {
    return id === null ? this.any : Math.max(this.#ofNull, this.#byId.get(id) ?? -1)
  }

  note(id: string | null, statement: number): void {
    this.any = Math.max(this.any, statement)
    if (id === null) this.#ofNull = Math.max(this.#ofNull, statement)
    else this.#byId.set(id, Math.max(statement, this.#byId.get(id) ?? -1))
  }
}

class TableUse {
  readonly rows = new LastUse()
  created = -1
  related = -1
}

/**
 * Describes how a new row takes part in a foreign key, as parent or as child. `id` is the value of the parent key. The
 * row must be written after any statement that uses the same `id` in the foreign key's other table.
 */
interface Reference {
  readonly own: LastUse
  readonly other: LastUse
  readonly id: string | null
}

/**
 * Adds each write to the last statement of its shape. If the write must run after that statement or after a later one,
 * it starts a new statement instead.
 */
class StatementPlan {
  readonly statements: { readonly shape: WriteShape; readonly rows: Row[] }[] = []
  readonly #lastOfShape = new Map<WriteShape, number>()
  readonly #tables = new Map<BoundTable, TableUse>()
  readonly #links = new Map<ForeignKeyLink, { readonly child: LastUse; readonly parent: LastUse }>()
  readonly #hidden = new Map<Database, HiddenChildOrder>()
  /** The last statement whose side effects could change any row of any table. No later write may be moved before it. */
  #barrier = -1
  /** The index of the last statement that takes numbers from a sequence of several tables. */
  #numbered = -1

  add(write: Write): void {
    const { shape, values, id } = write
    const references = shape.createsRows ? this.#referencesOf(write) : []
    let index = this.#lastOfShape.get(shape) ?? -1
    const { catalog, database } = shape.table
    const hidden = catalog.hidesChildTables === true ? this.#hidden.getOrInsertComputed(database, () => new HiddenChildOrder()) : undefined
    // Deletes cannot conflict with each other, so they may share a statement.
    const mayShare = hidden?.mayShare(write) ?? shape.method === 'delete'
    let after = Math.max(this.#mustFollow(write, index, mayShare), hidden?.mustFollow(write, mayShare ? index : null) ?? -1)
    for (const reference of references) after = Math.max(after, reference.other.of(reference.id))
    const isNumbered = shape.createsRows && shape.table.sharedSequenceColumns.some((name) => values[name] === undefined)
    if (isNumbered && index !== this.#numbered) after = Math.max(after, this.#numbered)
    if (index <= after) {
      index = this.statements.push({ shape, rows: [] }) - 1
      this.#lastOfShape.set(shape, index)
    }
    this.statements[index]?.rows.push(values)
    const use = this.#useOf(shape.table)
    use.rows.note(id, index)
    hidden?.note(write, index)
    if (shape.createsRows) use.created = index
    if (shape.isRelated) use.related = index
    if (isBarrier(shape)) this.#barrier = index
    if (isNumbered) this.#numbered = index
    for (const reference of references) reference.own.note(reference.id, index)
  }

  /**
   * Returns the last statement that must run before this write. `candidate` is the last statement of the write's shape.
   * `mayShare` is true if a related write may join other related writes.
   */
  #mustFollow({ shape, id }: Write, candidate: number, mayShare: boolean): number {
    const last = this.statements.length - 1
    // Under the promise of `triggersSet`, consecutive writes may share a statement.
    if (shape.keepsPlace || (isBarrier(shape) && candidate !== last)) return last
    const { table, method, createsRows, isRelated } = shape
    const own = this.#useOf(table)
    // Two inserts with the same key fail whether or not they share a statement, so they need not be separated.
    let after = Math.max(isBarrier(shape) ? -1 : this.#barrier, method === 'insert' && candidate === own.rows.any ? -1 : own.rows.of(id))
    if (!createsRows && !isRelated) return after
    // Writes that create rows keep their order, because the database may assign sequential numbers to the new rows.
    if (isRelated || own.created !== candidate) after = Math.max(after, own.created)
    if (!mayShare || own.related !== candidate) after = Math.max(after, own.related)
    for (const { child, parent } of table.links) {
      const other = this.#useOf(child === table ? parent : child)
      after = Math.max(after, other.related, isRelated ? other.created : -1)
    }
    return after
  }

  #referencesOf(write: Write): Reference[] {
    const { table } = write.shape
    const references: Reference[] = []
    for (const link of table.links) {
      const { child, parent } = this.#links.getOrInsertComputed(link, () => ({ child: new LastUse(), parent: new LastUse() }))
      if (link.parent === table) references.push({ own: parent, other: child, id: suppliedParentId(link, write) })
      const wanted = link.child === table ? parentKeyOf(link, write) : null
      if (wanted !== null) references.push({ own: child, other: parent, id: idOf(link.parent, link.parentColumns, wanted) })
    }
    return references
  }

  #useOf(table: BoundTable): TableUse {
    return this.#tables.getOrInsertComputed(table, () => new TableUse())
  }
}

/** Returns true if a column of this key may get another value than the write gives it. */
function isDerived({ table, method, set, added }: Write['shape'], name: string, key: readonly string[]): boolean {
  if (method === 'insert') return table.computed.includes(name)
  const isNamed = (column: { readonly name: string }): boolean => column.name === name
  // An upsert may combine a stored row's value with new values of the key's other columns.
  const mayBeKept = method === 'upsert' && key.length > 1 && !table.key.includes(name) && !set.some(isNamed)
  return mayBeKept || table.computed.includes(name) || added.some(isNamed)
}

/** Returns the id under which children find the written row, or null if only the database knows it. */
export function suppliedParentId({ parent, parentColumns }: ForeignKeyLink, { shape, values }: Write): string | null {
  return parentColumns.some((name) => isDerived(shape, name, parentColumns)) ? null : idOf(parent, parentColumns, values)
}

/** Returns the key of the parent row that a new child row refers to, or null if the row refers to no parent. */
export function parentKeyOf({ child, columns, parentColumns }: ForeignKeyLink, { shape, values }: Write): Record<string, Predicted> | null {
  const key: Record<string, Predicted> = {}
  for (let index = 0; index < columns.length; index++) {
    const name = columns[index] as string
    const column = isDerived(shape, name, columns) ? undefined : child.schema.columns.get(name)
    const value = values[name]
    const stored = column === undefined ? unknown : value === undefined ? column.defaultValue : column.store(value)
    if (stored === null) return null
    // The spaces that fill up a `char(n)` column do not count in its parent's `text` column.
    key[parentColumns[index] ?? ''] = typeof stored === 'string' && stored.endsWith(' ') ? unknown : stored
  }
  return key
}

/**
 * Orders the writes to a database that may have *hidden children*: tables with a foreign key that the catalog cannot
 * see (`TableCatalog.hidesChildTables`). Any related write may then cascade, and so decide whether a write to another
 * table is refused:
 *
 * - A cascade may remove or add a reference to any row, so related writes keep their order.
 * - A cascade may remove or supply the parent of a new row.
 * - A cascading update may need any new row as a second parent.
 */
class HiddenChildOrder {
  /** The last statement with each kind of write. */
  readonly #last = { related: -1, updated: -1, created: -1, createdChild: -1 }
  #relatedValues: Row = {}

  /** Returns true if a related write may share the statement of the previous related write, which has the same shape. */
  mayShare({ shape: { table, method, set }, values }: Write): boolean {
    // A DELETE keeps the order of its rows, but an UPDATE may not. With equal values, no row can take another row's old value.
    if (method !== 'update') return method === 'delete'
    if (table.schema.sideEffects !== null) return false
    return set.every(({ name, isIndexed, isChecked }) => isIndexed !== true || (!isChecked && values[name] === this.#relatedValues[name]))
  }

  /** Returns the last statement that must run before the write. `shared` is a statement that the write may join, or null. */
  mustFollow({ shape: { table, method, isRelated, createsRows } }: Write, shared: number | null): number {
    const { related, updated, created, createdChild } = this.#last
    if (isRelated) return Math.max(related === shared ? -1 : related, method === 'delete' ? createdChild : created)
    if (!createsRows) return -1
    return table.schema.foreignKeys.length > 0 ? related : updated
  }

  note({ shape: { table, method, isRelated, createsRows }, values }: Write, statement: number): void {
    const last = this.#last
    if (isRelated) [last.related, this.#relatedValues] = [statement, values]
    if (isRelated && method !== 'delete') last.updated = statement
    if (createsRows) last.created = Math.max(last.created, statement)
    if (createsRows && table.schema.foreignKeys.length > 0) last.createdChild = Math.max(last.createdChild, statement)
  }
}
