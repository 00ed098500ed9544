/**
 * Runs the groups of a benchmark, and turns their measurements into the tables of the benchmarks page.
 *
 * A *contender* is one implementation under one load, and a *turn* is one measurement of a contender. A *group* opens its
 * servers once, and runs its contenders in *rounds* of one turn each. These rules make the figures of a group comparable:
 *
 * - A different contender starts each round, so that no contender always runs on a warm disk.
 * - A warm-up round runs first, and is not counted.
 * - A figure is the median of the rounds, with their range. A ratio is the ratio of two medians, with the range of the
 *   ratios within a round, in which a drift of the machine cancels out.
 */
import { mkdirSync, mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import path from 'node:path'
import { fileURLToPath } from 'node:url'

/** The lifetime of a group or of a turn. */
export interface Context {
  /** True in a run that does only enough work to show that the benchmark works. */
  readonly quick: boolean
  /** Aborts when the context ends, even if its work has not. */
  readonly signal: AbortSignal
  /** Returns how long to measure: `usual`, unless the run is quick or has `--seconds`. */
  seconds(usual: number): number
  /** Creates an empty directory on the repository's disk, because fsync would cost nothing in memory. */
  directory(): string
  /** Calls `close` when the context ends, in reverse order of registration. */
  defer(close: () => unknown): void
}

export interface Turn extends Context {
  /** Counts from 0. The warm-up round is -1. */
  readonly round: number
}

/** The measurements of one turn. A figure reports `value` unless it names another field. */
export type Sample = Readonly<Record<string, number>> & { readonly value: number }

/** Runs one turn. A number is short for `{ value }`. */
export type Contender = (turn: Turn) => Promise<Sample | number>

/** Formats the measurements as cells of a table. The cell of a contender that did not run is empty. */
export interface Figures<Name extends string> {
  /** The median with its range, such as `1.43 (1.31–1.60)`. */
  of(name: Name, field?: string): string
  /** The median alone, for a cell next to a ratio. */
  median(name: Name, field?: string): string
  ratio(name: Name, relativeTo: Name, field?: string): string
  /** The largest measurement, for a count of failures that no round should have. */
  worst(name: Name, field?: string): string
}

/** Rows of cells. The first row is the header. */
export type Table = readonly (readonly string[])[]

export interface Group<Name extends string = string> {
  /** Default: 3. */
  readonly rounds?: number
  /** False leaves out the warm-up round, for contenders that `open` warms up or that must be cold. */
  readonly warmUp?: boolean
  open(context: Context): Promise<Readonly<Record<Name, Contender>>>
  report(figures: Figures<NoInfer<Name>>): readonly Table[]
}

/** The default export of a file NAME.bench.ts. */
export interface Bench {
  /** The packages of the baselines and competitors. The run prints their versions. */
  readonly libraries: readonly string[]
  readonly groups: Readonly<Record<string, Group>>
}

export interface RunOptions {
  readonly quick?: boolean | undefined
  readonly rounds?: number | undefined
  readonly seconds?: number | undefined
  /** The only contender that runs. */
  readonly only?: string | undefined
  readonly signal?: AbortSignal | undefined
  /** A turn that takes longer fails its group. Default: three minutes more than `seconds`. */
  readonly turnMsMax?: number | undefined
  /** The parent of all directories. Default: .cache/bench in the repository. */
  readonly directory?: string | undefined
  readonly progress?: ((line: string) => void) | undefined
}

/** Defines a group, whose report can name only its own contenders. */
export const group = <Name extends string>(definition: Group<Name>): Group => definition

export const roundsOf = (target: Group, { rounds, quick }: RunOptions): number => rounds ?? (quick ? 1 : (target.rounds ?? 3))

export async function runGroup(target: Group, options: RunOptions = {}): Promise<readonly Table[]> {
  const { only, progress, turnMsMax = 180_000 + (options.seconds ?? 0) * 1_000 } = options
  const samples = new Map<string, Sample[]>()
  await inContext(options, options.signal ?? new AbortController().signal, async (context) => {
    const all = Object.entries(await target.open(context))
    const contenders = all.filter(([name]) => only === undefined || name === only)
    if (contenders.length === 0) throw new Error(`There is no contender '${only}', only ${all.map(([name]) => name).join(', ')}.`)
    // A quick run skips the warm-up round, because its figures mean nothing.
    for (let round = target.warmUp === false || context.quick ? 0 : -1; round < roundsOf(target, options); round++) {
      for (const [name, contender] of rotated(contenders, round)) {
        // Otherwise this turn would pay for the garbage of the previous turn.
        globalThis.gc?.()
        const signal = AbortSignal.any([context.signal, AbortSignal.timeout(turnMsMax)])
        const measured = await inContext(options, signal, (turn) => contender({ ...turn, round })).catch((cause: unknown) => {
          throw new Error(`The contender '${name}' failed.`, { cause })
        })
        const sample = typeof measured === 'number' ? { value: measured } : measured
        if (!Number.isFinite(sample.value)) throw new Error(`The contender '${name}' measured ${sample.value}.`)
        if (round >= 0) samples.set(name, [...(samples.get(name) ?? []), sample])
        progress?.(`${round < 0 ? 'warm-up' : `round ${round + 1}`}  ${name}  ${format(sample.value)}`)
      }
    }
  })
  return target.report(figuresOf(samples))
}

/** Runs `work` until it ends or `signal` aborts, and then closes everything that it has opened. */
async function inContext<Result>(options: RunOptions, signal: AbortSignal, work: (context: Context) => Promise<Result>): Promise<Result> {
  signal.throwIfAborted()
  const { quick = false, directory = fileURLToPath(new URL('../.cache/bench', import.meta.url)) } = options
  const opened = new AsyncDisposableStack()
  const ended = new AbortController()
  const aborted = Promise.withResolvers<never>()
  const abort = (): void => aborted.reject(signal.reason)
  const defer = (close: () => unknown): void => {
    // A failure to close must neither hide the error of the work nor discard its figures.
    const closing = (): Promise<void> =>
      Promise.try(close).then(
        () => {},
        (error: unknown) => options.progress?.(`closing failed: ${String(error)}`),
      )
    // Work that was aborted may still open something.
    if (opened.disposed) void closing()
    else opened.defer(closing)
  }
  const context: Context = {
    quick,
    signal: ended.signal,
    seconds: (usual) => options.seconds ?? (quick ? 0.2 : usual),
    directory() {
      mkdirSync(directory, { recursive: true })
      const made = mkdtempSync(path.join(directory, 'data-'))
      defer(() => rm(made, { recursive: true, force: true }))
      return made
    },
    defer,
  }
  signal.addEventListener('abort', abort)
  try {
    return await Promise.race([work(context), aborted.promise])
  } finally {
    signal.removeEventListener('abort', abort)
    ended.abort()
    await opened.disposeAsync()
  }
}

function rotated<Item>(items: readonly Item[], round: number): Item[] {
  const first = (round + items.length) % items.length
  return [...items.slice(first), ...items.slice(0, first)]
}

function figuresOf(samples: ReadonlyMap<string, readonly Sample[]>): Figures<string> {
  const valuesOf = (name: string, field = 'value'): number[] | undefined =>
    samples.get(name)?.map((sample) => {
      const value = sample[field]
      if (value === undefined) throw new Error(`The contender '${name}' did not measure '${field}'.`)
      return value
    })
  const cell =
    (print: (values: number[]) => string) =>
    (name: string, field?: string): string => {
      const values = valuesOf(name, field)
      return values === undefined ? '' : print(values)
    }
  const withRange = (value: number, values: readonly number[]): string => {
    const [min, max] = [Math.min(...values), Math.max(...values)]
    return `${format(value)} (${format(min, value)}${min < 0 ? ' to ' : '–'}${format(max, value)})`
  }
  return {
    of: cell((values) => withRange(median(values), values)),
    median: cell((values) => format(median(values))),
    worst: cell((values) => Math.max(...values).toLocaleString('en-US')),
    ratio(name, relativeTo, field) {
      const [values, others] = [valuesOf(name, field), valuesOf(relativeTo, field)]
      if (values === undefined || others === undefined) return ''
      const ratios = values.map((value, round) => value / (others[round] as number))
      return withRange(median(values) / median(others), ratios)
    },
  }
}

function median(values: readonly number[]): number {
  const sorted = values.toSorted((a, b) => a - b)
  return ((sorted[(sorted.length - 1) >> 1] as number) + (sorted[sorted.length >> 1] as number)) / 2
}

/** Formats a number with about three digits, and with as many decimals as `like` gets. */
export function format(value: number, like = value): string {
  const size = Math.abs(like)
  const decimals = size < 2 ? 2 : size < 100 ? 1 : 0
  const rounded = Math.abs(value) < 1_000 ? value : Number(value.toPrecision(3))
  return rounded.toLocaleString('en-US', { minimumFractionDigits: decimals, maximumFractionDigits: decimals }).replace('-', '−')
}
