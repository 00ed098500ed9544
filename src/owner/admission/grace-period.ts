/**
 * For how long many waiting callers are a backlog, and no overload. After the loop has stood,
 * because the storage was away or there was no owner, all come at once who would have come
 * meanwhile. That can be written, given a little time; refused, they would only come again.
 *
 * A stop is told by its length, since a server that falls silent gives no error. An app
 * whose batches always take long does not stand, nor does a loop that has no work.
 */

/** A stop lasts at least `msMin`, and so many times as long as a usual batch: as a whole, and for each command. */
const stallThreshold = { msMin: 1_000, batchFactorMin: 10, commandFactorMin: 3 }
/** Time to catch up, as a multiple of the stop: enough for an app that runs at three quarters of what it can write. */
const graceFactor = 3
const graceMsMax = 30_000
/** A shorter overload may be that of a server which slows down before it stands. */
const overloadMsMin = 2_000
/** A new owner does not know for how long there was none. */
const afterTakeOverMs = 10_000

export interface TimedBatch {
  readonly commands: number
  readonly ms: number
}

/** Whether a batch took far longer than another one lets expect. */
export function isStall({ commands, ms }: TimedBatch, usual: TimedBatch): boolean {
  return (
    ms >=
    Math.max(
      stallThreshold.msMin,
      usual.ms * Math.max(stallThreshold.batchFactorMin, (stallThreshold.commandFactorMin * commands) / usual.commands),
    )
  )
}

/** What a turn of the loop begins with: room for all, more who may wait, or more who are refused. */
export type Pressure = 'calm' | 'backlog' | 'overload'

export class GracePeriod {
  #until: number
  /** When the first stop ended that is not caught up with. */
  #behindSince: number | null = null
  #overloadSince: number | null = null
  /** When a turn began or ended last. */
  #markedAt = 0
  /** The turn under way, together with those that failed in a row before it. */
  #iteration: { ms: number; hasFailed: boolean; readonly mayGrantGrace: boolean } | null = null
  /** The last two turns that had a batch, since one of them may have been a stop. */
  #recentBatches: readonly TimedBatch[] = []

  constructor(tookOver: boolean) {
    this.#until = tookOver ? performance.now() + afterTakeOverMs : 0
  }

  get isActive(): boolean {
    return performance.now() < this.#until
  }

  beginIteration(pressure: Pressure): void {
    const now = performance.now()
    const idleMs = now - this.#markedAt
    // Writes may fail at once: the stop goes on while commands keep coming. When none came, that was time to catch up.
    if (this.#iteration !== null) this.#iteration.ms += idleMs < stallThreshold.msMin ? idleMs : -idleMs / graceFactor
    this.#markedAt = now
    if (this.#iteration !== null && this.#iteration.ms >= 0) return
    if (pressure === 'calm') this.#behindSince = null
    this.#overloadSince = pressure === 'overload' ? (this.#overloadSince ?? now) : null
    // Otherwise an overload with stops in it would never be met.
    const mayGrantGrace = now - (this.#overloadSince ?? now) < overloadMsMin && now - (this.#behindSince ?? now) < graceMsMax
    this.#iteration = { ms: 0, hasFailed: false, mayGrantGrace }
  }

  endIteration(commands: number, hasFailed: boolean): void {
    const [iteration, now] = [this.#iteration, performance.now()]
    if (iteration === null) return
    iteration.ms += now - this.#markedAt
    this.#markedAt = now
    if (hasFailed) {
      // More would give no more time, and only outlast an idle loop.
      iteration.ms = Math.min(iteration.ms, graceMsMax / graceFactor)
      iteration.hasFailed = true
      return
    }
    this.#iteration = null
    const batch = { commands, ms: iteration.ms }
    const hasStalled =
      iteration.hasFailed || this.#recentBatches.length === 0
        ? iteration.ms >= stallThreshold.msMin
        : this.#recentBatches.some((usual) => isStall(batch, usual))
    if (hasStalled && iteration.mayGrantGrace) {
      // A stop uses up nothing of what an earlier one has left.
      const leftMs = this.#behindSince === null ? 0 : Math.max(0, this.#until - (now - iteration.ms))
      this.#until = Math.max(this.#until, now + Math.min(graceMsMax, leftMs + graceFactor * iteration.ms))
      this.#behindSince ??= now
    }
    if (commands > 0 && !iteration.hasFailed) this.#recentBatches = [...this.#recentBatches.slice(-1), batch]
  }
}
