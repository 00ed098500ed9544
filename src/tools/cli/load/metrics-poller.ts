/**
 * Samples a node's /metrics route for a load test: once before the test, periodically during the test, and once
 * afterwards. A node that does not serve /metrics is not sampled.
 */
import { Lifetime } from '../../../std/async/lifetime.ts'
import { type MetricSample, parseSamples } from '../shell/prometheus-text.ts'
import type { Transport } from './transport.ts'

/** The values extracted from one scrape of /metrics. Counters are summed over all commands and queries of the node. */
export interface NodeSample {
  /** The time of the scrape on the monotonic clock, in milliseconds. */
  readonly at: number
  /** The start time of the node's process, in seconds since 1970. Samples with different start times come from different processes. */
  readonly process: number
  readonly owners: number
  readonly batchCommandsMax: number
  readonly admitted: number
  readonly refused: number
  readonly commands: number
  readonly commandMs: number
  readonly batches: number
  readonly batchCommands: number
  readonly batchMs: number
  /** The histogram of batch durations. The counts are not cumulative. */
  readonly batchTimes: readonly (readonly [upToMs: number, batches: number])[]
  readonly oldestWaitMs: number
  readonly inFlight: number
  readonly queued: number
  readonly cache: CacheSample
}

export interface CacheSample {
  readonly hits: number
  readonly misses: number
  readonly sharedHits: number
  readonly joined: number
  readonly loads: number
  readonly loadMs: number
  readonly floorsRaised: number
  readonly evictions: number
  readonly entries: number
  readonly entriesMax: number
  readonly bytes: number
  readonly bytesMax: number
}

export interface Observation {
  readonly first: NodeSample
  readonly last: NodeSample
  /** In chronological order. */
  readonly between: readonly NodeSample[]
}

/** The initial interval between two scrapes. */
const pollMs = 250
/** At this limit, every second sample is discarded and the polling interval is doubled. */
const samplesMax = 400
const refusalCodes = new Set(['overloaded', 'queue-full', 'queue-slow'])

export class MetricsPoller {
  readonly #transport: Transport
  readonly #first: NodeSample
  #between: NodeSample[] = []
  #intervalMs = pollMs
  readonly #lifetime = new Lifetime()

  private constructor(transport: Transport, first: NodeSample) {
    this.#transport = transport
    this.#first = first
    this.#scheduleNext()
  }

  /** Takes the first sample and starts polling. Returns null if the server does not serve Headrace's metrics. */
  static async start(transport: Transport): Promise<MetricsPoller | null> {
    const first = await scrape(transport)
    return first === null ? null : new MetricsPoller(transport, first)
  }

  /** Takes the last sample. Returns null if the node no longer serves its metrics. */
  async finish(): Promise<Observation | null> {
    this.stop()
    await this.#lifetime.settled()
    const last = await scrape(this.#transport)
    return last === null ? null : { first: this.#first, last, between: this.#between }
  }

  stop(): void {
    this.#lifetime.end()
  }

  #scheduleNext(): void {
    this.#lifetime.after(this.#intervalMs, 'busy', () => this.#poll().finally(() => this.#scheduleNext()))
  }

  async #poll(): Promise<void> {
    const sample = await scrape(this.#transport)
    if (sample === null) return
    this.#between.push(sample)
    if (this.#between.length < samplesMax) return
    this.#between = this.#between.filter((_, index) => index % 2 === 0)
    this.#intervalMs *= 2
  }
}

async function scrape(transport: Transport): Promise<NodeSample | null> {
  const at = performance.now()
  const reply = await transport.get('/metrics')
  return reply.status === 200 ? parseNodeSample(reply.text, (at + performance.now()) / 2) : null
}

/** Returns null if the text does not come from a Headrace node of this version. */
export function parseNodeSample(text: string, at: number): NodeSample | null {
  const samples = parseSamples(text, 'headrace_')
  const batchCommandsMax = sumOf(samples, 'headrace_batch_commands_max')
  if (batchCommandsMax === 0) return null
  const cache = (name: string): number => sumOf(samples, `headrace_cache_${name}`)
  const refusedIn = (name: string): number => sumOf(samples, name, ({ answer = '' }) => refusalCodes.has(answer))
  return {
    at,
    process: sumOf(samples, 'headrace_start_time_seconds'),
    owners: Math.max(1, sumOf(samples, 'headrace_partition_owner')),
    batchCommandsMax,
    admitted: sumOf(samples, 'headrace_admissions_total', ({ answer }) => answer === 'taken'),
    refused: refusedIn('headrace_admissions_total'),
    commands: sumOf(samples, 'headrace_command_duration_seconds_count'),
    commandMs: sumOf(samples, 'headrace_command_duration_seconds_sum') * 1_000,
    batches: sumOf(samples, 'headrace_batch_size_commands_count'),
    batchCommands: sumOf(samples, 'headrace_batch_size_commands_sum'),
    batchMs: sumOf(samples, 'headrace_batch_duration_seconds_sum') * 1_000,
    batchTimes: bucketsOf(samples, 'headrace_batch_duration_seconds_bucket'),
    oldestWaitMs: sumOf(samples, 'headrace_queue_wait_seconds_sum') * 1_000,
    inFlight: sumOf(samples, 'headrace_in_flight_commands'),
    queued: sumOf(samples, 'headrace_waiting_commands'),
    cache: {
      hits: sumOf(samples, 'headrace_cache_hits_total', ({ tier }) => tier === 'l1'),
      sharedHits: sumOf(samples, 'headrace_cache_hits_total', ({ tier }) => tier === 'shared'),
      misses: cache('misses_total'),
      joined: cache('joined_loads_total'),
      loads: cache('loads_total'),
      loadMs: cache('load_duration_seconds_sum') * 1_000,
      floorsRaised: cache('floors_raised_total'),
      evictions: cache('evictions_total'),
      entries: cache('entries'),
      entriesMax: cache('entries_max'),
      bytes: cache('bytes'),
      bytesMax: cache('bytes_max'),
    },
  }
}

/** A series that has counted nothing yet is absent from the scrape, and contributes 0. */
function sumOf(
  samples: readonly MetricSample[],
  name: string,
  matchesLabels: (labels: MetricSample['labels']) => boolean = () => true,
): number {
  let sum = 0
  for (const sample of samples) if (sample.name === name && matchesLabels(sample.labels)) sum += sample.value
  return sum
}

function bucketsOf(samples: readonly MetricSample[], name: string): (readonly [number, number])[] {
  let below = 0
  // Each partition has its own series.
  const bounds = new Set(samples.flatMap((sample) => (sample.name === name ? [sample.labels['le']] : [])))
  return [...bounds].map((bound): readonly [number, number] => {
    const bucketCount = sumOf(samples, name, ({ le }) => le === bound) - below
    below += bucketCount
    return [bound === '+Inf' ? Infinity : Number(bound) * 1_000, bucketCount]
  })
}
