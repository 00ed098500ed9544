/**
 * Notices a *collision*: the engine has given an id from `nextId` to a row that was inserted without an id, by another
 * program, a trigger or the handler's own SQL (`databases/sql/id-reservation.ts`). The command then runs again, and leaves
 * a *gap* of unused ids before each new id.
 *
 * SQLite reports each collision. On MySQL, `tables` can only see that it *meets* a row with the id, which it has not
 * inserted itself. The handler's SQL may have done that on purpose. But the engine's counter has now passed the id, and a
 * rollback does not lower it. So the rerun *reuses* the id, which the engine can no longer generate. If no row has the id
 * at that moment, any row that the rerun meets is the handler's own. A reused id is given up if a row has it, or has a
 * higher one, because ids must rise. A handler whose SQL then needs a new id in every run is refused.
 */
import type { Row } from '../../databases/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { runAgain } from '../failures/retry-policy.ts'
import type { BoundTable } from './bound-table.ts'
import { idOf } from './bound-tables.ts'
import { keyOf, select, type Write } from './row-writes.ts'

const gapMin = 8
const collisionsMax = 8

/** Converts an id to the type that the database returns: a number if it is a safe integer, and otherwise a bigint. */
export const idValue = (id: bigint): number | bigint => (id <= Number.MAX_SAFE_INTEGER ? Number(id) : id)

export const isGeneratedByEngine = ({ schema, idColumn }: BoundTable): boolean => schema.autoIncrement === idColumn

/** A table may be declared with several keys. */
export const isSameTable = (a: BoundTable, b: BoundTable): boolean => a.database === b.database && a.schema.identity === b.schema.identity

/** Returns the text of the row's id, or '' if it has none that can be compared. `table` is a declaration with the id in its key. */
export const idTextOf = (table: BoundTable, row: Row): string => idOf(table, [table.idColumn], row) ?? ''

/** What the earlier runs of a command have shown. */
export interface IdHistory {
  collisions: number
  /** By the id of a table: the first results of `nextId`, which the engine's counter has passed. */
  readonly passed: Map<string, readonly bigint[]>
}

/** What a run on MySQL knows about its ids on one table. */
class TableIds {
  /** In the order of the calls. */
  readonly given: bigint[] = []
  /** By the text of an id: true, or a promise of it, once `tables` has inserted the row. */
  readonly isOwn = new Map<string, boolean | Promise<boolean>>()
  readonly met = new Set<string>()
  /** By a reused id that was not above all rows: the lowest stored id from there on. */
  readonly obstacles = new Map<bigint, bigint>()
}

/** The ids of one run of a command that runs alone. */
export class ReservedIds {
  readonly #tables = new Map<BoundTable, TableIds>()
  /** They never reject, because the batch records a failed statement. */
  readonly #checks: Promise<unknown>[] = []
  readonly #history: IdHistory
  #collision: BoundTable | null = null

  constructor(history: IdHistory) {
    this.#history = history
  }

  async next(table: BoundTable): Promise<number | bigint> {
    if (!isGeneratedByEngine(table)) return idValue(await reserve(table, 0))
    const { collisions, passed } = this.#history
    const gap = collisions === 0 ? 0 : gapMin * 4 ** (collisions - 1)
    const { catalog, database, schema, idColumn } = table
    if (catalog.lowestIdFrom === undefined) return idValue(await reserve(table, gap, () => (this.#collision = table)))
    const ids = this.#tables.getOrInsertComputed(table, () => new TableIds())
    const reused = passed.get(table.id)?.[ids.given.length]
    if (reused !== undefined)
      this.#check(
        catalog.lowestIdFrom(database, schema, idColumn, reused),
        (lowest) => lowest !== null && ids.obstacles.set(reused, lowest),
      )
    const id = reused ?? (await reserve(table, gap))
    ids.given.push(id)
    ids.isOwn.set(String(id), false)
    return idValue(id)
  }

  afterRead(used: BoundTable, rows: readonly Row[]): void {
    for (const row of rows) for (const [, ids, id] of this.#idsIn(used, row)) this.#noteIfMet(ids, id, Promise.resolve(true))
  }

  /** Calls `send`, and checks the write's id before and after it. */
  write({ shape, values }: Write, send: () => void): void {
    const found = [...this.#idsIn(shape.table, values)]
    for (const [table, ids, id] of found) this.#noteIfMet(ids, id, hasId(table, id, values))
    send()
    if (!shape.createsRows) return
    for (const [table, ids, id] of found) {
      // A trigger may replace the id, and an upsert by another key may find a row with another id.
      const isByOtherKey = shape.method === 'upsert' && shape.table !== table
      const isCertain = table.schema.sideEffects === null && !isByOtherKey
      ids.isOwn.set(id, isCertain || hasId(table, id, values, isByOtherKey ? shape.table : undefined))
    }
  }

  /** Throws if there may have been a collision. */
  async settle(): Promise<void> {
    await Promise.all(this.#checks)
    const { passed } = this.#history
    for (const [table, { given, met, obstacles }] of this.#tables) {
      if ([...obstacles].some(([id, lowest]) => lowest > id && met.has(String(id))))
        throw refusal(
          table,
          'SQL inserts an id from nextId() after a row without an id, and tables then uses it. Insert that row with tables.',
        )
      const firstBlocked = given.findIndex((id) => obstacles.has(id))
      const metCount = given.findLastIndex((id) => met.has(String(id))) + 1
      if (firstBlocked === -1 && metCount <= (passed.get(table.id)?.length ?? 0)) continue
      passed.set(table.id, given.slice(0, firstBlocked === -1 ? metCount : firstBlocked))
      this.#collision = table
    }
    if (this.#collision === null) return
    if (this.#history.collisions++ < collisionsMax) throw runAgain
    throw refusal(
      this.#collision,
      'rows that are inserted without an id keep taking the id from nextId(). Call nextId() after those inserts.',
    )
  }

  #noteIfMet({ isOwn, met }: TableIds, id: string, hasRow: Promise<boolean>): void {
    this.#check(Promise.all([hasRow, Promise.resolve(isOwn.get(id))]), ([isStored, wasOwn]) => isStored && wasOwn !== true && met.add(id))
  }

  #check<T>(read: Promise<T>, record: (result: T) => void): void {
    this.#checks.push(read.then(record, () => undefined))
  }

  *#idsIn(used: BoundTable, row: Row): Iterable<[BoundTable, TableIds, string]> {
    for (const [table, ids] of this.#tables) {
      const id = isSameTable(table, used) ? idTextOf(table, row) : ''
      if (ids.isOwn.has(id) && ids.isOwn.get(id) !== true) yield [table, ids, id]
    }
  }
}

const reserve = async ({ catalog, database, schema, idColumn }: BoundTable, gap: number, onTaken?: () => void): Promise<bigint> =>
  (await catalog.nextIds(database, schema, idColumn, gap + 1, onTaken)).at(-1) as bigint

/** Reads a row by its id, or by the key of `declared`, and resolves with true if it has the id. */
const hasId = (table: BoundTable, id: string, values: Row, declared: BoundTable = { ...table, key: [table.idColumn] }): Promise<boolean> =>
  select(declared, [keyOf(declared, values)]).then(
    (rows) => rows.some((row) => idTextOf(table, row) === id),
    () => false,
  )

const refusal = ({ schema }: BoundTable, problem: string): HeadraceError =>
  new HeadraceError('handler-failed', `On the table '${schema.name}', ${problem}`)
