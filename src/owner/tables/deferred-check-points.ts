/**
 * Decides between which table commands the database must check its deferred constraints. A check keeps the commands
 * before it and after it from sharing statements. So a check is made only before a command that could repair a
 * violation of an earlier, unchecked command. Any other violation is still there at the end of the segment.
 *
 * A check also fires the deferred triggers, which may write. So a check is made before the next read too, if a trigger
 * may be pending. After a check, the settings that triggers have made are undone. The session also forgets its last
 * generated id, so a check precedes a command whose trigger may read that id.
 */
import type { BoundTable, ForeignKeyLink } from './bound-table.ts'
import { idOf } from './bound-tables.ts'
import type { Write } from './row-writes.ts'
import { parentKeyOf, suppliedParentId } from './write-buffer.ts'

/** A trigger or a cascade may write any table, and a constraint trigger may read any table. */
const isOpaque = ({ shape }: Write): boolean =>
  shape.sideEffectFallback !== null || shape.table.schema.deferred === 'triggers' || shape.table.schema.changesSettings === true
const mayReadLastId = ({ shape }: Write): boolean => shape.sideEffectFallback !== null
const changesKeys = ({ shape }: Write): boolean => shape.table.schema.deferred === 'keys' && (shape.createsRows || shape.isRelated)

export class DeferredCheckPoints {
  #hasOpaqueWrite = false
  /** The tables with unchecked new values in a unique or foreign key. */
  readonly #added = new Set<BoundTable>()
  /** The tables that may have lost a referenced key since the last check. */
  readonly #removed = new Set<BoundTable>()
  /** The parent keys that unchecked rows refer to. Null stands for an unknown key. */
  readonly #referenced = new Map<ForeignKeyLink, Set<string | null>>()

  /** Records the writes of the next accepted command. Returns true if the constraints must be checked before these writes. */
  add(writes: readonly Write[]): boolean {
    const needsCheck = this.#hasOpaqueWrite
      ? writes.length > 0
      : writes.some(mayReadLastId) || (this.#added.size + this.#removed.size > 0 && writes.some((write) => this.#mayRepair(write)))
    if (needsCheck) this.#clear()
    for (const write of writes) this.#record(write)
    return needsCheck
  }

  /** Records that rows are about to be read from the database. Returns true if the constraints must be checked first. */
  addRead(): boolean {
    const needsCheck = this.#hasOpaqueWrite
    if (needsCheck) this.#clear()
    return needsCheck
  }

  #clear(): void {
    this.#hasOpaqueWrite = false
    this.#added.clear()
    this.#removed.clear()
    this.#referenced.clear()
  }

  #record(write: Write): void {
    if (isOpaque(write)) this.#hasOpaqueWrite = true
    if (!changesKeys(write)) return
    const { table, method, isRelated } = write.shape
    if (isRelated) this.#removed.add(table)
    if (method === 'delete') return
    this.#added.add(table)
    for (const link of table.links) {
      if (link.child !== table) continue
      const keys = this.#referenced.getOrInsertComputed(link, () => new Set<string | null>())
      const key = isRelated && method !== 'upsert' ? {} : parentKeyOf(link, write)
      if (key !== null) keys.add(idOf(link.parent, link.parentColumns, key))
    }
  }

  #mayRepair(write: Write): boolean {
    if (isOpaque(write)) return true
    if (!changesKeys(write)) return false
    const { table, method, isRelated } = write.shape
    // The write may remove a duplicate, or a row whose parent is missing.
    if (isRelated && (this.#added.has(table) || table.links.some(({ child, parent }) => child === table && this.#removed.has(parent))))
      return true
    if (method === 'delete') return false
    // The write may supply a missing parent.
    return (
      this.#removed.has(table) ||
      table.links.some((link) => {
        const keys = link.parent === table ? this.#referenced.get(link) : undefined
        if (keys === undefined || keys.size === 0) return false
        const id = method === 'add' ? null : suppliedParentId(link, write)
        return id === null || keys.has(null) || keys.has(id)
      })
    )
  }
}
