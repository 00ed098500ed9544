/** Counts the owner's work, and keeps one sample of it for each second of the last 15 minutes. */
import type { ActivitySample } from '../../link/history-contract.ts'
import { rounded } from '../../std/text/format.ts'

const samplesMax = 900
const recentSamples = 5
/** The rates of the command names cover this many samples. */
const ratePeriodsMax = 60
/** The latency histogram covers a microsecond to 50 days. Its percentiles are within 7% of the exact values. */
const bucketsPerDoubling = 8
const bucketCount = 42 * bucketsPerDoubling
const float = new Float32Array(1)
const floatBits = new Uint32Array(float.buffer)

/** The work since the last sample. */
class Period {
  committed = 0
  rejected = 0
  failed = 0
  refused = 0
  batches = 0
  /** The number of commands in these batches, including repeated ids. */
  batched = 0
  roomSize = 0
  roomMs = 0
  readonly byName = new Map<string, number>()
  /** On the monotonic clock. */
  readonly startedAt: number

  constructor(startedAt: number) {
    this.startedAt = startedAt
  }
}

export class ActivitySamples {
  current: Period
  readonly #latencies = new Uint32Array(bucketCount)
  readonly #samples: ActivitySample[] = []
  readonly #periods: Period[] = []

  /** `now` is a time on the monotonic clock, here and in all methods. */
  constructor(now: number) {
    this.current = new Period(now)
  }

  addLatency(ms: number): void {
    // The exponent and the first three bits of the fraction select the bucket. That is faster than a logarithm.
    float[0] = Math.max(1, ms * 1_000)
    const bucket = Math.min(bucketCount - 1, ((floatBits[0] as number) >>> 20) - 127 * bucketsPerDoubling)
    this.#latencies[bucket] = (this.#latencies[bucket] as number) + 1
  }

  addToName(name: string, commands: number): void {
    const { byName } = this.current
    if (commands > 0) byName.set(name, (byName.get(name) ?? 0) + commands)
  }

  /** A sample keeps the peaks of the waiting room, because a crowd can come and go within one second. */
  observeRoom({ size, oldestMs }: { readonly size: number; readonly oldestMs: number }): void {
    this.current.roomSize = Math.max(this.current.roomSize, size)
    this.current.roomMs = Math.max(this.current.roomMs, oldestMs)
  }

  /** Ends the current sample. `at` is the time in milliseconds since 1970. */
  take(now: number, at: number, backlog: number): void {
    const { committed, rejected, failed, refused, batches, batched, roomSize, roomMs, startedAt } = this.current
    const rate = (count: number): number => rounded((count * 1_000) / Math.max(1, now - startedAt))
    const finished = committed + rejected + failed
    // After the clock was set back, the samples from its future would hide all new samples from a reader who asks for later ones.
    while ((this.#samples.at(-1)?.at ?? -1) >= at) this.#samples.pop()
    this.#samples.push({
      at,
      committed: rate(committed),
      rejected: rate(rejected),
      failed: rate(failed),
      refused: rate(refused),
      p50Ms: this.#latencyOfRank(Math.ceil(finished * 0.5)),
      p99Ms: this.#latencyOfRank(Math.ceil(finished * 0.99)),
      batchSize: batches === 0 ? null : rounded(batched / batches),
      backlog,
      roomSize,
      roomMs: rounded(roomMs),
    })
    this.#periods.push(this.current)
    if (this.#samples.length > samplesMax) this.#samples.shift()
    if (this.#periods.length > ratePeriodsMax) this.#periods.shift()
    this.#latencies.fill(0)
    this.current = new Period(now)
  }

  /** The number of finished commands per second in the last few samples. */
  get recentRate(): number {
    const recent = this.#samples.slice(-recentSamples)
    return Math.round(
      recent.reduce((sum, { committed, rejected, failed }) => sum + committed + rejected + failed, 0) / (recent.length || 1),
    )
  }

  after(at: number): ActivitySample[] {
    return this.#samples.filter((sample) => sample.at > at)
  }

  /** Returns the finished commands per second in the last minute. */
  ratesByName(now: number): Map<string, number> {
    const seconds = Math.max(1, (now - (this.#periods[0] ?? this.current).startedAt) / 1_000)
    const rates = new Map<string, number>()
    for (const { byName } of [...this.#periods, this.current])
      for (const [name, count] of byName) rates.set(name, (rates.get(name) ?? 0) + count / seconds)
    return rates
  }

  #latencyOfRank(rank: number): number | null {
    let seen = 0
    for (let bucket = 0; rank > 0 && bucket < bucketCount; bucket++) {
      seen += this.#latencies[bucket] as number
      if (seen < rank) continue
      const middle = 1 + ((bucket % bucketsPerDoubling) + 0.5) / bucketsPerDoubling
      return rounded((middle * 2 ** Math.floor(bucket / bucketsPerDoubling)) / 1_000)
    }
    return null
  }
}
