/**
 * Which databases on servers are away, so that no batch waits for one of them while
 * others could be applied.
 *
 *   there ──a batch on it fails──> doubted ──no answer──> away
 *     ▲─────────────── it answers ────┴────────────────────┘
 */
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { insist, isPassing } from '../../std/async/retry.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { within } from '../../std/async/timeout.ts'
import { markedAway } from '../batch-failures.ts'

/** How long a batch waits for the first answer of a database that is doubted, in milliseconds. */
const answerMsMax = 1_000
/** Pauses between two questions, in milliseconds. */
const askPauses = { baseMs: 5, maxMs: 100 }

interface Doubt {
  /** Resolves when the first question has ended, or has taken too long. */
  readonly asked: Promise<unknown>
  /** What it said last. */
  reason: HeadraceError | null
}

export class Presence {
  readonly #ask: (name: string) => Promise<void>
  readonly #life: Lifetime
  readonly #doubts = new Map<string, Doubt>()

  /** `ask` resolves when a batch could begin on the database. */
  constructor(ask: (name: string) => Promise<void>, life: Lifetime) {
    this.#ask = ask
    this.#life = life
  }

  /** Asks a database beside the batches, until it answers. */
  doubt(name: string): void {
    if (this.#doubts.has(name) || this.#life.isOver) return
    const first = deferred<void>()
    const doubt: Doubt = { asked: within(first.promise, answerMsMax), reason: null }
    this.#doubts.set(name, doubt)
    const passes = (error: unknown): boolean => {
      // A refusal is an answer, too: the next batch meets it.
      if (!isPassing(error) || error.code === 'epoch-outdated') return false
      doubt.reason = error
      first.resolve()
      return true
    }
    const over = (): void => {
      this.#doubts.delete(name)
      first.resolve()
    }
    detach(insist(() => this.#ask(name), { ...askPauses, passes, signal: this.#life.signal }).then(over, over))
  }

  /** Throws 'engine-unavailable', with the name as `away` among its details, while a database does not answer. */
  async check(name: string): Promise<void> {
    const doubt = this.#doubts.get(name)
    if (doubt === undefined) return
    await doubt.asked
    if (!this.#doubts.has(name)) return
    const message = doubt.reason?.message ?? `Database '${name}' does not respond. Try again later.`
    throw markedAway(name, new HeadraceError('engine-unavailable', message, { cause: doubt.reason }))
  }
}
