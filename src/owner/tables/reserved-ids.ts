/**
 * Notices that the engine has given an id from `nextId` to a row that was inserted without an id, by another program or by
 * the handler's own SQL (`databases/sql/id-reservation.ts`). After such a *collision*, the command runs again, and leaves
 * a *gap* of unused ids before each new id.
 *
 * The handler's SQL may also have inserted the id on purpose. The gap tells the two cases apart, because the engine's
 * counter fills the end of the gap before it reaches the id.
 */
import type { Row } from '../../databases/contract.ts'
import { entryOf } from '../../std/collections/entry-of.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { runAgain } from '../failures/retry-policy.ts'
import { type BoundTable, nameOf } from './declared-table-registry.ts'
import { select, type Write } from './row-writes.ts'

/** The size of the first gap, and the number of ids that are checked at the end of every gap. */
const gapMin = 8
const collisionsMax = 8

/** Converts an id to the type that the database returns: a number if it is a safe integer, and otherwise a bigint. */
export const idValue = (id: bigint): number | bigint => (id <= Number.MAX_SAFE_INTEGER ? Number(id) : id)

export const isGeneratedByEngine = ({ schema, key }: BoundTable): boolean => schema.autoIncrement === key[0]

/** The ids of one run of a command that runs alone. */
export class ReservedIds {
  /** The ids for which the run has not created a row with `tables`. */
  readonly #unused = new Map<BoundTable, Set<string>>()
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
    if (isGeneratedByEngine(table)) entryOf(this.#unused, table, () => new Set<string>()).add(String(id))
    return idValue(id)
  }

  afterRead(table: BoundTable, rows: readonly Row[]): void {
    for (const row of rows) this.#check(table, row, true)
  }

  beforeWrite({ shape, values }: Write): void {
    this.#check(shape.table, values, shape.createsRows)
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

  #check(used: BoundTable, row: Row, isLastCheck: boolean): void {
    // A table may be declared with several keys.
    const isSame = ({ database, schema }: BoundTable): boolean => database === used.database && schema.identity === used.schema.identity
    const [table, unused] = [...this.#unused].find(([each]) => isSame(each)) ?? []
    if (table === undefined || unused === undefined || row[table.key[0] as string] === undefined) return
    const name = nameOf(table, row)
    if (!(isLastCheck ? unused.delete(name) : unused.has(name))) return
    const keys = Array.from({ length: Math.min(this.#gap, gapMin) + 1 }, (_, back) => ({
      [table.key[0] as string]: idValue(BigInt(name) - BigInt(back)),
    }))
    const collides = (rows: Row[]): boolean => rows.some((each) => nameOf(table, each) === name) && (this.#gap === 0 || rows.length > 1)
    // The batch records a failed statement.
    this.#checks.push(
      select(table, keys).then(
        (rows) => (collides(rows) ? table : null),
        () => null,
      ),
    )
  }
}
