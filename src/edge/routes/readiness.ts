/**
 * Whether the app takes commands, told quickly also while its owner hangs.
 *
 * An owner in a process of its own gives no answer while it waits for a disk, or is
 * started anew. Its last answer stands until that has lasted (`std/async/health-probe.ts`). It is
 * asked all the time, so that the first check after that finds the node not ready.
 */
import type { Link, Readiness } from '../../link/contract.ts'
import { Checkup } from '../../std/async/health-probe.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { late, within } from '../../std/async/timeout.ts'

/** Longest wait for a new answer where there is an old one, in milliseconds: half of what Kubernetes waits for its check. */
const newerMsMax = 500

const silent = 'The owner does not respond. It is waiting for a disk, running code that does not yield, or restarting.'

export class OwnerReadiness {
  readonly #link: Link
  readonly #timeoutMs: number
  readonly #life = new Lifetime()
  /** Null for an owner in this process: when that hangs, so does the edge. */
  readonly #checkup: Checkup | null
  #asking: { readonly at: number; readonly answer: Promise<Readiness> } | null = null
  #last: Readiness | null = null

  constructor(link: Link, isApart: boolean, timeoutMs: number) {
    this.#link = link
    this.#timeoutMs = timeoutMs
    // A refusal is an answer.
    this.#checkup = isApart ? new Checkup(this.#life, () => this.#ask().catch(() => undefined), silent) : null
  }

  /** Callers at the same time share one question, and none waits longer than the time limit. Rejects with 'not-ready'. */
  async now(): Promise<Readiness> {
    if (this.#hangs) throw new HeadraceError('not-ready', silent)
    const answer = await within(this.#ask(), this.#last === null ? this.#timeoutMs : Math.min(this.#timeoutMs, newerMsMax))
    if (answer !== late) return answer
    if (this.#last !== null) return this.#last
    if (this.#checkup === null) this.#asking = null
    throw new HeadraceError('not-ready', `The app did not report its state within ${this.#timeoutMs} ms.`)
  }

  /** Whether the last answer stands, and said so. */
  get wasReady(): boolean {
    return !this.#hangs && this.#last?.state === 'ready' && this.#last.reason === null
  }

  close(): void {
    this.#life.end()
    this.#last = null
  }

  get #hangs(): boolean {
    const isLate = this.#asking !== null && performance.now() - this.#asking.at >= this.#timeoutMs
    return isLate && this.#last !== null && this.#checkup?.reason != null
  }

  #ask(): Promise<Readiness> {
    if (this.#asking !== null) return this.#asking.answer
    const { operations } = this.#link
    const asking = { at: performance.now(), answer: operations.readiness?.() ?? operations.status() }
    const ended = (last: Readiness | null): void => {
      if (this.#asking === asking) this.#asking = null
      if (this.#checkup !== null && !this.#life.isOver) this.#last = last
    }
    this.#asking = asking
    asking.answer.then(ended, () => ended(null))
    return asking.answer
  }
}
