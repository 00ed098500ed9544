/**
 * Computes statistics of a node's command queue during a load run, and compares the node's measurements with the
 * predictions of the batch model (`models/batch-queueing-model.ts`).
 */
import {
  type BatchSample,
  type BatchTime,
  fitBatchTime,
  type QueuePrediction,
  predictQueue,
} from '../../../operate/models/batch-queueing-model.ts'
import type { NodeSample, Observation } from './metrics-poller.ts'

export interface BacklogRun {
  /** In commands per second. Null in a closed loop. */
  readonly rate: number | null
  readonly sentPerSecond: number
}

export interface BacklogStatistics {
  readonly measured: {
    /** The number of commands that the node accepted per second. `servedPerSecond` is the number that it completed per second. */
    readonly arrivalPerSecond: number
    readonly servedPerSecond: number
    readonly batchCommands: number
    readonly batchMs: number
    /** The mean time that the oldest command of a batch waited for the batch to start. */
    readonly oldestWaitMs: number
    /** The mean time from the acceptance of a command to its outcome. */
    readonly totalMs: number
    /**
     * The mean number of accepted commands without an outcome: the sum of all command durations divided by the test's
     * duration.
     */
    readonly inFlight: number
    /** The mean number of commands waiting on disk. Null if no sample was taken during the test. */
    readonly queuedOnDisk: number | null
    /** The growth of the backlog from the first to the last sample during the test. Null if there are fewer than two samples. */
    readonly growthPerSecond: number | null
  }
  /** Null if the model does not apply, in which case `why` has the reason. */
  readonly predicted: {
    readonly batchCommands: number
    readonly batchMs: number
    readonly oldestWaitMs: number
    readonly totalMs: number
    readonly inFlight: number
  } | null
  readonly why: string | null
  /** The throughput with full batches. Null if the batches were too small, or too similar in size, for an estimate. */
  readonly capacityPerSecond: number | null
  /** The duration of a batch as a function of its size. Null if the function could not be fitted to the samples. */
  readonly batchTime: BatchTime | null
  /** The number of owners. The JSON output has this name. */
  readonly lanes: number
  readonly batchCommandsMax: number
}

/** A test counts as overloaded if more than these fractions of the commands were refused, not served or not sent. */
const refusedFractionMax = 0.01
const unservedFractionMax = 0.05
const unsentFractionMax = 0.1

/** Returns null if the node applied no batch during the test. */
export function backlogStatistics(observation: Observation, run: BacklogRun): BacklogStatistics | null {
  const { first, last, between } = observation
  const seconds = (last.at - first.at) / 1_000
  const delta = (read: (sample: NodeSample) => number): number => read(last) - read(first)
  const batches = delta((sample) => sample.batches)
  if (batches <= 0 || seconds <= 0) return null
  const { owners, batchCommandsMax } = last
  const completed = delta((sample) => sample.commands)
  const measured = {
    arrivalPerSecond: delta((sample) => sample.admitted) / seconds,
    servedPerSecond: completed / seconds,
    batchCommands: delta((sample) => sample.batchCommands) / batches,
    batchMs: delta((sample) => sample.batchMs) / batches,
    oldestWaitMs: delta((sample) => sample.oldestWaitMs) / batches,
    totalMs: completed === 0 ? Number.NaN : delta((sample) => sample.commandMs) / completed,
    inFlight: delta((sample) => sample.commandMs) / seconds / 1_000,
    queuedOnDisk: between.length === 0 ? null : between.reduce((sum, sample) => sum + sample.queued, 0) / between.length,
    growthPerSecond: growthRate(between),
  }
  const samples = batchSamples([first, ...between, last])
  const batchTime = fitBatchTime(samples)
  const load = { arrivalPerSecond: measured.arrivalPerSecond, owners, batchCommandsMax, variation: batchTimeVariation(first, last) }
  const fittedPrediction = batchTime === null ? null : predictQueue({ ...load, time: batchTime })
  const capacityPerSecond = estimateCapacity(measured, owners, batchCommandsMax, samples, fittedPrediction)
  const common = { measured, batchTime, lanes: owners, batchCommandsMax, capacityPerSecond }
  const growth =
    fittedPrediction === null || capacityPerSecond === null || fittedPrediction.stable ? null : fittedPrediction.growthPerSecond
  const why = explainNoSteadyState(observation, run, measured, growth)
  if (why !== null) return { ...common, predicted: null, why }
  // The preferred prediction models the batch time as a fixed cost plus a cost per command. If that model yields no steady state,
  // assume that every batch takes the measured mean time.
  const { batchCommands, batchMs, oldestWaitMs, totalMs, inSystem, stable } =
    fittedPrediction?.stable === true ? fittedPrediction : predictQueue({ ...load, time: { fixedMs: measured.batchMs, commandMs: 0 } })
  if (!stable)
    return {
      ...common,
      predicted: null,
      why: 'Batches were always full. At this limit of capacity there is no steady state to predict.',
    }
  return { ...common, predicted: { batchCommands, batchMs, oldestWaitMs, totalMs, inFlight: inSystem }, why: null }
}

/** Batches smaller than this fraction of the maximum batch size are too small to predict the duration of a full batch. */
const significantBatchFraction = 1 / 8

/** Estimates the commands per second with full batches. Returns null if the observed batches were too small. */
function estimateCapacity(
  { batchCommands, batchMs }: BacklogStatistics['measured'],
  owners: number,
  batchCommandsMax: number,
  samples: readonly BatchSample[],
  fittedPrediction: QueuePrediction | null,
): number | null {
  const largest = Math.max(...samples.map(({ batches, commands }) => (batches === 0 ? 0 : commands / batches)))
  if (fittedPrediction !== null && largest >= batchCommandsMax * significantBatchFraction) return fittedPrediction.capacityPerSecond
  return batchCommands < batchCommandsMax / 2 ? null : (owners * batchCommands * 1_000) / batchMs
}

/** Returns null if the test has a steady state, which the model can predict. */
function explainNoSteadyState(
  { first, last, between }: Observation,
  { rate, sentPerSecond }: BacklogRun,
  { arrivalPerSecond, servedPerSecond, growthPerSecond }: BacklogStatistics['measured'],
  predictedGrowth: number | null,
): string | null {
  if (first.process !== last.process || between.some((sample) => sample.process !== first.process))
    return 'The figures cannot be combined: the node restarted during the run, or several nodes share its address.'
  const refused = last.refused - first.refused
  const attempts = refused + last.admitted - first.admitted
  if (attempts > 0 && refused / attempts > refusedFractionMax)
    return `Overload: the node refused ${formatFraction(refused / attempts)} of the attempts for lack of capacity. There is no steady state.`
  if (servedPerSecond < arrivalPerSecond * (1 - unservedFractionMax) && (growthPerSecond ?? 0) > arrivalPerSecond * unservedFractionMax)
    return `Overload: ${formatInteger(arrivalPerSecond)} commands a second arrived, and ${formatInteger(servedPerSecond)} were served. The queue grew by ${formatInteger(growthPerSecond ?? 0)} a second${predictedGrowth === null ? '' : ` (predicted: ${formatInteger(predictedGrowth)})`}, and has no steady state.`
  if (rate !== null && sentPerSecond < rate * (1 - unsentFractionMax))
    return `Overload: ${formatInteger(rate)} commands a second were due, and ${formatInteger(sentPerSecond)} could be sent: all connections waited for answers. The rest queued in the load generator.`
  return null
}

function growthRate(between: readonly NodeSample[]): number | null {
  const [from, to] = [between[0], between.at(-1)]
  if (from === undefined || to === undefined || to.at <= from.at) return null
  return ((to.inFlight + to.queued - from.inFlight - from.queued) * 1_000) / (to.at - from.at)
}

function batchSamples(samples: readonly NodeSample[]): BatchSample[] {
  return samples.slice(1).map((sample, index) => {
    const before = samples[index] as NodeSample
    return {
      batches: sample.batches - before.batches,
      commands: sample.batchCommands - before.batchCommands,
      ms: sample.batchMs - before.batchMs,
    }
  })
}

/** Estimates the coefficient of variation from the histogram. Each duration is assumed to lie in the middle of its bucket. */
function batchTimeVariation(first: NodeSample, last: NodeSample): number {
  let count = 0
  let sum = 0
  let squares = 0
  let low = 0
  for (const [index, [upToMs, batches]] of last.batchTimes.entries()) {
    const bucketCount = batches - (first.batchTimes[index]?.[1] ?? 0)
    const middle = upToMs === Infinity ? low : (low + upToMs) / 2
    count += bucketCount
    sum += bucketCount * middle
    squares += bucketCount * middle ** 2
    low = upToMs
  }
  if (count <= 0 || sum <= 0) return 0
  return Math.sqrt(Math.max(0, (squares * count) / sum ** 2 - 1))
}

const formatInteger = (value: number): string => Math.round(value).toLocaleString('en-US')
const formatFraction = (value: number): string => `${(value * 100).toFixed(1)} %`
