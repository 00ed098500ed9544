/**
 * Makes the default times of a table's new rows rise in the order of the writes (`databases/sql/time-defaults.ts`).
 *
 * Within a segment, each row's offset is one step above the previous row's. The segment's last statement reads the
 * database's clock, which limits the times that the segment has used. That limit is the floor of the next segment. So
 * times keep rising if a column with milliseconds has run ahead of the clock, and return to the clock afterwards.
 *
 * The times of a table with a guarded default must not pass the clock. They start behind it, by a *lag* that leaves
 * room for the rest of the batch. If the database refuses such a time, the command runs again with *plain* defaults,
 * which are left to the database.
 */
import type { Row } from '../../databases/contract.ts'
import { hasGuardedTimes, leadUsMax, RisingTime } from '../../databases/sql/time-defaults.ts'
import type { Clock, TableSchema, TimeDefault } from '../../databases/table-contract.ts'
import { groupBy } from '../../std/collections/group-by.ts'

/** The lag for each later command of the batch. It is at least one step. */
const commandLagUs = 10
/**
 * A schema may allow no other time than `now()`, and each refusal splits a batch. So a table's defaults stay plain
 * while it has had this many refusals within `refusalWindowMs`.
 */
const refusalsMax = 3
const refusalWindowMs = 10_000

interface Times {
  floorUs: number
  /** The offset of the next row. */
  offsetUs: number
  /** Null if the times may run ahead of the clock. */
  lagUs: number | null
}

/** The state of one table, which lasts as long as the owner. */
export class InsertTimes {
  /** True while a command runs again after a refusal. */
  isRerun = false
  /** By the step of the columns. Columns of one precision share their times, as they share the database's clock. */
  readonly #times = new Map<number, Times>()
  #laterCommands = 0
  #wasRefused = false
  /** The times of the latest refusals that a plain default has repaired. */
  #refusedAt: readonly number[] = Array(refusalsMax).fill(Number.NEGATIVE_INFINITY)

  /** Starts a segment of a table with a guarded default. `commandCount` includes the rest of the batch. */
  begin(commandCount: number): void {
    this.#laterCommands = commandCount - 1
    this.isRerun = false
    // An offset remains only from a segment that has failed.
    for (const times of this.#times.values()) times.offsetUs = 0
  }

  /** Adds the time defaults that the rows leave out, and passes the rows and the names of the added columns to `send`. */
  write(schema: TableSchema, rows: readonly Row[], send: (rows: readonly Row[], filled: string[]) => Promise<unknown>): Promise<unknown> {
    const omitted = (schema.timeDefaults ?? []).filter(({ column }) => !Object.hasOwn(rows[0] ?? {}, column))
    if (omitted.length === 0) return send(rows, [])
    const isGuarded = omitted.some((each) => each.isGuarded)
    const isPlain = isGuarded && (this.isRerun || performance.now() - (this.#refusedAt[0] as number) < refusalWindowMs)
    const defaults = isPlain ? omitted.filter((each) => !each.isGuarded) : omitted
    const filled = defaults.map(({ column }) => column)
    const copies = this.#fill(defaults, rows, hasGuardedTimes(schema))
    const sent =
      isPlain && schema.hasTransactionClock !== true && rows.length > 1
        ? Promise.all(copies.map((row) => send([row], filled)))
        : send(copies, filled)
    if (isGuarded)
      sent.then(
        () => this.#recordSuccess(isPlain),
        () => (this.#wasRefused = !isPlain),
      )
    return sent
  }

  /** Ends a segment. `clock` was read after all rows so far were written. */
  advance({ currentUs, defaultUs }: Clock): void {
    for (const [stepUs, times] of this.#times) {
      if (times.offsetUs === 0) continue
      const [startUs, endUs] = times.lagUs === null ? [currentUs, currentUs + leadUsMax] : [defaultUs - times.lagUs, defaultUs]
      times.floorUs = Math.min(Math.max(times.floorUs, startUs) + times.offsetUs, endUs + stepUs)
      times.offsetUs = 0
    }
  }

  #fill(omitted: readonly TimeDefault[], rows: readonly Row[], staysBehind: boolean): Row[] {
    const copies = rows.map((row): Record<string, unknown> => Object.assign({}, row))
    for (const [stepUs, defaults] of groupBy(omitted, (each) => each.stepUs)) {
      const times = this.#times.get(stepUs) ?? { floorUs: 0, offsetUs: 0, lagUs: null }
      this.#times.set(stepUs, times)
      const neededUs = (rows.length - 1) * stepUs + this.#laterCommands * Math.max(stepUs, commandLagUs)
      if (times.offsetUs === 0) times.lagUs = staysBehind ? Math.min(neededUs, leadUsMax) : null
      const lagUs = times.lagUs ?? 0
      for (const row of copies) {
        // max(clock - lag, floor) + offset equals max(clock, floor + lag) + offset - lag.
        for (const each of defaults) row[each.column] = new RisingTime(each, times.floorUs + lagUs, times.offsetUs - lagUs, staysBehind)
        times.offsetUs += stepUs
      }
    }
    return copies as Row[]
  }

  #recordSuccess(isPlain: boolean): void {
    if (isPlain && this.#wasRefused) {
      // The plain row has the clock's time, and later rows must not come before it.
      for (const times of this.#times.values()) times.offsetUs += times.lagUs ?? 0
      this.#refusedAt = [...this.#refusedAt.slice(1), performance.now()]
    }
    this.#wasRefused = false
  }
}
