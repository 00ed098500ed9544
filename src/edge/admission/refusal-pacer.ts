/**
 * Slows down callers that resend refused requests at once. A refusal costs about as much as a command, while a response
 * that is held back costs only memory. So beyond `refusalsPerSecond`, each refusal waits for its turn, as in a leaky
 * bucket. Pausing the socket instead would also delay the next caller behind a proxy.
 *
 * Only Headrace's own route code may hold a refusal back. An error handler must not, because it also sends the errors of
 * a user's hooks, and Fastify continues with a request whose response has not been sent.
 */
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

export const limitCodes: ReadonlySet<string> = new Set<ErrorCode>(['overloaded', 'rate-limited', 'queue-full', 'queue-slow', 'key-blocked'])

const refusalsPerSecond = 500
/** This many refusals at once are sent without a delay. */
const burst = 1_000
const delayMsMax = 1_000

const gapMs = 1_000 / refusalsPerSecond

export class RefusalPacer {
  /** The time at which the bucket will be empty, on the monotonic clock. */
  #emptyAt = 0

  /** Records a refusal, and returns how long to hold its response back, in milliseconds. */
  delayMs(now: number): number {
    const burstEndsAt = now + burst * gapMs
    this.#emptyAt = Math.min(Math.max(this.#emptyAt, now) + gapMs, burstEndsAt + delayMsMax)
    return Math.max(0, this.#emptyAt - burstEndsAt)
  }
}

/** All servers of a process share this object, because they share the thread that it protects. */
const sharedPacer = new RefusalPacer()

/** Returns true if `send` was held back. A problem of the node itself never is, so that the caller can turn to another node. */
export function paceRefusal(error: unknown, send: () => void, pacer = sharedPacer): boolean {
  const isRefusal = HeadraceError.is(error) && (error.status < 500 || limitCodes.has(error.code)) && error.code !== 'wait-aborted'
  const delayMs = isRefusal ? pacer.delayMs(performance.now()) : 0
  if (delayMs === 0) send()
  // Node.js keeps one list of timers for each duration.
  else setTimeout(send, Math.ceil(delayMs))
  return delayMs > 0
}

export function rejectPaced(error: unknown, pacer?: RefusalPacer): Promise<never> {
  return new Promise((_resolve, reject) => paceRefusal(error, () => reject(error), pacer))
}
