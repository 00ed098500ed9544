/**
 * Makes the default times of a table's new rows rise in the order of the writes (`databases/sql/time-defaults.ts`).
 *
 * All defaults of a row get the same time. Within a segment, each row's offset is one *step* of the table's finest column
 * above the previous row's. The segment's last statement reads the database's clock, which limits the times that the
 * segment has used. That limit is the floor of the next segment. So times keep rising if a column with milliseconds has
 * run ahead of the clock, and return to the clock afterwards.
 *
 * Guarded times must not pass the clock. They start behind it, by a *lag* that leaves
 * room for the rest of the batch. If the database refuses such a time, or a trigger refuses any time, the command runs
 * again with *plain* defaults, which are left to the database.
 */
import type { Row } from '../../databases/contract.ts'
import { leadUsMax, RisingTime } from '../../databases/sql/time-defaults.ts'
import type { Clock, TableSchema, TimeDefault } from '../../databases/table-contract.ts'

/** The lag for each later command of the batch. It is at least one step. */
const commandLagUs = 10
/**
 * A schema may allow no other time than `now()`, and each refusal splits a batch. So a table's defaults stay plain
 * while it has had this many refusals within `refusalWindowMs`.
 */
const refusalsMax = 3
const refusalWindowMs = 10_000

/** Returns the step of the finest column. Among columns with milliseconds, the largest step serves all. */
function stepOf({ timeDefaults = [] }: TableSchema): number {
  const steps = timeDefaults.map(({ stepUs }) => stepUs)
  return steps.some((step) => step < 1_000) ? Math.min(...steps) : Math.max(...steps)
}

export const mayRefuseTimes = ({ timeDefaults: [first] = [], sideEffects }: TableSchema): boolean =>
  first !== undefined && (first.isGuarded || sideEffects !== null)

/** The state of one table, which lasts as long as the owner. */
export class InsertTimes {
  /** True while a command runs again after a refusal. */
  isRerun = false
  #floorUs = 0
  #floorAtBeginUs = 0
  /** The offset of the next row. */
  #offsetUs = 0
  #stepUs = 1
  /** Null if the times may run ahead of the clock. */
  #lagUs: number | null = null
  #laterCommands = 0
  #wasRefused = false
  /** The times of the latest refusals that a plain default has repaired. */
  #refusedAt: readonly number[] = Array(refusalsMax).fill(Number.NEGATIVE_INFINITY)

  /** Starts a segment. `commandCount` includes the rest of the batch. */
  begin(commandCount: number): void {
    this.#laterCommands = commandCount - 1
    this.isRerun = false
    this.#floorAtBeginUs = this.#floorUs
    // An offset remains only from a segment that has failed.
    this.#offsetUs = 0
  }

  /** Adds the time defaults that the rows leave out, and passes the rows and the names of the added columns to `send`. */
  write(schema: TableSchema, rows: readonly Row[], send: (rows: readonly Row[], filled: string[]) => Promise<unknown>): Promise<unknown> {
    const omitted = (schema.timeDefaults ?? []).filter(({ column }) => !Object.hasOwn(rows[0] ?? {}, column))
    if (omitted.length === 0) return send(rows, [])
    const mayRefuse = mayRefuseTimes(schema)
    const isPlain = mayRefuse && (this.isRerun || performance.now() - (this.#refusedAt[0] as number) < refusalWindowMs)
    const defaults = isPlain ? [] : omitted
    const filled = defaults.map(({ column }) => column)
    const copies = this.#fill(schema, defaults, rows)
    const sent =
      isPlain && schema.hasTransactionClock !== true && rows.length > 1
        ? Promise.all(copies.map((row) => send([row], filled)))
        : send(copies, filled)
    if (mayRefuse)
      sent.then(
        () => this.#recordSuccess(isPlain),
        () => (this.#wasRefused = !isPlain),
      )
    return sent
  }

  /** Ends a segment. `clock` was read after all rows so far were written. */
  advance({ currentUs, defaultUs }: Clock): void {
    if (this.#offsetUs === 0) return
    const [startUs, endUs] = this.#lagUs === null ? [currentUs, currentUs + leadUsMax] : [defaultUs - this.#lagUs, defaultUs]
    this.#floorUs = Math.min(Math.max(this.#floorUs, startUs) + this.#offsetUs, endUs + this.#stepUs)
    this.#offsetUs = 0
  }

  /** Frees the times of a segment that is rolled back. */
  undo(): void {
    this.#floorUs = this.#floorAtBeginUs
    this.#offsetUs = 0
  }

  #fill(schema: TableSchema, defaults: readonly TimeDefault[], rows: readonly Row[]): readonly Row[] {
    if (defaults.length === 0) return rows
    const stepUs = stepOf(schema)
    const neededUs = (rows.length - 1) * stepUs + this.#laterCommands * Math.max(stepUs, commandLagUs)
    if (this.#offsetUs === 0) this.#lagUs = defaults[0]?.isGuarded ? Math.min(neededUs, leadUsMax) : null
    this.#stepUs = stepUs
    const lagUs = this.#lagUs ?? 0
    return rows.map((row) => {
      const copy: Record<string, unknown> = Object.assign({}, row)
      // max(clock - lag, floor) + offset equals max(clock, floor + lag) + offset - lag.
      for (const each of defaults) copy[each.column] = new RisingTime(each, this.#floorUs + lagUs, this.#offsetUs - lagUs)
      this.#offsetUs += stepUs
      return copy as Row
    })
  }

  #recordSuccess(isPlain: boolean): void {
    if (isPlain && this.#wasRefused) {
      // The plain row has the clock's time, and later rows must not come before it.
      this.#offsetUs += this.#lagUs ?? 0
      this.#refusedAt = [...this.#refusedAt.slice(1), performance.now()]
    }
    this.#wasRefused = false
  }
}
