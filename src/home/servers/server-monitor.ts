/**
 * Tracks the health of one database server other than home, and is the only place that holds this state. Batches read
 * the state so that they do not wait for a server that is down. Readiness, the doctor, the log and the metrics read it
 * through the owner.
 *
 *   healthy ──a batch fails on the server──> suspect ──a probe gets a response──> healthy
 *
 * No batch begins on a suspect server. Probes normally only read. After a failed write, probes write until one of them
 * succeeds.
 */
import { isOutOfConnections } from '../../databases/failure-contract.ts'
import { HealthProbe } from '../../std/async/health-probe.ts'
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
  wasWritten = false
  hasRecentWrite: ServerHealth['hasRecentWrite'] = null
  /** Non-null while the server is suspect. Resolves when the first probe has finished or timed out. */
  #suspect: Promise<unknown> | null = null
  /** The last transient error of a probe since the server became suspect. */
  #cause: HeadraceError | null = null

  constructor(name: string, probeOnce: ServerHealth['probeOnce'], lifetime: Lifetime) {
    this.name = name
    this.probeOnce = probeOnce
    this.healthProbe = new HealthProbe(lifetime, () => this.#probe(), `The database '${name}' does not respond.`)
  }

  markSuspect(): void {
    if (this.#suspect !== null) return
    const first = Promise.withResolvers<void>()
    this.#suspect = withTimeout(first.promise, firstProbeMsMax)
    this.#cause = null
    this.mustWrite = true
    const shouldRetry = (error: unknown): boolean => {
      // A permanent error also shows that the server responds. The next batch gets the same error and handles it.
      if (!isRetryable(error) || error.code === 'epoch-outdated') return false
      this.#cause = error
      first.resolve()
      return true
    }
    const clear = (): void => {
      this.#suspect = null
      first.resolve()
    }
    // A running probe began before the failure, so its success proves nothing, and it may hang on a dead connection.
    detach(this.healthProbe.probeNow(shouldRetry).then(clear))
  }

  /** Throws 'engine-unavailable' while the server is suspect. The error's `details.away` is the name of the server. */
  async check(): Promise<void> {
    if (this.#suspect !== null) await this.#suspect
    if (this.#suspect === null) return
    const cause = this.#cause
    const message = cause?.message ?? `Database '${this.name}' does not respond. Try again later.`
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
      // Ignore a probe that hits the server's connection limit, as long as batches succeed on their existing connections.
      if (this.#suspect !== null || !isOutOfConnections(error) || hasRecentWrite?.() !== true) throw error
    }
  }
}
