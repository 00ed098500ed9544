/** Counts the responses of a load test and records their latency. */
import { createHistogram } from 'node:perf_hooks'
import type { JobResponse, CompletedJob, ResponseKind } from './response.ts'
import type { LoadResult } from './load-generator.ts'
import type { ResponseDifference, RepeatCounts } from './idempotency-check.ts'

/** The number of responses for each code, with the most frequent code first. */
export type CodeCounts = Readonly<Record<string, number>>

export interface Latency {
  readonly p50: number
  readonly p90: number
  readonly p99: number
  readonly p999: number
  readonly max: number
  readonly mean: number
}

export interface HistogramBar {
  readonly upToMs: number
  readonly count: number
}

export interface LoadSummary {
  readonly commands: number
  readonly elapsedMs: number
  /** The number of commands per second that received a response. */
  readonly throughput: number
  readonly answers: {
    readonly committed: number
    readonly rejected: CodeCounts
    readonly failed: CodeCounts
    readonly pending: number
    readonly problem: CodeCounts
    readonly transport: CodeCounts
  }
  /** The number of retried attempts, by the response or error that caused the retry. */
  readonly retries: CodeCounts
  readonly repeats: Readonly<RepeatCounts>
  readonly differences: readonly ResponseDifference[]
  readonly latencyMs: Latency
  readonly histogram: readonly HistogramBar[]
}

export interface ReadSummary {
  readonly query: string
  readonly requests: number
  readonly elapsedMs: number
  /** The number of queries per second that received a response. */
  readonly throughput: number
  readonly answers: { readonly answered: number; readonly problem: CodeCounts; readonly transport: CodeCounts }
  readonly retries: CodeCounts
  readonly latencyMs: Latency
  readonly histogram: readonly HistogramBar[]
}

/** One hour. */
const latencyMaxUs = 3_600_000_000

/** The upper bounds of the histogram bars. */
const barEndsMs = [0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 30_000, 3_600_000]

export class ResponseStatistics {
  readonly #histogram = createHistogram({ highest: latencyMaxUs })
  readonly #bars = new Array<number>(barEndsMs.length).fill(0)
  readonly #codes: Record<ResponseKind, Map<string, number>> = {
    committed: new Map(),
    rejected: new Map(),
    failed: new Map(),
    pending: new Map(),
    problem: new Map(),
    transport: new Map(),
  }
  readonly #retries = new Map<string, number>()
  #completed = 0

  /** The number of commands that have received their final response. */
  get completed(): number {
    return this.#completed
  }

  count(kind: ResponseKind): number {
    let sum = 0
    for (const count of this.#codes[kind].values()) sum += count
    return sum
  }

  get retries(): number {
    let sum = 0
    for (const count of this.#retries.values()) sum += count
    return sum
  }

  /** Returns a percentile of the latencies recorded so far, in milliseconds. */
  percentile(percent: number): number {
    return this.#histogram.count === 0 ? Number.NaN : this.#histogram.percentile(percent) / 1000
  }

  /** Ignores repeats, which `IdempotencyCheck` handles. Their outcomes are already stored, so the latency would look too good. */
  add({ job, response, completedAt }: CompletedJob): void {
    if (job.repeat) return
    this.#completed += 1
    increment(this.#codes[response.kind], response.code ?? response.kind)
    // A request without a response has no latency. It is counted only as a transport error.
    if (response.kind === 'transport') return
    const ms = completedAt - job.dueAt
    this.#histogram.record(Math.min(latencyMaxUs, Math.max(1, Math.round(ms * 1000))))
    const bar = barEndsMs.findIndex((barEndMs) => ms <= barEndMs)
    this.#bars[bar === -1 ? barEndsMs.length - 1 : bar]! += 1
  }

  addRetry(response: JobResponse): void {
    increment(this.#retries, response.status === 0 ? (response.code ?? 'unknown') : `${response.status} ${response.code ?? ''}`.trim())
  }

  /** Call this only on an instance that recorded responses to queries. */
  readSummary(query: string, result: LoadResult): ReadSummary {
    const { elapsedMs, throughput, answers: responses, retries, latencyMs, histogram } = this.summary(result)
    const { committed: succeeded, problem, transport } = responses
    return {
      query,
      requests: result.queries,
      elapsedMs,
      throughput,
      answers: { answered: succeeded, problem, transport },
      retries,
      latencyMs,
      histogram,
    }
  }

  summary(result: LoadResult): LoadSummary {
    const bars = this.#bars.map((count, index) => ({ upToMs: barEndsMs[index] as number, count }))
    const first = bars.findIndex((bar) => bar.count > 0)
    const last = bars.findLastIndex((bar) => bar.count > 0)
    return {
      commands: result.commands,
      elapsedMs: result.elapsedMs,
      throughput: result.elapsedMs === 0 ? 0 : (this.#completed - this.count('transport')) / (result.elapsedMs / 1000),
      answers: {
        committed: this.count('committed'),
        rejected: sortByCount(this.#codes.rejected),
        failed: sortByCount(this.#codes.failed),
        pending: this.count('pending'),
        problem: sortByCount(this.#codes.problem),
        transport: sortByCount(this.#codes.transport),
      },
      retries: sortByCount(this.#retries),
      repeats: result.repeats,
      differences: result.differences,
      latencyMs: {
        p50: this.percentile(50),
        p90: this.percentile(90),
        p99: this.percentile(99),
        p999: this.percentile(99.9),
        // The histogram rounds percentiles up, so the exact maximum could be lower than they are.
        max: this.percentile(100),
        mean: this.#histogram.mean / 1000,
      },
      histogram: first === -1 ? [] : bars.slice(first, last + 1),
    }
  }
}

/** Returns true if every command was committed, rejected or accepted as pending, and no repeat received a different response. */
export function isClean(summary: LoadSummary): boolean {
  const { failed, problem, transport } = summary.answers
  return total(failed) + total(problem) + total(transport) + summary.repeats.different === 0
}

export function isReadClean({ answers: { problem, transport } }: ReadSummary): boolean {
  return total(problem) + total(transport) === 0
}

export function total(counts: CodeCounts): number {
  return Object.values(counts).reduce((sum, count) => sum + count, 0)
}

function increment(counts: Map<string, number>, key: string): void {
  counts.set(key, (counts.get(key) ?? 0) + 1)
}

function sortByCount(counts: ReadonlyMap<string, number>): CodeCounts {
  return Object.fromEntries([...counts].sort(([, a], [, b]) => b - a))
}
