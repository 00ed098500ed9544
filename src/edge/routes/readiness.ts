/**
 * Whether the app takes commands, told quickly also while its owner hangs.
 *
 * An owner in a process of its own gives no answer while it waits for a disk, or is
 * started anew. Its last answer stands until that has lasted (`std/async/health-probe.ts`). It is
 * asked all the time, so that the first check after that finds the node not ready.
 */
import type { Link, Readiness } from '../../link/contract.ts'
import { HealthProbe } from '../../std/async/health-probe.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'

/** Longest wait for a new answer where there is an old one, in milliseconds: half of what Kubernetes waits for its check. */
const refreshMsMax = 500

const unresponsiveMessage = 'The owner does not respond. It is waiting for a disk, running code that does not yield, or restarting.'

export class OwnerReadiness {
  readonly #link: Link
  readonly #timeoutMs: number
  readonly #lifetime = new Lifetime()
  /** Null for an owner in this process: when that hangs, so does the edge. */
  readonly #probe: HealthProbe | null
  #pending: { readonly startedAt: number; readonly result: Promise<Readiness> } | null = null
  #last: Readiness | null = null

  constructor(link: Link, isOutOfProcess: boolean, timeoutMs: number) {
    this.#link = link
    this.#timeoutMs = timeoutMs
    // A refusal is an answer.
    this.#probe = isOutOfProcess ? new HealthProbe(this.#lifetime, () => this.#request().catch(() => undefined), unresponsiveMessage) : null
  }

  /** Callers at the same time share one question, and none waits longer than the time limit. Rejects with 'not-ready'. */
  async check(): Promise<Readiness> {
    if (this.#isUnresponsive) throw new HeadraceError('not-ready', unresponsiveMessage)
    const result = await withTimeout(this.#request(), this.#last === null ? this.#timeoutMs : Math.min(this.#timeoutMs, refreshMsMax))
    if (result !== timedOut) return result
    if (this.#last !== null) return this.#last
    if (this.#probe === null) this.#pending = null
    throw new HeadraceError('not-ready', `The app did not report its state within ${this.#timeoutMs} ms.`)
  }

  /** Whether the last answer stands, and said so. */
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
    const { operations } = this.#link
    const pending = { startedAt: performance.now(), result: operations.readiness?.() ?? operations.status() }
    const onSettled = (last: Readiness | null): void => {
      if (this.#pending === pending) this.#pending = null
      if (this.#probe !== null && !this.#lifetime.isClosed) this.#last = last
    }
    this.#pending = pending
    pending.result.then(onSettled, () => onSettled(null))
    return pending.result
  }
}
