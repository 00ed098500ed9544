/**
 * Counters and histograms for the metrics that are updated for every command.
 *
 * Finding a series takes one map lookup per label, and builds and hashes no string. Recording a value takes a few
 * additions. This costs about a tenth of what a general-purpose metrics client costs, which matters at tens of
 * thousands of commands per second. The classes work with a prom-client registry because they implement `get`, the
 * method that the registry calls.
 *
 * The number of series is bounded. After `seriesMax` series, new label values are reported as `other`, so that callers
 * cannot exhaust the memory with labels.
 */
import type { Metric, Registry } from 'prom-client'

export const seriesMax = 1_000

interface Sample {
  readonly metricName: string
  readonly labels: Readonly<Record<string, string | number>>
  readonly value: number
}

/** A node in a trie of label values, with all series that start with the same values. */
interface LabelNode<Series> {
  series: Series | null
  readonly next: Map<string, LabelNode<Series>>
}

const newLabelNode = <Series>(): LabelNode<Series> => ({ series: null, next: new Map() })

abstract class MetricFamily<Series> {
  readonly name: string
  readonly help: string
  readonly labelNames: readonly string[]
  abstract readonly type: 'counter' | 'histogram'
  #all: { readonly labels: Readonly<Record<string, string>>; readonly series: Series }[] = []
  #root = newLabelNode<Series>()

  constructor(registry: Registry, name: string, help: string, labelNames: readonly string[]) {
    this.name = name
    this.help = help
    this.labelNames = labelNames
    registry.registerMetric(this as unknown as Metric)
  }

  protected abstract create(): Series
  protected abstract samples(labels: Readonly<Record<string, string>>, series: Series): Sample[]

  protected find(labels: readonly string[]): Series {
    let node: LabelNode<Series> | undefined = this.#root
    for (const value of labels) node = node?.next.get(value)
    return node?.series ?? this.#add(labels)
  }

  #add(values: readonly string[]): Series {
    if (this.#all.length >= seriesMax && values.some((value) => value !== 'other')) return this.find(values.map(() => 'other'))
    const series = this.create()
    let node = this.#root
    for (const value of values) {
      const next = node.next.get(value) ?? newLabelNode()
      node.next.set(value, next)
      node = next
    }
    node.series = series
    this.#all.push({ labels: Object.fromEntries(this.labelNames.map((name, index) => [name, values[index] ?? ''])), series })
    return series
  }

  /** The prom-client registry calls this method on each scrape. */
  async get(): Promise<{ name: string; help: string; type: string; aggregator: string; values: Sample[] }> {
    const values = this.#all.flatMap(({ labels, series }) => this.samples(labels, series))
    return { name: this.name, help: this.help, type: this.type, aggregator: 'sum', values }
  }

  reset(): void {
    this.#all = []
    this.#root = newLabelNode()
  }
}

export class Counters extends MetricFamily<{ value: number }> {
  readonly type = 'counter'

  add(amount: number, ...labels: readonly string[]): void {
    this.find(labels).value += amount
  }

  protected create(): { value: number } {
    return { value: 0 }
  }

  protected samples(labels: Readonly<Record<string, string>>, series: { value: number }): Sample[] {
    return [{ metricName: this.name, labels, value: series.value }]
  }
}

interface Distribution {
  readonly buckets: Float64Array
  sum: number
  count: number
}

export class Histograms extends MetricFamily<Distribution> {
  readonly type = 'histogram'
  readonly #bounds: readonly number[]

  constructor(registry: Registry, name: string, help: string, labelNames: readonly string[], bounds: readonly number[]) {
    super(registry, name, help, labelNames)
    this.#bounds = bounds
  }

  observe(value: number, ...labels: readonly string[]): void {
    const series = this.find(labels)
    let index = 0
    while (index < this.#bounds.length && value > (this.#bounds[index] as number)) index += 1
    series.buckets[index] = (series.buckets[index] as number) + 1
    series.sum += value
    series.count += 1
  }

  protected create(): Distribution {
    return { buckets: new Float64Array(this.#bounds.length + 1), sum: 0, count: 0 }
  }

  protected samples(labels: Readonly<Record<string, string>>, { buckets, sum, count }: Distribution): Sample[] {
    const samples: Sample[] = []
    let cumulative = 0
    this.#bounds.forEach((bound, index) => {
      cumulative += buckets[index] as number
      samples.push({ metricName: `${this.name}_bucket`, labels: { ...labels, le: bound }, value: cumulative })
    })
    samples.push({ metricName: `${this.name}_bucket`, labels: { ...labels, le: '+Inf' }, value: count })
    samples.push({ metricName: `${this.name}_sum`, labels, value: sum }, { metricName: `${this.name}_count`, labels, value: count })
    return samples
  }
}
