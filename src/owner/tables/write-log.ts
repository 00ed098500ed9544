/**
 * The unsent writes of accepted commands, in their order. To save statements, the log merges writes to one row, and moves
 * a write forward into an earlier statement of its shape. It does so only where the database cannot tell the difference:
 * the same rows must result, and a write that the database would refuse in its own place must still be refused.
 */
import type { Row } from '../../databases/contract.ts'
import { type Predicted, unknown } from '../../databases/table-contract.ts'
import { type BoundTable, idOf, type ForeignKeyLink } from './bound-tables.ts'
import { isCertain, mergeWrites, type WriteShape, sendWrites, type Write } from './writes.ts'

export class WriteLog {
  #writes: Write[] = []
  /** By table and row, the place of the row's last write, if a later write may be merged into it. */
  readonly #mergeable = new Map<BoundTable, Map<string, number>>()

  push(write: Write): void {
    const { shape, id } = write
    if (shape.sideEffectFallback !== null) this.#mergeable.clear()
    const indexes = entryOf(this.#mergeable, shape.table, () => new Map<string, number>())
    if (id === null) indexes.clear()
    else if (!shape.isMergeable || !isCertain(write)) indexes.delete(id)
    else {
      const index = indexes.get(id)
      const both = index === undefined ? null : mergeWrites(this.#writes[index] as Write, write)
      if (both !== null) {
        this.#writes[index as number] = both
        return
      }
      indexes.set(id, this.#writes.length)
    }
    this.#writes.push(write)
  }

  /** Starts all statements at once, and empties the log. A database runs its statements in the order of the calls. */
  send(): Promise<unknown>[] {
    const plan = new StatementPlan()
    for (const write of this.#writes) plan.add(write)
    this.#writes = []
    this.#mergeable.clear()
    return plan.statements.map(({ shape, rows }) => sendWrites(shape, rows))
  }
}

export function entryOf<K, V>(map: Map<K, V>, key: K, create: () => V): V {
  let value = map.get(key)
  if (value === undefined) {
    value = create()
    map.set(key, value)
  }
  return value
}

/** Remembers the last statement that used each id. The id null may be equal to any other. */
class LastUse {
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

/** The last statements that wrote to a table. */
class TableUse {
  readonly rows = new LastUse()
  created = -1
  related = -1
}

/** A new row's part in a foreign key. The row must follow the other side's statements that use the same id. */
interface Reference {
  readonly own: LastUse
  readonly other: LastUse
  readonly id: string | null
}

/** Puts each write into the last statement of its shape, unless the write must follow that statement or a later one. */
class StatementPlan {
  readonly statements: { readonly shape: WriteShape; readonly rows: Row[] }[] = []
  readonly #lastOfShape = new Map<WriteShape, number>()
  readonly #tables = new Map<BoundTable, TableUse>()
  readonly #links = new Map<ForeignKeyLink, { readonly child: LastUse; readonly parent: LastUse }>()
  /** The last statement that may have changed any row. */
  #barrier = -1

  add(write: Write): void {
    const { shape, values, id } = write
    const references = shape.createsRows ? this.#referencesOf(write) : []
    let index = this.#lastOfShape.get(shape) ?? -1
    let after = this.#mustFollow(write, index)
    for (const reference of references) after = Math.max(after, reference.other.of(reference.id))
    if (index <= after) {
      index = this.statements.push({ shape, rows: [] }) - 1
      this.#lastOfShape.set(shape, index)
    }
    this.statements[index]?.rows.push(values)
    const use = this.#useOf(shape.table)
    use.rows.note(id, index)
    if (shape.createsRows) use.created = index
    if (shape.isRelated) use.related = index
    if (shape.sideEffectFallback !== null) this.#barrier = index
    for (const reference of references) reference.own.note(reference.id, index)
  }

  /** Returns the last statement that the write must follow. `candidate` is the last statement of its shape. */
  #mustFollow({ shape, id }: Write, candidate: number): number {
    if (shape.sideEffectFallback !== null) return this.statements.length - 1
    const { table, method, createsRows, isRelated } = shape
    const own = this.#useOf(table)
    // Two inserts of one key fail whether they share a statement or not.
    let after = Math.max(this.#barrier, method === 'insert' && candidate === own.rows.any ? -1 : own.rows.of(id))
    if (!createsRows && !isRelated) return after
    // New rows keep their order, because the database may number them. Deletes cannot get in each other's way.
    if (isRelated || own.created !== candidate) after = Math.max(after, own.created)
    if (method !== 'delete' || own.related !== candidate) after = Math.max(after, own.related)
    for (const { child, parent } of table.links) {
      const other = this.#useOf(child === table ? parent : child)
      after = Math.max(after, other.related, isRelated ? other.created : -1)
    }
    return after
  }

  #referencesOf({ shape: { table }, values }: Write): Reference[] {
    const references: Reference[] = []
    for (const link of table.links) {
      const { child, parent } = entryOf(this.#links, link, () => ({ child: new LastUse(), parent: new LastUse() }))
      if (link.parent === table) references.push({ own: parent, other: child, id: idOf(table, link.parentColumns, values) })
      const wanted = link.child === table ? parentKeyOf(link, values) : null
      if (wanted !== null) references.push({ own: child, other: parent, id: idOf(link.parent, link.parentColumns, wanted) })
    }
    return references
  }

  #useOf(table: BoundTable): TableUse {
    return entryOf(this.#tables, table, () => new TableUse())
  }
}

/** Returns the key of the parent that a new child row refers to, or null if it refers to none. */
function parentKeyOf({ child, columns, parentColumns }: ForeignKeyLink, values: Row): Record<string, Predicted> | null {
  const key: Record<string, Predicted> = {}
  for (const [index, name] of columns.entries()) {
    const column = child.computed.includes(name) ? undefined : child.schema.columns.get(name)
    const value = values[name]
    const stored = column === undefined ? unknown : value === undefined ? column.defaultValue : column.store(value)
    if (stored === null) return null
    key[parentColumns[index] ?? ''] = stored
  }
  return key
}
