/** Asks the app who is calling, for so many callers at once as queries may run. */
import type { Link, Sender } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'

export class Authenticator {
  readonly #identify: Link['identify']
  readonly #queriesMax: number
  #running = 0

  /** `identify` runs where it holds no command up. */
  constructor(identify: Link['identify'], queriesMax: number) {
    this.#identify = identify
    this.#queriesMax = queriesMax
  }

  /** Throws 'overloaded', and what the check of the app answers instead of a caller. */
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
