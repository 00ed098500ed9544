/**
 * Notices that the engine has given an id from `nextId` to a row that was inserted without an id, by another program or by
 * the handler's own SQL (`databases/sql/id-reservation.ts`). After such a *collision*, the command runs again, and leaves
 * a *gap* of unused ids before each new id.
 *
 * The handler's SQL may also have inserted the id on purpose. If its text does not show that (`explicit-ids.ts`), the
 * gap tells the two cases apart, because the engine's counter fills the end of the gap before it reaches the id.
 */
import type { Row } from '../../databases/contract.ts'
import { entryOf } from '../../std/collections/entry-of.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { HandlerWrite } from '../batch/closable-database-handles.ts'
import { runAgain } from '../failures/retry-policy.ts'
import { type BoundTable, nameOf } from './declared-table-registry.ts'
import { explicitIds, mayDeleteRows } from './explicit-ids.ts'
import { keyOf, select, type Write } from './row-writes.ts'

const gapMin = 8
/** The second half of a gap is checked, because the engine may use up ids without storing rows. */
const checkedIdsMax = 1_000
const collisionsMax = 8

/** Converts an id to the type that the database returns: a number if it is a safe integer, and otherwise a bigint. */
export const idValue = (id: bigint): number | bigint => (id <= Number.MAX_SAFE_INTEGER ? Number(id) : id)

export const isGeneratedByEngine = ({ schema, key }: BoundTable): boolean => schema.autoIncrement === key[0]

interface ReservedId {
  readonly table: BoundTable
  /** By the id: true while its row is known to be the handler's own. */
  readonly ids: Map<string, boolean | Promise<boolean>>
  readonly name: string
}

/** The ids of one run of a command that runs alone. */
export class ReservedIds {
  readonly #ids = new Map<BoundTable, ReservedId['ids']>()
  readonly #checks: Promise<BoundTable | null>[] = []
  readonly #reruns: { idCollisions: number }
  readonly #gap: number

  constructor(reruns: { idCollisions: number }) {
    this.#reruns = reruns
    this.#gap = reruns.idCollisions === 0 ? 0 : gapMin * 4 ** (reruns.idCollisions - 1)
  }

  async next(table: BoundTable): Promise<number | bigint> {
    const count = isGeneratedByEngine(table) ? this.#gap + 1 : 1
    const id = (await table.catalog.nextIds(table.database, table.schema, table.key[0] as string, count)).at(-1) as bigint
    if (isGeneratedByEngine(table)) entryOf(this.#ids, table, () => new Map()).set(String(id), false)
    return idValue(id)
  }

  afterRead(table: BoundTable, rows: readonly Row[]): void {
    for (const row of rows) {
      const id = this.#idIn(table, row)
      if (id !== null) this.#check(id)
    }
  }

  /** Checks the write's id, and then calls `send`. */
  write({ shape, values }: Write, send: () => void): void {
    const id = this.#idIn(shape.table, values)
    if (id !== null) this.#check(id)
    send()
    if (id === null && shape.method === 'delete' && !isGeneratedByEngine(shape.table))
      for (const [table, ids] of this.#ids) if (isSameTable(table, shape.table)) disown(table, ids)
    if (id === null) return
    const { table, ids, name } = id
    const { sideEffects, rewritesWrites, isFilledByTrigger } = table.schema
    const isUpsert = shape.method === 'upsert'
    if (shape.method === 'delete') ids.set(name, false)
    if (!shape.createsRows || ids.get(name) === true) return
    const isByOtherKey = isUpsert && !isGeneratedByEngine(shape.table)
    if (sideEffects === null && !isByOtherKey) ids.set(name, true)
    // The write's own trigger may take the id, and the database would not refuse that.
    else if (sideEffects !== null && isFilledByTrigger === true && (isUpsert || rewritesWrites === true)) this.#check(id)
    // A trigger may skip the row, and an upsert by another key may meet a row with another id.
    else ids.set(name, hasId(id, isByOtherKey ? select(shape.table, [keyOf(shape.table, values)]) : rowsAt(id, 1)))
  }

  /** Call this when the handler has sent a statement of its own. */
  afterSql(databaseName: string | undefined, write: () => HandlerWrite, result: Promise<unknown>): void {
    for (const [table, ids] of this.#ids) {
      if (table.databaseName !== databaseName) continue
      const call = write()
      if (mayDeleteRows(table, call)) disown(table, ids)
      for (const name of explicitIds(table, call).map(String)) if (ids.get(name) === false) ids.set(name, succeeds(result))
    }
  }

  /** Throws if the run has met a row to which the engine may have given one of the ids. */
  async settle(): Promise<void> {
    const table = (await Promise.all(this.#checks)).find((each) => each !== null)
    if (table === undefined) return
    if (this.#reruns.idCollisions++ < collisionsMax) throw runAgain
    throw new HeadraceError(
      'handler-failed',
      `On the table '${table.schema.name}', rows that are inserted without an id keep taking the id from nextId(). Call nextId() after those inserts.`,
    )
  }

  #idIn(used: BoundTable, row: Row): ReservedId | null {
    for (const [table, ids] of this.#ids) {
      if (!isSameTable(table, used)) continue
      const name = row[table.key[0] as string] === undefined ? '' : nameOf(table, row)
      if (ids.has(name)) return { table, ids, name }
    }
    return null
  }

  #check(id: ReservedId): void {
    const { table, ids, name } = id
    const collides = (rows: Row[]): boolean => rows.some((each) => nameOf(table, each) === name) && (this.#gap === 0 || rows.length > 1)
    if (ids.get(name) === true) return
    const checkedIds = Math.min(this.#gap, Math.max(gapMin, this.#gap / 2), checkedIdsMax)
    const found = Promise.all([Promise.resolve(ids.get(name)), rowsAt(id, checkedIds + 1)])
    this.#checks.push(found.then(([isOwn, rows]) => (isOwn !== true && collides(rows) ? table : null)))
  }
}

/** A table may be declared with several keys. */
const isSameTable = (a: BoundTable, b: BoundTable): boolean => a.database === b.database && a.schema.identity === b.schema.identity

/** SQLite gives the id of a deleted row to the next row. MySQL, whose transactions are never serializable here, does not. */
function disown({ isSerializable }: BoundTable, ids: ReservedId['ids']): void {
  if (isSerializable) for (const name of ids.keys()) ids.set(name, false)
}

/** Reads the rows with this id and the ids just below it. The batch records a failed statement. */
function rowsAt({ table, name }: ReservedId, count: number): Promise<Row[]> {
  const keys = Array.from({ length: count }, (_, back) => ({ [table.key[0] as string]: idValue(BigInt(name) - BigInt(back)) }))
  return select(table, keys).catch(() => [])
}

const hasId = ({ table, name }: ReservedId, rows: Promise<Row[]>): Promise<boolean> =>
  rows.then(
    (found) => found.some((row) => nameOf(table, row) === name),
    () => false,
  )

const succeeds = (result: Promise<unknown>): Promise<boolean> => result.then(() => true).catch(() => false)
