/**
 * A queueing model that predicts batch size, waiting time and queue depth from the arrival rate of commands.
 *
 * An owner applies one batch at a time. It takes the waiting commands, up to the batch limit, commits
 * them, and then takes the next batch. A batch of n commands lasts S = a + b·n, where a is the time to begin and
 * commit, and b is the time per command.
 *
 * Commands arrive independently at a rate of λ per second, and fill the next batch while the current batch runs. If no
 * command has arrived by the end of a batch, the owner waits for the next command, for 1/λ on average. So one cycle
 * lasts S + e^(-λS)/λ, and the batch size is λ times that duration:
 *
 *   n = λ·S + e^(-λS)          busy = S / (S + e^(-λS)/λ)
 *
 * A command that arrives while the owner is busy waits for the rest of the current batch, and is then applied in the
 * next batch. That wait is S·(1 + v²)/2, where v is the standard deviation of the batch durations divided by their
 * mean. The oldest command of a batch has waited S - (1 - e^(-λS))/λ. The number of commands in the system follows from
 * Little's law, L = λ·W (J. D. C. Little, 1961).
 *
 * Throughput is highest when every batch is full: max / (a + b·max). Above that rate the queue keeps growing, and these
 * formulas do not apply.
 */

export interface BatchTime {
  readonly fixedMs: number
  readonly commandMs: number
}

export interface Workload {
  /** Summed over all owners. */
  readonly arrivalPerSecond: number
  readonly owners: number
  readonly batchCommandsMax: number
  readonly time: BatchTime
  /** The standard deviation of the batch duration divided by its mean. */
  readonly variation: number
}

export interface QueuePrediction {
  readonly capacityPerSecond: number
  /** False if commands arrive faster than they can be applied. The other fields then describe full batches, or are Infinity. */
  readonly stable: boolean
  readonly batchCommands: number
  readonly batchMs: number
  /** The mean time that the oldest command of a batch waits until the batch begins. */
  readonly oldestWaitMs: number
  /** The mean time from the arrival of a command to its commit. */
  readonly totalMs: number
  /** The average number of commands that are waiting or being applied. */
  readonly inSystem: number
  /** 0 if the queue is stable. */
  readonly growthPerSecond: number
}

const stepsMax = 500

export function predictQueue({ arrivalPerSecond, owners, batchCommandsMax, time, variation }: Workload): QueuePrediction {
  const fullMs = time.fixedMs + time.commandMs * batchCommandsMax
  const capacityPerSecond = (owners * batchCommandsMax * 1_000) / fullMs
  const perMs = arrivalPerSecond / owners / 1_000
  const stable = arrivalPerSecond < capacityPerSecond
  if (!stable)
    return {
      capacityPerSecond,
      stable,
      batchCommands: batchCommandsMax,
      batchMs: fullMs,
      oldestWaitMs: Infinity,
      totalMs: Infinity,
      inSystem: Infinity,
      growthPerSecond: arrivalPerSecond - capacityPerSecond,
    }
  let batchMs = time.fixedMs + time.commandMs
  let batchCommands = 1
  for (let step = 0; step < stepsMax; step += 1) {
    batchCommands = perMs === 0 ? 1 : Math.min(batchCommandsMax, perMs * batchMs + Math.exp(-perMs * batchMs))
    const next = time.fixedMs + time.commandMs * batchCommands
    const moved = Math.abs(next - batchMs)
    batchMs = next
    if (moved < 1e-9 * batchMs) break
  }
  const idleMs = perMs === 0 ? Infinity : Math.exp(-perMs * batchMs) / perMs
  const busy = idleMs === Infinity ? 0 : batchMs / (batchMs + idleMs)
  const waitMs = (busy * batchMs * (1 + variation ** 2)) / 2
  const oldestWaitMs = perMs === 0 ? 0 : batchMs + Math.expm1(-perMs * batchMs) / perMs
  const totalMs = waitMs + batchMs
  return {
    capacityPerSecond,
    stable,
    batchCommands,
    batchMs,
    oldestWaitMs,
    totalMs,
    inSystem: (arrivalPerSecond * totalMs) / 1_000,
    growthPerSecond: 0,
  }
}

const kneeSteps = 1_000

/**
 * Returns the arrival rate at the knee of the latency curve. Above this rate, 1% more load adds more than 1% to the
 * latency. The knee is where the *power* of the queue, its rate divided by its latency, is highest (L. Kleinrock,
 * 1979).
 */
export function kneeRatePerSecond(workload: Omit<Workload, 'arrivalPerSecond'>): number {
  const { capacityPerSecond } = predictQueue({ ...workload, arrivalPerSecond: 0 })
  let best = { arrivalPerSecond: 0, power: 0 }
  for (let step = 1; step < kneeSteps; step += 1) {
    const arrivalPerSecond = (capacityPerSecond * step) / kneeSteps
    const power = arrivalPerSecond / predictQueue({ ...workload, arrivalPerSecond }).totalMs
    if (power > best.power) best = { arrivalPerSecond, power }
  }
  return best.arrivalPerSecond
}

export interface BatchSample {
  readonly batches: number
  readonly commands: number
  readonly ms: number
}

/** With fewer samples, or a smaller ratio of the largest to the smallest batch, the two parts of the time cannot be separated. */
const samplesMin = 4
const spreadMin = 1.5
/** The minimum share of the variance in batch duration that the batch size must explain (R²). */
const explainedMin = 0.5

/**
 * Estimates the batch duration as a linear function of the batch size, by least squares with the same weight for every
 * batch. Returns null if the sizes in the samples are too similar. Also returns null if the sizes do not explain the
 * durations, which means that something else slowed the batches down.
 */
export function fitBatchTime(samples: readonly BatchSample[]): BatchTime | null {
  const points = samples
    .filter(({ batches }) => batches > 0)
    .map(({ batches, commands, ms }) => ({ weight: batches, size: commands / batches, ms: ms / batches }))
  const sizes = points.map(({ size }) => size)
  if (points.length < samplesMin || Math.max(...sizes) < spreadMin * Math.min(...sizes)) return null
  const weight = points.reduce((sum, point) => sum + point.weight, 0)
  const mean = (of: (point: (typeof points)[number]) => number): number =>
    points.reduce((sum, point) => sum + point.weight * of(point), 0) / weight
  const size = mean((point) => point.size)
  const ms = mean((point) => point.ms)
  const covariance = mean((point) => (point.size - size) * (point.ms - ms))
  const sizeVariance = mean((point) => (point.size - size) ** 2)
  const timeVariance = mean((point) => (point.ms - ms) ** 2)
  const commandMs = covariance / sizeVariance
  const fixedMs = ms - commandMs * size
  const explained = timeVariance === 0 ? 1 : covariance ** 2 / (sizeVariance * timeVariance)
  return explained < explainedMin || commandMs < 0 || fixedMs < 0 ? null : { fixedMs, commandMs }
}
