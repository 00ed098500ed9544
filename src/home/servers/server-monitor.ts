/**
 * Holds the only state about the health of one database server beside home. Batches read it so that they
 * do not wait for a server that is down. Readiness, the doctor, the log and the metrics read it through the owner.
 *
 *   healthy ──a batch fails on the server──> suspect ──a probe gets a response──> healthy
 *
 * No batch begins on a suspect server. Probes only read, except from a failed write until a probe has written.
 */
import { isOutOfConnections } from '../../databases/failure-contract.ts'
import { HealthProbe } from '../../std/async/health-probe.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isRetryable } from '../../std/async/retry.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { ServerHealth } from '../contract.ts'
import { tagUnavailable } from '../batch-failures.ts'

/** How long a batch waits for the first probe of a suspect server. */
const firstProbeMsMax = 1_000

export class ServerMonitor implements ServerHealth {
  readonly name: string
  readonly probeOnce: ServerHealth['probeOnce']
  readonly healthProbe: HealthProbe
  mustWrite = false
  hasRecentWrite: ServerHealth['hasRecentWrite'] = null
  /** Non-null while the server is suspect. Resolves when the first probe has ended, or has taken too long. */
  #suspect: Promise<unknown> | null = null

  constructor(name: string, probeOnce: ServerHealth['probeOnce'], lifetime: Lifetime) {
    this.name = name
    this.probeOnce = probeOnce
    this.healthProbe = new HealthProbe(lifetime, () => this.#probe(), `The database '${name}' does not respond.`)
  }

  markSuspect(): void {
    if (this.#suspect !== null) return
    const first = deferred<void>()
    this.#suspect = withTimeout(first.promise, firstProbeMsMax)
    this.mustWrite = true
    const shouldRetry = (error: unknown): boolean => {
      // A permanent refusal is a response too. The next batch receives the same refusal and handles it.
      if (!isRetryable(error) || error.code === 'epoch-outdated') return false
      first.resolve()
      return true
    }
    const clear = (): void => {
      this.#suspect = null
      first.resolve()
    }
    // A running probe began before the failure: its success proves nothing, and it may hang on a dead connection.
    detach(this.healthProbe.probeNow(shouldRetry).then(clear))
  }

  /** Throws 'engine-unavailable', with the server's name as `away` in its details, while the server is suspect. */
  async check(): Promise<void> {
    if (this.#suspect !== null) await this.#suspect
    if (this.#suspect === null) return
    const cause = this.healthProbe.error ?? null
    const message = HeadraceError.is(cause) ? cause.message : `Database '${this.name}' does not respond. Try again later.`
    throw tagUnavailable(this.name, new HeadraceError('engine-unavailable', message, { cause }))
  }

  async #probe(): Promise<void> {
    const { mustWrite, hasRecentWrite } = this
    if (this.#suspect === null && hasRecentWrite === null) return
    this.mustWrite = false
    try {
      await this.probeOnce(mustWrite)
    } catch (error) {
      this.mustWrite ||= mustWrite
      // Batches keep their connections when the server has none left for a probe.
      if (this.#suspect !== null || !isOutOfConnections(error) || hasRecentWrite?.() !== true) throw error
    }
  }
}
