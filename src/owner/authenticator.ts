/** Authenticates callers with the app's `identify` check. At most `queriesMax` checks run concurrently. */
import type { Link, Sender } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'

export class Authenticator {
  readonly #identify: Link['identify']
  readonly #queriesMax: number
  #running = 0

  /** The `identify` function must run in a place where it cannot delay commands. */
  constructor(identify: Link['identify'], queriesMax: number) {
    this.#identify = identify
    this.#queriesMax = queriesMax
  }

  /** Returns the caller's identity. Throws 'overloaded' if too many checks are running, and passes on the errors of the app's check. */
  async authenticate(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender> {
    if (this.#running >= this.#queriesMax)
      throw new HeadraceError('overloaded', `${this.#running} callers are being identified; queriesMax is ${this.#queriesMax}.`, {
        retryAfterMs: 1_000,
      })
    this.#running += 1
    try {
      return await this.#identify(headers, request)
    } finally {
      this.#running -= 1
    }
  }
}
