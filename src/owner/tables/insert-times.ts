/**
 * Makes the default times of a table's new rows rise in the order of the writes (`databases/sql/time-defaults.ts`).
 *
 * All defaults of a row get the same time. Within a segment, each row's offset is one *step* of the table's finest column
 * above the previous row's. The segment's last statement reads the database's clock, which limits the times that the
 * segment has used. That limit is the floor of the next segment. So times keep rising if a column with milliseconds has
 * run ahead of the clock, and return to the clock afterwards.
 *
 * Guarded times must not pass the clock. They start behind it, by a *lag* that leaves room for the rest of the
 * batch. If the database refuses such a time, the command runs again with *plain* defaults, which are left to the
 * database.
 */
import { MessageChannel } from 'node:worker_threads'
import type { Row } from '../../databases/contract.ts'
import { leadUsMax, RisingTime } from '../../databases/sql/time-defaults.ts'
import type { Clock, TableSchema, TimeDefault } from '../../databases/table-contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { mayComeFrom, recordIfRepeated } from './repeated-times.ts'

/** The lag for each command whose rows are not known yet. It is at least one step. */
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

/** A new owner does not know the floors of its predecessor. Resolves when the clock has passed them, even with a lag. */
export async function passEarlierFloors(): Promise<void> {
  const ms = leadUsMax / 1_000 + 5
  // In a user's test with fake timers, the signal ends the wait, and the port keeps the process alive.
  const { port1 } = new MessageChannel()
  port1.ref()
  await pause(ms, AbortSignal.timeout(ms))
  port1.close()
}

/** The state of one table, which lasts as long as the owner. */
export class InsertTimes {
  /** The rows that the segment's write buffer has sent or is about to send, in any number of statements. */
  bufferedRows = 0
  /** The latest reading of the clock that defaults use, or 0. */
  clockUs = 0
  /** True while a command runs again after a refusal. */
  #isRerun = false
  /** The offset after the last accepted unbatched command. Null in a batched segment. */
  #commandOffsetUs: number | null = null
  #floorUs = 0
  #floorAtBeginUs = 0
  #offsetUs = 0
  #stepUs = 1
  /** Null if the times may run ahead of the clock. */
  #lagUs: number | null = null
  #laterCommands = 0
  #wasRefused = false
  /** True if a rerun has sent plain rows, which the database may still refuse. */
  #rerunHasRows = false
  /** True if the segment has stored a row with the clock's time, which later rows must not precede. */
  #hasPlainRows = false
  /** The times of the latest refusals that a plain default has repaired. */
  #refusedAt: readonly number[] = Array(refusalsMax).fill(Number.NEGATIVE_INFINITY)

  /** Starts a segment. `commandCount` includes the rest of the batch. */
  begin(commandCount: number): void {
    this.#laterCommands = commandCount - 1
    this.#isRerun = this.#rerunHasRows = this.#hasPlainRows = false
    this.bufferedRows = 0
    this.#floorAtBeginUs = this.#floorUs
    // An offset remains only from a segment that has failed.
    this.#offsetUs = 0
    this.#commandOffsetUs = null
  }

  /** Starts a run of an unbatched command, and frees the times of a run that was rolled back. */
  beginCommand(isRerun: boolean): void {
    this.#isRerun = isRerun
    this.#commandOffsetUs ??= 0
    this.#offsetUs = this.#commandOffsetUs
  }

  /** Adds the time defaults that the rows leave out, and passes the rows and the names of the added columns to `send`. */
  write(schema: TableSchema, rows: readonly Row[], send: (rows: readonly Row[], filled: string[]) => Promise<unknown>): Promise<unknown> {
    const omitted = (schema.timeDefaults ?? []).filter(({ column }) => !Object.hasOwn(rows[0] ?? {}, column))
    if (omitted.length === 0) return send(rows, [])
    const isGuarded = omitted.some((each) => each.isGuarded)
    if (isGuarded && (this.#isRerun || performance.now() - (this.#refusedAt[0] as number) < refusalWindowMs)) {
      if (this.#isRerun) this.#rerunHasRows = true
      else this.#hasPlainRows = true
      const isOneStatement = schema.hasTransactionClock === true || rows.length === 1
      const sent = isOneStatement ? send(rows, []) : Promise.all(rows.map((row) => send([row], [])))
      sent.catch((error: unknown) => recordIfRepeated(schema, omitted, error))
      return sent
    }
    const filled = omitted.map(({ column }) => column)
    const sent = send(this.#fill(schema, omitted, rows), filled)
    if (isGuarded)
      sent.then(
        () => (this.#wasRefused = false),
        (error) => (this.#wasRefused = mayComeFrom(schema, error)),
      )
    return sent
  }

  /** Call this when the database has accepted all writes of a command that ran alone. */
  recordAccepted(): void {
    this.#commandOffsetUs = this.#offsetUs
    if (!this.#isRerun || !this.#rerunHasRows) return
    if (this.#wasRefused) this.#refusedAt = [...this.#refusedAt.slice(1), performance.now()]
    this.#wasRefused = this.#rerunHasRows = false
    this.#hasPlainRows = true
  }

  /** Ends a segment. `clock` was read after all rows so far were written. */
  advance({ currentUs, defaultUs }: Clock): void {
    this.clockUs = defaultUs
    const [startUs, endUs] = this.#lagUs === null ? [currentUs, currentUs + leadUsMax] : [defaultUs - this.#lagUs, defaultUs]
    if (this.#hasPlainRows) this.#floorUs = defaultUs + this.#stepUs
    else if (this.#offsetUs > 0) this.#floorUs = Math.min(Math.max(this.#floorUs, startUs) + this.#offsetUs, endUs + this.#stepUs)
    this.#offsetUs = 0
  }

  /** Frees the times of a segment that is rolled back. */
  undo(): void {
    this.#floorUs = this.#floorAtBeginUs
    this.#offsetUs = 0
  }

  #fill(schema: TableSchema, defaults: readonly TimeDefault[], rows: readonly Row[]): readonly Row[] {
    const stepUs = stepOf(schema)
    const roomUs = Math.max(stepUs, commandLagUs)
    const ownUs = this.#commandOffsetUs === null ? Math.max(rows.length, this.bufferedRows - this.#laterCommands) * stepUs : roomUs
    const neededUs = ownUs - stepUs + this.#laterCommands * roomUs
    if (this.#offsetUs === 0) this.#lagUs = defaults[0]?.isGuarded ? Math.min(neededUs, leadUsMax) : null
    this.#stepUs = stepUs
    const lagUs = this.#hasPlainRows ? 0 : (this.#lagUs ?? 0)
    // An unbatched command's extra rows share its last time, because they would leave no room for the later commands.
    const lastUs = this.#lagUs === null ? Number.POSITIVE_INFINITY : (this.#commandOffsetUs ?? Number.POSITIVE_INFINITY) + roomUs - stepUs
    return rows.map((row) => {
      this.#offsetUs = Math.min(this.#offsetUs, lastUs)
      const copy: Record<string, unknown> = Object.assign({}, row)
      // max(clock - lag, floor) + offset equals max(clock, floor + lag) + offset - lag.
      for (const each of defaults) copy[each.column] = new RisingTime(each, this.#floorUs + lagUs, this.#offsetUs - lagUs)
      this.#offsetUs += stepUs
      return copy as Row
    })
  }
}
