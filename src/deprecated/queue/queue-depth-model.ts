/**
 * Predicts the depth and the waiting time of a queue from its arrival rate and its service rate.
 *
 * Messages arrive at a rate of λ per second. A handler takes s seconds per message, so it serves μ = 1 / s messages per
 * second. With c concurrent handlers, the load is ρ = λ / (c·μ).
 *
 * If ρ ≥ 1, the queue grows by λ − c·μ messages per second. Otherwise the waiting time is that of an M/G/c queue: the
 * waiting time from the Erlang C formula for c servers (A. K. Erlang, 1917), multiplied by (1 + v²) / 2 (the
 * approximation of Lee and Longton, 1959). Here v is the standard deviation of the service time divided by its mean.
 * The depth follows from Little's law, L = λ·W (J. D. C. Little, 1961).
 */
import { HeadraceError } from '../../std/errors/errors.ts'

/** @deprecated This type is used only by `predictQueue`, which is deprecated. */
export interface QueueModelInput {
  /** The number of messages that arrive per second. */
  readonly arrivalPerSecond: number
  /**
   * The mean time that a handler needs for one message, in milliseconds. For a batch handler, divide the time per batch
   * by the number of messages in the batch.
   */
  readonly serviceMs: number
  /** The number of handlers that run concurrently. Use the consumer's concurrency, or the number of active keys if that is smaller. */
  readonly concurrency: number
  /**
   * The standard deviation of the service time divided by its mean. Use 0 for constant times, and 1 for exponentially
   * distributed times. Default: 1.
   */
  readonly variation?: number | undefined
  /** The time from publishing a message to its delivery when the queue is idle, in milliseconds. Default: 0. */
  readonly transitMs?: number | undefined
  /** The number of messages that are already waiting. Default: 0. */
  readonly backlog?: number | undefined
}

/** @deprecated This type is used only by `predictQueue`, which is deprecated. */
export interface QueuePrediction {
  /** The fraction of time that the handlers are busy. A value of 1 or more is not sustainable. */
  readonly load: number
  /** The maximum number of messages per second that the handlers can process. */
  readonly capacityPerSecond: number
  /** True if messages arrive more slowly than the handlers can process them. */
  readonly stable: boolean
  /** The mean time that a message waits for a handler once the backlog is cleared, in milliseconds. Infinity if the queue is not stable. */
  readonly waitMs: number
  /** The mean time from publishing a message until its handler finishes, in milliseconds. */
  readonly totalMs: number
  /** The mean number of waiting messages. */
  readonly depth: number
  /** The mean number of messages that are waiting, in transit or being handled. */
  readonly inSystem: number
  /** The number of messages by which the queue grows per second. 0 if the queue is stable. */
  readonly growthPerSecond: number
  /** The number of seconds until the backlog is cleared. Infinity if there is a backlog and the queue is not stable. */
  readonly drainSeconds: number
}

/**
 * Predicts the depth and the waiting time of a queue. Throws 'option-invalid' if an input is out of range.
 * @deprecated Use `queue.counts()` or `headrace queue ls`, which measure depth, age and rates.
 */
export function predictQueue(input: QueueModelInput): QueuePrediction {
  const { arrivalPerSecond, serviceMs, concurrency, variation = 1, transitMs = 0, backlog = 0 } = input
  for (const [name, value, min] of [
    ['arrivalPerSecond', arrivalPerSecond, 0],
    ['serviceMs', serviceMs, 0],
    ['variation', variation, 0],
    ['transitMs', transitMs, 0],
    ['backlog', backlog, 0],
    ['concurrency', concurrency, 1],
  ] as const) {
    if (!Number.isFinite(value) || value < min)
      throw new HeadraceError('option-invalid', `${name} must be a number from ${min}, not ${value}.`)
  }
  if (!Number.isSafeInteger(concurrency)) throw new HeadraceError('option-invalid', 'concurrency must be a whole number.')
  const capacityPerSecond = serviceMs === 0 ? Infinity : (concurrency * 1_000) / serviceMs
  const load = serviceMs === 0 ? 0 : arrivalPerSecond / capacityPerSecond
  const stable = load < 1
  const queueMs = !stable
    ? Infinity
    : serviceMs === 0
      ? 0
      : ((erlangC(concurrency, load * concurrency) * serviceMs) / (concurrency * (1 - load))) * ((1 + variation ** 2) / 2)
  const waitMs = queueMs + transitMs
  const totalMs = waitMs + serviceMs
  return {
    load,
    capacityPerSecond,
    stable,
    waitMs,
    totalMs,
    depth: stable ? (arrivalPerSecond * waitMs) / 1_000 : Infinity,
    inSystem: stable ? (arrivalPerSecond * totalMs) / 1_000 : Infinity,
    growthPerSecond: stable ? 0 : arrivalPerSecond - capacityPerSecond,
    drainSeconds: stable
      ? capacityPerSecond === Infinity
        ? 0
        : backlog / (capacityPerSecond - arrivalPerSecond)
      : backlog === 0
        ? 0
        : Infinity,
  }
}

/** `offered` is λ/μ. The result is derived from the Erlang B recurrence, which does not overflow for any number of servers. */
function erlangC(servers: number, offered: number): number {
  if (offered === 0) return 0
  let b = 1
  for (let n = 1; n <= servers; n++) b = (offered * b) / (n + offered * b)
  const load = offered / servers
  return b / (1 - load * (1 - b))
}
