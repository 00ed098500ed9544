/**
 * Holds the only state about the health of one database server beside home. Batches read it so that they
 * do not wait for a server that is down. Readiness, the doctor, the log and the metrics read it through the owner.
 *
 *   healthy ──a batch fails on the server──> suspect ──a probe gets a response──> healthy
 *
 * No batch begins on a suspect server. Probes only read, except from a failed write until a probe has written.
 */
import { isCrowded } from '../../databases/failure-contract.ts'
import { Checkup } from '../../std/async/health-probe.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPassing } from '../../std/async/retry.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { within } from '../../std/async/timeout.ts'
import type { ServerHealth } from '../contract.ts'
import { markedAway } from '../batch-failures.ts'

/** How long a batch waits for the first probe of a suspect server. */
const firstProbeMsMax = 1_000

export class ServerMonitor implements ServerHealth {
  readonly name: string
  readonly reach: ServerHealth['reach']
  readonly checkup: Checkup
  mustWrite = false
  hasRecentWrite: ServerHealth['hasRecentWrite'] = null
  /** Non-null while the server is suspect. Resolves when the first probe has ended, or has taken too long. */
  #suspect: Promise<unknown> | null = null

  constructor(name: string, reach: ServerHealth['reach'], life: Lifetime) {
    this.name = name
    this.reach = reach
    this.checkup = new Checkup(life, () => this.#probe(), `The database '${name}' does not respond.`)
  }

  markSuspect(): void {
    if (this.#suspect !== null) return
    const first = deferred<void>()
    this.#suspect = within(first.promise, firstProbeMsMax)
    this.mustWrite = true
    const shouldRetry = (error: unknown): boolean => {
      // A permanent refusal is a response too. The next batch receives the same refusal and handles it.
      if (!isPassing(error) || error.code === 'epoch-outdated') return false
      first.resolve()
      return true
    }
    const clear = (): void => {
      this.#suspect = null
      first.resolve()
    }
    // A running probe began before the failure: its success proves nothing, and it may hang on a dead connection.
    detach(this.checkup.probeNow(shouldRetry).then(clear))
  }

  /** Throws 'engine-unavailable', with the server's name as `away` in its details, while the server is suspect. */
  async check(): Promise<void> {
    if (this.#suspect !== null) await this.#suspect
    if (this.#suspect === null) return
    const cause = this.checkup.error ?? null
    const message = HeadraceError.is(cause) ? cause.message : `Database '${this.name}' does not respond. Try again later.`
    throw markedAway(this.name, new HeadraceError('engine-unavailable', message, { cause }))
  }

  async #probe(): Promise<void> {
    const { mustWrite, hasRecentWrite } = this
    if (this.#suspect === null && hasRecentWrite === null) return
    this.mustWrite = false
    try {
      await this.reach(mustWrite)
    } catch (error) {
      this.mustWrite ||= mustWrite
      // Batches keep their connections when the server has none left for a probe.
      if (this.#suspect !== null || !isCrowded(error) || hasRecentWrite?.() !== true) throw error
    }
  }
}
