/**
 * Estimates the owner's throughput from the durations of its latest batches. The slowest of them are left out, so that
 * neither a stall nor the first batches of a new process cause refusals.
 *
 * A batch costs nearly the same for one command as for a hundred, so the rate of small batches does not predict the
 * rate of full batches. Until several batches have been at least half full, a full batch is assumed to take no longer
 * than a small one.
 */
import type { Limits } from '../../app/options.ts'

type BatchLimits = Pick<Limits, 'batchCommandsMax' | 'batchBytesMax'>

const samplesMax = 8
const slowestIgnored = 2
/** An older rate of full batches says little about the next crowd, which may send other commands. */
const rateAgeMsMax = 60_000

export class ThroughputEstimator {
  readonly #limits: BatchLimits
  readonly #smallBatchMs = new TrimmedMean()
  #commandMs = new TrimmedMean()
  #rateMeasuredAt = 0
  /** The time per command in the small batches since then. It can show that the rate has risen, but not that it has fallen. */
  #commandMsMax = new TrimmedMean()

  constructor(limits: BatchLimits) {
    this.#limits = limits
  }

  /** False while there are too few batches to leave out the slowest ones, and while their rate is out of date. */
  get isKnown(): boolean {
    return this.#commandMs.isTrimmed ? !this.#isRateOld : this.#smallBatchMs.isTrimmed
  }

  get #isRateOld(): boolean {
    return performance.now() - this.#rateMeasuredAt > rateAgeMsMax
  }

  recordBatch(commands: number, ms: number, bytes: number): void {
    if (this.#isRateOld) this.#commandMs = new TrimmedMean()
    if (commands * 2 < this.#limits.batchCommandsMax && bytes * 2 < this.#limits.batchBytesMax) {
      this.#smallBatchMs.add(ms)
      this.#commandMsMax.add(ms / commands)
      return
    }
    this.#commandMs.add(ms / commands)
    this.#rateMeasuredAt = performance.now()
    this.#commandMsMax = new TrimmedMean()
  }

  /** Estimates how long it takes to apply this many commands, in milliseconds. */
  estimateMs(commands: number): number {
    const byCommands = commands * Math.min(this.#commandMs.value, this.#commandMsMax.value)
    if (this.#commandMs.isTrimmed) return byCommands
    const ms = Math.min(byCommands, Math.ceil(commands / this.#limits.batchCommandsMax) * this.#smallBatchMs.value)
    return Number.isFinite(ms) ? ms : 0
  }
}

class TrimmedMean {
  readonly #samples: number[] = []
  #value: number | null = Number.POSITIVE_INFINITY

  get isTrimmed(): boolean {
    return this.#samples.length > slowestIgnored
  }

  /** Infinite without a sample. */
  get value(): number {
    if (this.#value !== null) return this.#value
    const usual = this.#samples.toSorted((a, b) => a - b).slice(0, Math.max(1, this.#samples.length - slowestIgnored))
    this.#value = usual.reduce((sum, sample) => sum + sample, 0) / usual.length
    return this.#value
  }

  add(sample: number): void {
    if (this.#samples.push(sample) > samplesMax) this.#samples.shift()
    this.#value = null
  }
}
