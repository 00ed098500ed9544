/**
 * The harness that runs every benchmark. A *contender* is one implementation under measurement. A *comparison* runs its
 * contenders in rounds, and a *figure* is one result that is computed from their measurements.
 *
 * These rules make the figures of one run comparable:
 *
 * - Contenders are interleaved. Every round runs each contender once, and a different contender starts each round, so
 *   that no contender always runs on a warm disk.
 * - A warm-up round runs first, and its results are discarded.
 * - A figure is the median over all rounds, reported with the minimum and the maximum. A ratio is the ratio of two
 *   medians, reported with the spread of the per-round ratios. If the ratio and its spread disagree, the run was noisy.
 *
 * Each file bench/NAME.bench.ts has a benchmark as its default export:
 *
 *     export default bench('embedded', {
 *       libraries: ['fastify'],
 *       comparisons: [
 *         comparison({
 *           unit: 'orders/s',
 *           contenders: { headrace: openHeadrace, single: openSingle },
 *           figures: [{ name: 'over one transaction per order', ratio: ['headrace', 'single'], goal: { atLeast: 20 } }],
 *         }),
 *       ],
 *     })
 */
import { mkdir, mkdtemp, rm } from 'node:fs/promises'
import path from 'node:path'
import { performance } from 'node:perf_hooks'
import { fileURLToPath } from 'node:url'
import { build } from 'hdr-histogram-js'
import { type Goal, goalNumber, isMet, pairRatios, spread } from './statistics.ts'

export interface Round {
  /** The number of the round, starting at 0. The warm-up round has the number -1, and is not counted. */
  readonly index: number
  /** True in a `--quick` run, in which a contender does only enough work to show that the benchmark runs. */
  readonly quick: boolean
  /** Aborts when the benchmark run is interrupted. */
  readonly signal: AbortSignal
}

/** The measurements of one contender in one round. A figure reports `value` by default, and can select another field with `take`. */
export type Sample = Readonly<Record<string, number>> & { readonly value: number; readonly p50Ms?: number; readonly p99Ms?: number }

export interface Contender {
  /** Runs and measures one round. Returning a number is short for returning `{ value }`. */
  run(round: Round): Promise<Sample | number>
  close?(): Promise<void> | void
}

export interface BenchContext {
  /**
   * An empty directory for this contender, which is deleted after the run. It is on the same disk as the repository,
   * because fsync would cost nothing on an in-memory file system.
   */
  readonly directory: string
  readonly quick: boolean
  readonly signal: AbortSignal
}

/** Opens a contender before the first round. The harness closes the contender after the last round. */
export type ContenderFactory = (context: BenchContext) => Promise<Contender> | Contender

interface FigureBase {
  readonly name: string
  /** The field of the samples that the figure reports. Default: 'value'. */
  readonly take?: string
  readonly goal?: Goal
}

/** Defines a reported result: either a measurement of one contender, or the ratio between two contenders. */
export type FigureOptions<Name extends string> =
  | (FigureBase & {
      readonly of: Name
      readonly unit?: string
      /** If true, the figure is the largest measurement instead of the median, for a count of failures that no round may have. */
      readonly largest?: boolean
    })
  | (FigureBase & { readonly ratio: readonly [Name, Name] })

export interface Comparison<Name extends string = string> {
  /** The unit of the field `value` in the samples. */
  readonly unit: string
  readonly contenders: Readonly<Record<Name, ContenderFactory>>
  readonly figures: readonly FigureOptions<NoInfer<Name>>[]
  /** The number of rounds for this comparison, for example if a round takes long. Default: the number of rounds of the whole run. */
  readonly rounds?: number
  /** False leaves out the warm-up round, for contenders that warm up when they open, or that must be cold. Default: true. */
  readonly warmUp?: boolean
}

export interface Bench {
  readonly name: string
  /** The npm packages that the contenders use. The report lists their versions. */
  readonly libraries: readonly string[]
  readonly comparisons: readonly Comparison[]
}

export interface Figure {
  readonly name: string
  readonly value: number
  readonly unit: string
  readonly goal: number | null
  /** Whether the goal is a minimum or a maximum. Null if the figure has no goal. */
  readonly goalIs: 'at least' | 'at most' | null
  readonly met: boolean | null
  readonly median: number
  readonly min: number
  readonly max: number
  readonly rounds: number
  readonly p50Ms?: number
  readonly p99Ms?: number
}

export interface RunOptions {
  /** The number of rounds, not counting the warm-up. Default: 5, or 1 in a quick run. */
  readonly rounds?: number
  readonly quick?: boolean
  readonly signal?: AbortSignal
  /** The parent directory of the contenders' directories. Default: .cache/bench in the repository. */
  readonly directory?: string
  /** Called with a line of progress text each time a contender finishes a round. */
  readonly progress?: (line: string) => void
}

export const roundsDefault = 5
const quickRounds = 1

export function bench(name: string, { libraries = [], comparisons }: Partial<Bench> & Pick<Bench, 'comparisons'>): Bench {
  return { name, libraries, comparisons }
}

/** Defines a comparison. Checks, at compile time and at run time, that its figures refer only to its own contenders. */
export function comparison<Name extends string>(definition: Comparison<Name>): Comparison {
  for (const figure of definition.figures) {
    for (const name of 'ratio' in figure ? figure.ratio : [figure.of]) {
      if (!Object.hasOwn(definition.contenders, name)) throw new Error(`the figure '${figure.name}' names no contender: ${name}`)
    }
  }
  return definition as unknown as Comparison
}

/** Runs the comparisons of a benchmark sequentially, and returns their figures in order. */
export async function runBench(target: Bench, options: RunOptions = {}): Promise<Figure[]> {
  const figures: Figure[] = []
  for (const each of target.comparisons) figures.push(...(await compare(target.name, each, options)))
  return figures
}

interface Entrant {
  readonly name: string
  readonly contender: Contender
  readonly samples: Sample[]
}

async function compare(name: string, target: Comparison, options: RunOptions): Promise<Figure[]> {
  const quick = options.quick ?? false
  const rounds = options.rounds ?? (quick ? quickRounds : (target.rounds ?? roundsDefault))
  const signal = options.signal ?? new AbortController().signal
  const parent = options.directory ?? fileURLToPath(new URL('../.cache/bench', import.meta.url))
  await mkdir(parent, { recursive: true })
  const base = await mkdtemp(path.join(parent, `${name}-`))
  const opened: Entrant[] = []
  try {
    for (const [contenderName, open] of Object.entries(target.contenders)) {
      const directory = path.join(base, contenderName.replace(/[^\w-]+/g, '-'))
      await mkdir(directory, { mode: 0o700 })
      opened.push({ name: contenderName, contender: await open({ directory, quick, signal }), samples: [] })
    }
    for (let index = target.warmUp === false ? 0 : -1; index < rounds; index++) {
      for (const each of rotateForRound(opened, index)) {
        signal.throwIfAborted()
        // Collect the garbage of the previous contender first, so that the collection does not slow down the next contender.
        globalThis.gc?.()
        const measured = await each.contender.run({ index, quick, signal })
        const sample = typeof measured === 'number' ? { value: measured } : measured
        if (!Number.isFinite(sample.value)) throw new Error(`${each.name} measured no number: ${sample.value}`)
        if (index >= 0) each.samples.push(sample)
        options.progress?.(
          `${index < 0 ? 'warm-up' : `round ${index + 1}/${rounds}`}  ${each.name}  ${format(sample.value)} ${target.unit}`,
        )
      }
    }
  } finally {
    const closings = await Promise.allSettled(opened.map(async (each) => each.contender.close?.()))
    await rm(base, { recursive: true, force: true })
    for (const each of closings) if (each.status === 'rejected') options.progress?.(`closing failed: ${String(each.reason)}`)
  }
  const samples = new Map(opened.map((each) => [each.name, each.samples]))
  return target.figures.map((figure) => draw(figure, target.unit, samples))
}

/** Returns the contenders in rotated order, so that a different contender runs first in each round. */
export function rotateForRound<T>(contenders: readonly T[], round: number): T[] {
  const first = (round + contenders.length) % contenders.length
  return [...contenders.slice(first), ...contenders.slice(0, first)]
}

function draw(figure: FigureOptions<string>, unit: string, samples: ReadonlyMap<string, readonly Sample[]>): Figure {
  const take = figure.take ?? 'value'
  const of = (name: string, key: string): number[] =>
    (samples.get(name) ?? []).map((sample) => {
      const number = sample[key]
      if (number === undefined) throw new Error(`the figure '${figure.name}' takes '${key}', which ${name} did not measure`)
      return number
    })
  const subject = 'ratio' in figure ? figure.ratio[0] : figure.of
  const values = of(subject, take)
  const measured = spread(values)
  const ratio = 'ratio' in figure ? of(figure.ratio[1], take) : null
  const own = 'of' in figure && figure.largest === true ? measured.max : measured.median
  const value = ratio === null ? own : measured.median / spread(ratio).median
  const first = samples.get(subject)?.[0]
  const goal = figure.goal ?? null
  return {
    name: figure.name,
    value,
    unit: 'ratio' in figure ? '×' : (figure.unit ?? unit),
    goal: goal === null ? null : goalNumber(goal),
    goalIs: goal === null ? null : 'atLeast' in goal ? 'at least' : 'at most',
    met: goal === null ? null : isMet(value, goal),
    ...(ratio === null ? measured : spread(pairRatios(values, ratio))),
    rounds: values.length,
    ...(first?.p50Ms === undefined ? {} : { p50Ms: spread(of(subject, 'p50Ms')).median }),
    ...(first?.p99Ms === undefined ? {} : { p99Ms: spread(of(subject, 'p99Ms')).median }),
  }
}

/** Formats a number without an exponent, and with only as many decimals as three significant digits need. */
export function format(value: number): string {
  if (!Number.isFinite(value)) return String(value)
  const digits = value === 0 ? 0 : Math.max(0, 2 - Math.floor(Math.log10(Math.abs(value))))
  return value.toLocaleString('en-US', { maximumFractionDigits: Math.min(digits, 6) })
}

/** A histogram of the latencies in one benchmark round. */
export interface Latencies {
  record(ms: number): void
  /** Returns the median and the 99th percentile, with the same field names as in `Sample`. */
  percentiles(): { readonly p50Ms: number; readonly p99Ms: number }
}

const latencyUsMax = 600_000_000

/** Creates a histogram that records latencies of up to ten minutes, with a resolution of one microsecond. */
export function recordLatencies(): Latencies {
  const histogram = build({ lowestDiscernibleValue: 1, highestTrackableValue: latencyUsMax, numberOfSignificantValueDigits: 3 })
  return {
    record: (ms) => histogram.recordValue(Math.min(latencyUsMax, Math.max(1, Math.round(ms * 1_000)))),
    percentiles: () => ({ p50Ms: histogram.getValueAtPercentile(50) / 1_000, p99Ms: histogram.getValueAtPercentile(99) / 1_000 }),
  }
}

/** Calls the function `one` for each number from 0 to `count - 1`, with up to `lanes` calls in flight at a time. */
export async function inLanes(count: number, lanes: number, one: (number: number) => Promise<unknown>): Promise<void> {
  let next = 0
  const lane = async (): Promise<void> => {
    while (next < count) await one(next++)
  }
  await Promise.all(Array.from({ length: Math.min(lanes, count) }, lane))
}

/** Like `inLanes`, but also returns the number of calls per second and their latency percentiles. */
export async function timedInLanes(count: number, lanes: number, one: (number: number) => Promise<unknown>): Promise<Sample> {
  const latencies = recordLatencies()
  const timed = async (number: number): Promise<void> => {
    const started = performance.now()
    await one(number)
    latencies.record(performance.now() - started)
  }
  const value = await perSecond(count, () => inLanes(count, lanes, timed))
  return { value, ...latencies.percentiles() }
}

/** Runs `work`, which must perform `count` operations, and returns the number of operations per second. */
export async function perSecond(count: number, work: () => Promise<unknown>): Promise<number> {
  const started = performance.now()
  await work()
  return count / ((performance.now() - started) / 1_000)
}

/** Shares one server between the contenders of a comparison. The first `enter` starts the server, and the last `leave` closes it. */
export function shared<Server extends { close(): Promise<void> }>(start: (context: BenchContext) => Promise<Server>) {
  let users = 0
  let running: Promise<Server> | null = null
  return {
    async enter(context: BenchContext): Promise<Server> {
      users += 1
      running ??= start(context)
      return await running
    },
    async leave(): Promise<void> {
      users -= 1
      if (users > 0) return
      const last = running
      running = null
      await (await last)?.close()
    },
  }
}
