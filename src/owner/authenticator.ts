/**
 * Authenticates callers with the app's `identify` check. At most `queriesMax` checks run concurrently. Further callers
 * wait in order of arrival, within the limits of the waiting room, because every buyer of a crowd needs a check.
 */
import { type Limits, limitTable } from '../app/options.ts'
import type { Link, Sender } from '../link/contract.ts'
import { Semaphore } from '../std/async/semaphore.ts'
import { HeadraceError } from '../std/errors/errors.ts'

export class Authenticator {
  readonly #identify: Link['identify']
  readonly #checks: Semaphore
  readonly #waitingMax: number
  readonly #waitMsMax: number
  readonly #overloaded: HeadraceError

  /** The `identify` function must run in a place where it cannot delay commands. */
  constructor(identify: Link['identify'], limits: Pick<Limits, 'queriesMax' | 'inFlightMax' | 'waitingRoomMsMax'>) {
    this.#identify = identify
    this.#checks = new Semaphore(limits.queriesMax)
    this.#waitingMax = limits.inFlightMax
    this.#waitMsMax = limits.waitingRoomMsMax ?? limitTable.waitingRoomMsMax.default
    this.#overloaded = new HeadraceError(
      'overloaded',
      `Too many callers are waiting to be identified; queriesMax is ${limits.queriesMax}.`,
      {
        retryAfterMs: 1_000,
      },
    )
  }

  /** Returns the caller's identity. Throws 'overloaded' if the check cannot begin in time, and passes on the errors of the app's check. */
  async authenticate(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender> {
    if (this.#checks.waiting >= this.#waitingMax) throw this.#overloaded
    const arrivedAt = performance.now()
    return this.#checks.use(async () => {
      if (performance.now() - arrivedAt > this.#waitMsMax) throw this.#overloaded
      return this.#identify(headers, request)
    })
  }
}
