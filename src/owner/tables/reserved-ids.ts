/**
 * Notices a *collision*: the engine has given an id from `nextId` to a row that was inserted without an id, by another
 * program, a trigger or the handler's own SQL (`databases/sql/id-reservation.ts`). The command then runs again, and leaves
 * a *gap* of unused ids before each new id.
 *
 * SQLite reports each collision. On MySQL, `tables` can only see that it *meets* a row with the id, which it has not
 * inserted itself. The handler's SQL may have done that on purpose. But the engine's counter has now passed the id, and a
 * rollback does not lower it. So the rerun gets the same id, which the engine can no longer generate. If it meets a row
 * again, that row is the handler's own, unless another connection sees it.
 */
import type { Row } from '../../databases/contract.ts'
import { entryOf } from '../../std/collections/entry-of.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { runAgain } from '../failures/retry-policy.ts'
import { type BoundTable, nameOf } from './declared-table-registry.ts'
import { type CheckContext, isCommitted, type Reruns } from './doubts.ts'
import { select, type Write } from './row-writes.ts'

const gapMin = 8
const collisionsMax = 8

/** Converts an id to the type that the database returns: a number if it is a safe integer, and otherwise a bigint. */
export const idValue = (id: bigint): number | bigint => (id <= Number.MAX_SAFE_INTEGER ? Number(id) : id)

export const isGeneratedByEngine = ({ schema, key }: BoundTable): boolean => schema.autoIncrement === key[0]

/** A table may be declared with several keys. */
export const isSameTable = (a: BoundTable, b: BoundTable): boolean => a.database === b.database && a.schema.identity === b.schema.identity

/** Returns the text of the row's id, or '' if it has none. `table` is a declaration with the id as its key. */
export const idTextOf = (table: BoundTable, row: Row): string => (row[table.key[0] as string] === undefined ? '' : nameOf(table, row))

const keyOfId = ({ key }: BoundTable, id: string): Row => ({ [key[0] as string]: idValue(BigInt(id)) })

/** By the text of each id, in the order of the calls: what is known about its row. */
type IdStates = Map<string, 'unseen' | 'met' | 'inserted'>

/** The ids of one run of a command that runs alone. */
export class ReservedIds {
  readonly #states = new Map<BoundTable, IdStates>()
  readonly #checks: Promise<void>[] = []
  readonly #reruns: Reruns
  #collision: BoundTable | null = null

  constructor(reruns: Reruns) {
    this.#reruns = reruns
  }

  async next(table: BoundTable): Promise<number | bigint> {
    if (!isGeneratedByEngine(table)) return idValue(await this.#reserve(table, 0))
    const { idCollisions, passedIds } = this.#reruns
    const gap = idCollisions === 0 ? 0 : gapMin * 4 ** (idCollisions - 1)
    if (table.catalog.reportsTakenIds === true) return idValue(await this.#reserve(table, gap, () => (this.#collision = table)))
    const states = entryOf(this.#states, table, (): IdStates => new Map())
    const id = passedIds.get(table.id)?.[states.size] ?? String(await this.#reserve(table, gap))
    states.set(id, 'unseen')
    return idValue(BigInt(id))
  }

  afterRead(used: BoundTable, rows: readonly Row[]): void {
    for (const row of rows) for (const [, states, id] of this.#unseenIn(used, row)) states.set(id, 'met')
  }

  beforeWrite({ shape, values }: Write): void {
    for (const [table, states, id] of this.#unseenIn(shape.table, values)) {
      // The batch records a failed statement.
      const stored = select(table, [keyOfId(table, id)]).catch(() => [])
      this.#checks.push(stored.then((rows) => void (rows.length > 0 && states.set(id, 'met'))))
      // A trigger may replace the id, and an upsert by another key may find a row with another id.
      const storesId = shape.method === 'insert' || (shape.method === 'upsert' && shape.table === table)
      if (storesId && table.schema.sideEffects === null) states.set(id, 'inserted')
    }
  }

  /** Throws if there may have been a collision. */
  async settle(context: CheckContext): Promise<void> {
    await Promise.all(this.#checks)
    const { passedIds } = this.#reruns
    for (const [table, states] of this.#states) {
      const ids = [...states.keys()]
      const met = ids.filter((id) => states.get(id) === 'met')
      if (met.length === 0) continue
      const passed = ids.slice(0, ids.indexOf(met.at(-1) as string) + 1)
      const keys = met.map((id) => keyOfId(table, id))
      if (passed.length > (passedIds.get(table.id)?.length ?? 0)) passedIds.set(table.id, passed)
      else if (await isCommitted(table, keys, context)) passedIds.delete(table.id)
      else continue
      this.#collision = table
    }
    if (this.#collision === null) return
    if (this.#reruns.idCollisions++ < collisionsMax) throw runAgain
    throw new HeadraceError(
      'handler-failed',
      `On the table '${this.#collision.schema.name}', rows that are inserted without an id keep taking the id from nextId(). Call nextId() after those inserts.`,
    )
  }

  async #reserve({ catalog, database, schema, key }: BoundTable, gap: number, onTaken?: () => void): Promise<bigint> {
    return (await catalog.nextIds(database, schema, key[0] as string, gap + 1, onTaken)).at(-1) as bigint
  }

  *#unseenIn(used: BoundTable, row: Row): Iterable<[BoundTable, IdStates, string]> {
    for (const [table, states] of this.#states) {
      const id = isSameTable(table, used) ? idTextOf(table, row) : ''
      if (states.get(id) === 'unseen') yield [table, states, id]
    }
  }
}
