/**
 * Estimates the owner's throughput from the durations of its latest batches. The slowest of them are left out, so that
 * neither a stall nor the first batches of a new process cause refusals.
 *
 * A batch costs nearly the same for one command as for a hundred, so the rate of small batches does not predict the
 * rate of full batches. Until several batches have been at least half full, a full batch is assumed to take no longer
 * than a small one.
 */

const samplesMax = 8
const slowestIgnored = 2

export class ThroughputEstimator {
  readonly #batchCommandsMax: number
  readonly #smallBatchMs = new TrimmedMean()
  readonly #commandMs = new TrimmedMean()

  constructor(batchCommandsMax: number) {
    this.#batchCommandsMax = batchCommandsMax
  }

  /** False while there are too few batches to leave out the slowest ones. */
  get isKnown(): boolean {
    return this.#commandMs.isTrimmed || this.#smallBatchMs.isTrimmed
  }

  recordBatch(commands: number, ms: number): void {
    if (commands * 2 >= this.#batchCommandsMax) this.#commandMs.add(ms / commands)
    else this.#smallBatchMs.add(ms)
  }

  /** Estimates how long it takes to apply this many commands, in milliseconds. */
  estimateMs(commands: number): number {
    const byCommands = commands * this.#commandMs.value
    if (this.#commandMs.isTrimmed) return byCommands
    const ms = Math.min(byCommands, Math.ceil(commands / this.#batchCommandsMax) * this.#smallBatchMs.value)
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
