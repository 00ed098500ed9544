/**
 * Authenticates callers with the app's `identify` check. At most `queriesMax` checks run concurrently. Further callers
 * wait in order of arrival, within the limits of the waiting room, because every buyer of a crowd needs a check.
 */
import type { Limits } from '../app/options.ts'
import type { Link } from '../link/contract.ts'
import type { Sender } from '../app/identify-caller.ts'
import { FifoSet } from '../std/collections/fifo-set.ts'
import { HeadraceError } from '../std/errors/errors.ts'

export class Authenticator {
  readonly #identify: Link['identify']
  readonly #runningMax: number
  #running = 0
  readonly #waiting = new FifoSet<PromiseWithResolvers<void>>()
  readonly #waitingMax: number
  readonly #waitMsMax: number
  readonly #overloaded: HeadraceError

  /** The `identify` function must run in a place where it cannot delay commands. */
  constructor(identify: Link['identify'], limits: Pick<Limits, 'queriesMax' | 'inFlightMax' | 'waitingRoomMsMax'>) {
    this.#identify = identify
    this.#runningMax = limits.queriesMax
    this.#waitingMax = limits.inFlightMax
    this.#waitMsMax = limits.waitingRoomMsMax
    this.#overloaded = new HeadraceError(
      'overloaded',
      `Too many callers are waiting to be identified; queriesMax is ${limits.queriesMax}.`,
      {
        retryAfterMs: 1_000,
      },
    )
  }

  /** Throws 'overloaded' if the check cannot begin in time, and passes on the errors of the app's check. */
  async authenticate(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender> {
    if (this.#running < this.#runningMax) this.#running += 1
    else await this.#waitForTurn()
    try {
      return await this.#identify(headers, request)
    } finally {
      const next = this.#waiting.first
      if (next === undefined) this.#running -= 1
      else {
        this.#waiting.delete(next)
        next.resolve()
      }
    }
  }

  /** `Semaphore` would need an `AbortSignal` for each caller, which costs more than the check of a token. */
  async #waitForTurn(): Promise<void> {
    if (this.#waiting.size >= this.#waitingMax) throw this.#overloaded
    const turn = Promise.withResolvers<void>()
    this.#waiting.add(turn)
    const timer = setTimeout(() => {
      this.#waiting.delete(turn)
      turn.reject(this.#overloaded)
    }, this.#waitMsMax)
    await turn.promise
    clearTimeout(timer)
  }
}
