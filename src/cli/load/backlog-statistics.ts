/** The queue of a node in a run: what was measured at the node, and beside it what the model of its batches says. */
import { type BatchSample, type BatchTime, fitBatchTime, type LanePrediction, predictLanes } from '../../models/batches.ts'
import type { NodeSample, Observation } from './metrics-poller.ts'

export interface BacklogRun {
  /** Commands per second that were due; null in the closed loop. */
  readonly rate: number | null
  /** Commands that were sent, per second of the run. */
  readonly sentPerSecond: number
}

export interface BacklogStatistics {
  readonly measured: {
    /** Commands taken and ended, per second. */
    readonly arrivalPerSecond: number
    readonly servedPerSecond: number
    readonly batchCommands: number
    readonly batchMs: number
    /** Wait of the oldest command of a batch. */
    readonly oldestWaitMs: number
    /** From acceptance to the outcome. */
    readonly totalMs: number
    /** Commands between acceptance and outcome, on average over the run: the sum of their times, over that of the run. */
    readonly inFlight: number
    /** Mean of the looks during the run; null when there was none. */
    readonly queuedOnDisk: number | null
    /** How fast what waits grew between the first and the last of them, per second; null with fewer than two. */
    readonly growthPerSecond: number | null
  }
  /** Null when the model does not fit; `why` then says why. */
  readonly predicted: {
    readonly batchCommands: number
    readonly batchMs: number
    readonly oldestWaitMs: number
    readonly totalMs: number
    readonly inFlight: number
  } | null
  readonly why: string | null
  /** Most commands per second, with full batches; null when the batches were too small, or too much alike, to tell. */
  readonly capacityPerSecond: number | null
  /** The time of a batch by its size, where it could be told. */
  readonly batchTime: BatchTime | null
  readonly lanes: number
  readonly batchCommandsMax: number
}

/** More than this share refused is overload; so is more than this share not served, or not sent. */
const refusedFractionMax = 0.01
const unservedFractionMax = 0.05
const unsentFractionMax = 0.1

/** Null when the node applied nothing in the run. */
export function backlogStatistics(observation: Observation, run: BacklogRun): BacklogStatistics | null {
  const { first, last, between } = observation
  const seconds = (last.at - first.at) / 1_000
  const delta = (read: (sample: NodeSample) => number): number => read(last) - read(first)
  const batches = delta((sample) => sample.batches)
  if (batches <= 0 || seconds <= 0) return null
  const { lanes, batchCommandsMax } = last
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
  const load = { arrivalPerSecond: measured.arrivalPerSecond, lanes, batchCommandsMax, variation: batchTimeVariation(first, last) }
  const fittedPrediction = batchTime === null ? null : predictLanes({ ...load, time: batchTime })
  const capacityPerSecond = estimateCapacity(measured, lanes, batchCommandsMax, samples, fittedPrediction)
  const common = { measured, batchTime, lanes, batchCommandsMax, capacityPerSecond }
  const growth =
    fittedPrediction === null || capacityPerSecond === null || fittedPrediction.stable ? null : fittedPrediction.growthPerSecond
  const why = explainNoSteadyState(observation, run, measured, growth)
  if (why !== null) return { ...common, predicted: null, why }
  // Without the parts of a batch's time, the batches as they were stand for those to come.
  const { batchCommands, batchMs, oldestWaitMs, totalMs, inSystem, stable } =
    fittedPrediction?.stable === true ? fittedPrediction : predictLanes({ ...load, time: { fixedMs: measured.batchMs, commandMs: 0 } })
  if (!stable)
    return {
      ...common,
      predicted: null,
      why: 'Batches were always full. At this limit of capacity there is no steady state to predict.',
    }
  return { ...common, predicted: { batchCommands, batchMs, oldestWaitMs, totalMs, inFlight: inSystem }, why: null }
}

/** Batches of less than this share of the bound say little about full ones. */
const significantBatchFraction = 1 / 8

/** What full batches do, as far as batches that were large enough tell. */
function estimateCapacity(
  { batchCommands, batchMs }: BacklogStatistics['measured'],
  lanes: number,
  batchCommandsMax: number,
  samples: readonly BatchSample[],
  fittedPrediction: LanePrediction | null,
): number | null {
  const largest = Math.max(...samples.map(({ batches, commands }) => (batches === 0 ? 0 : commands / batches)))
  if (fittedPrediction !== null && largest >= batchCommandsMax * significantBatchFraction) return fittedPrediction.capacityPerSecond
  return batchCommands < batchCommandsMax / 2 ? null : (lanes * batchCommands * 1_000) / batchMs
}

/** Why there is no steady state to predict; null when there is one. */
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

/** By how much what waits grew, from the first look to the last. */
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

/** Of the times of batches, from their histogram: each taken to lie in the middle of its bucket. */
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
