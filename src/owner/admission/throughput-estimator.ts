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
/** Older batches say little about the next crowd, which may send other commands. */
const ageMsMax = 60_000

export class ThroughputEstimator {
  readonly #limits: BatchLimits
  readonly #smallBatchMs = new TrimmedMean()
  readonly #commandMs = new TrimmedMean()
  /** The time per command in the small batches since the last full one. It can show that the rate has risen, but not that it has fallen. */
  readonly #commandMsMax = new TrimmedMean()

  constructor(limits: BatchLimits) {
    this.#limits = limits
  }

  /** False while there are too few recent batches to leave out the slowest ones. */
  get isKnown(): boolean {
    const used = this.#commandMs.isTrimmed ? this.#commandMs : this.#smallBatchMs
    return used.isTrimmed && !used.isOld
  }

  recordBatch(commands: number, ms: number): void {
    for (const mean of [this.#commandMs, this.#commandMsMax]) if (mean.isOld) mean.clear()
    if (this.#smallBatchMs.isOld) this.#smallBatchMs.keepFastest()
    if (commands * 2 >= this.#limits.batchCommandsMax) {
      this.#commandMs.add(ms / commands)
      this.#commandMsMax.clear()
    } else {
      this.#smallBatchMs.add(ms)
      this.#commandMsMax.add(ms / commands)
    }
  }

  estimateMs(commands: number, bytes: number): number {
    const byCommands = commands * Math.min(this.#commandMs.value, this.#commandMsMax.value)
    if (this.#commandMs.isTrimmed) return byCommands
    const batches = Math.ceil(Math.max(commands / this.#limits.batchCommandsMax, bytes / this.#limits.batchBytesMax))
    const ms = Math.min(byCommands, batches * this.#smallBatchMs.value)
    return Number.isFinite(ms) ? ms : 0
  }
}

class TrimmedMean {
  readonly #samples: number[] = []
  #value: number | null = Number.POSITIVE_INFINITY
  #addedAt = 0

  get isOld(): boolean {
    return performance.now() - this.#addedAt > ageMsMax
  }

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
    this.#addedAt = performance.now()
  }

  /** Unlike `clear`, this leaves a sample, so that a stall in the next batch does not become the whole estimate. */
  keepFastest(): void {
    if (this.#samples.length < 2) return
    this.#samples.splice(0, samplesMax, Math.min(...this.#samples))
    this.#value = null
  }

  clear(): void {
    this.#samples.length = 0
    this.#value = Number.POSITIVE_INFINITY
  }
}
