/**
 * Reports whether the app accepts commands, and responds quickly even while the owner hangs.
 *
 * An owner in a separate process does not respond while it waits for a disk or restarts. Its last response stays valid
 * until the owner has been unresponsive for some time (see `std/async/health-probe.ts`). The owner is polled
 * continuously, so the first check after that time already reports the node as not ready.
 */
import type { Link, Readiness } from '../../link/contract.ts'
import { HealthProbe } from '../../std/async/health-probe.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'

/** How long to wait for a fresh result if an earlier result is available. This is half of the timeout of a Kubernetes probe. */
const refreshMsMax = 500

const unresponsiveMessage = 'The owner does not respond. It is waiting for a disk, running code that does not yield, or restarting.'

export class OwnerReadiness {
  readonly #link: Link
  readonly #timeoutMs: number
  readonly #lifetime = new Lifetime()
  /** Polls the owner. Null if the owner runs in this process, because the edge then hangs whenever the owner hangs. */
  readonly #probe: HealthProbe | null
  #pending: { readonly startedAt: number; readonly result: Promise<Readiness> } | null = null
  #last: Readiness | null = null

  constructor(link: Link, isOutOfProcess: boolean, timeoutMs: number) {
    this.#link = link
    this.#timeoutMs = timeoutMs
    // An error from the owner also shows that the owner is responsive, so the probe counts it as a success.
    this.#probe = isOutOfProcess ? new HealthProbe(this.#lifetime, () => this.#request().catch(() => undefined), unresponsiveMessage) : null
  }

  /** Concurrent calls share one request, and no call waits longer than the timeout. Rejects with 'not-ready'. */
  async check(): Promise<Readiness> {
    if (this.#isUnresponsive) throw new HeadraceError('not-ready', unresponsiveMessage)
    const result = await withTimeout(this.#request(), this.#last === null ? this.#timeoutMs : Math.min(this.#timeoutMs, refreshMsMax))
    if (result !== timedOut) return result
    if (this.#last !== null) return this.#last
    if (this.#probe === null) this.#pending = null
    throw new HeadraceError('not-ready', `The app did not report its state within ${this.#timeoutMs} ms.`)
  }

  /** True if the owner's last response reported it as ready, and that response is still valid. */
  get wasReady(): boolean {
    return !this.#isUnresponsive && this.#last?.state === 'ready' && this.#last.reason === null
  }

  close(): void {
    this.#lifetime.end()
    this.#last = null
  }

  get #isUnresponsive(): boolean {
    const isLate = this.#pending !== null && performance.now() - this.#pending.startedAt >= this.#timeoutMs
    return isLate && this.#last !== null && this.#probe?.reason != null
  }

  #request(): Promise<Readiness> {
    if (this.#pending !== null) return this.#pending.result
    const pending = { startedAt: performance.now(), result: this.#link.operations.readiness() }
    const onSettled = (last: Readiness | null): void => {
      if (this.#pending === pending) this.#pending = null
      if (this.#probe !== null && !this.#lifetime.isClosed) this.#last = last
    }
    this.#pending = pending
    pending.result.then(onSettled, () => onSettled(null))
    return pending.result
  }
}
