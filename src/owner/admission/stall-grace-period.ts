/**
 * Defines the grace period after a stall, in which a large number of waiting callers counts as a backlog and not as an
 * overload. A stall is a time in which the owner's loop makes no progress, because the storage is unavailable or there
 * is no owner. After a stall, all delayed requests arrive at once. The owner can write them if it gets a little time,
 * and refusing them would only cause retries.
 *
 * A stall is detected by its duration, because an unresponsive database server returns no error. Batches that are
 * always slow are not a stall, and neither is an idle loop.
 */

/**
 * A batch counts as a stall if it takes at least `msMin`, at least `batchFactorMin` times as long as a usual batch, and
 * at least `commandFactorMin` times as long per command.
 */
const stallThreshold = { msMin: 1_000, batchFactorMin: 10, commandFactorMin: 3 }
/**
 * The time allowed for catching up after a stall, as a multiple of the stall's duration. This is enough for an app that
 * runs at three quarters of its write capacity.
 */
const graceFactor = 3
const graceMsMax = 30_000
/**
 * A stall of the owner is followed by a grace period, in which many waiting callers do not count as an overload. The
 * grace period is granted even if an overload preceded the stall, provided that the overload lasted less than this many
 * milliseconds. Such an overload may be caused by a database server that slows down before it stalls.
 */
const overloadMsMin = 2_000
/**
 * How long after a takeover a large number of waiting callers is not treated as an overload, in milliseconds. This
 * grace period is fixed, because a new owner does not know how long there was no owner.
 */
const afterTakeOverMs = 10_000

export interface TimedBatch {
  readonly commands: number
  readonly ms: number
}

/** Returns true if a batch took far longer than expected from the `usual` batch. */
export function isStall({ commands, ms }: TimedBatch, usual: TimedBatch): boolean {
  return (
    ms >=
    Math.max(
      stallThreshold.msMin,
      usual.ms * Math.max(stallThreshold.batchFactorMin, (stallThreshold.commandFactorMin * commands) / usual.commands),
    )
  )
}

/**
 * The load at the start of a loop iteration. 'calm': there is capacity for all callers. 'backlog': callers exceed the
 * capacity, but may wait. 'overload': the excess callers are refused.
 */
export type Pressure = 'calm' | 'backlog' | 'overload'

export class GracePeriod {
  #until: number
  /** The end time of the earliest stall (a period in which the owner made no progress) from which the owner has not yet caught up. */
  #behindSince: number | null = null
  #overloadSince: number | null = null
  /** The time at which an iteration of the owner's batch loop last began or ended. */
  #markedAt = 0
  /** The current iteration of the owner's batch loop. Its duration includes the consecutive failed iterations directly before it. */
  #iteration: { ms: number; hasFailed: boolean; readonly mayGrantGrace: boolean } | null = null
  /**
   * The last two iterations in which the owner's loop applied a batch. They show how long a batch usually takes. Two
   * are stored because one of them may have been a stall.
   */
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
    // Update the recorded duration of a storage stall with the pause since the last iteration of the owner's loop. Add a short
    // pause, because when writes fail immediately, most of the stall is spent between iterations. A long pause means that no
    // commands arrived, so it reduces the recorded duration instead.
    if (this.#iteration !== null) this.#iteration.ms += idleMs < stallThreshold.msMin ? idleMs : -idleMs / graceFactor
    this.#markedAt = now
    if (this.#iteration !== null && this.#iteration.ms >= 0) return
    if (pressure === 'calm') this.#behindSince = null
    this.#overloadSince = pressure === 'overload' ? (this.#overloadSince ?? now) : null
    // Grant no grace period (a time without load shedding after the owner has stalled) during a lasting overload or backlog.
    // Otherwise an overload with repeated stalls would never trigger load shedding.
    const mayGrantGrace = now - (this.#overloadSince ?? now) < overloadMsMin && now - (this.#behindSince ?? now) < graceMsMax
    this.#iteration = { ms: 0, hasFailed: false, mayGrantGrace }
  }

  endIteration(commands: number, hasFailed: boolean): void {
    const [iteration, now] = [this.#iteration, performance.now()]
    if (iteration === null) return
    iteration.ms += now - this.#markedAt
    this.#markedAt = now
    if (hasFailed) {
      // Cap the recorded duration of the owner's stall. The duration determines the grace period after the stall, in which a
      // backlog is not treated as an overload. A duration above the cap would not lengthen that period. It would only take longer
      // to fall back to zero while the owner is idle.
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
      // The owner's batch loop has stalled, so grant a grace period in which waiting callers do not count as an overload. If an
      // earlier grace period was still running when this stall began, add the time that it had left.
      const leftMs = this.#behindSince === null ? 0 : Math.max(0, this.#until - (now - iteration.ms))
      this.#until = Math.max(this.#until, now + Math.min(graceMsMax, leftMs + graceFactor * iteration.ms))
      this.#behindSince ??= now
    }
    if (commands > 0 && !iteration.hasFailed) this.#recentBatches = [...this.#recentBatches.slice(-1), batch]
  }
}
