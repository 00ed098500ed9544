/** Gives this node's signs of life, and hears those of the others: now and then, and at once when the owner is looked for. */
import type { Census, NodeAbout, SharedHome } from '../home/cluster-contract.ts'
import { type Deferred, deferred } from '../std/async/deferred.ts'
import { detach, tellDefect } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Wakeup } from '../std/async/wakeup.ts'
import { type Moment, now } from './response-age.ts'
import { MissedNodes } from './missing-nodes.ts'
import type { Proofs } from './peer-challenge.ts'
import { Signs } from './failure-detector.ts'

/** Between two signs of life, and while the owner is looked for, in milliseconds. */
const beatMs = 200
const hurryMs = 25

export interface BeatsParts {
  readonly home: SharedHome
  readonly proofs: Proofs
  readonly about: () => NodeAbout
  /** This node was as home says at some time since `asked`. */
  readonly heard: (census: Census, asked: Moment) => void
  /** Whether there is a reason not to wait. */
  readonly hurry: () => boolean
}

export class Beats {
  readonly signs = new Signs()
  readonly missed = new MissedNodes()
  readonly #parts: BeatsParts
  readonly #life = new Lifetime()
  readonly #wakeup = new Wakeup()
  #census: Census
  /** Who waits for the next look. */
  #next: Deferred<boolean> | null = null
  /** Why home did not answer; null when it did. */
  trouble: unknown = null
  /** When home answered last, on the monotonic clock. */
  heardAt = 0

  /** This node has joined. */
  static async begin(parts: BeatsParts): Promise<Beats> {
    return new Beats(parts, await parts.home.beat(parts.about()))
  }

  private constructor(parts: BeatsParts, census: Census) {
    this.#parts = parts
    this.#census = census
    this.#hear(census)
  }

  get proofs(): Proofs {
    return this.#parts.proofs
  }

  get census(): Census {
    return this.#census
  }

  start(): void {
    detach(this.#run())
  }

  /** Looks as soon as the look under way has ended. */
  look(): void {
    this.#wakeup.wake()
  }

  /** Looks, and tells whether home has answered a look that began after this call. Never resolves after `stop`. */
  answers(): Promise<boolean> {
    this.look()
    this.#next ??= deferred()
    return this.#next.promise
  }

  stop(): void {
    this.#life.end()
  }

  async #run(): Promise<void> {
    const { signal } = this.#life
    for (;;) {
      await this.#wakeup.wait({ signal, ms: this.#parts.hurry() ? hurryMs : beatMs })
      if (signal.aborted) return
      const waiting = this.#next
      this.#next = null
      // A node without signs of life is taken for gone.
      await this.#beat().catch(tellDefect)
      waiting?.resolve(this.trouble === null)
    }
  }

  #hear(census: Census): void {
    this.signs.hear(census)
    this.heardAt = performance.now()
    this.missed.hear(census, this.signs)
    if (this.proofs.hear(census)) this.look()
  }

  async #beat(): Promise<void> {
    const { home, about, heard } = this.#parts
    const asked = now()
    try {
      this.#census = await home.beat(about())
      this.trouble = null
      this.#hear(this.#census)
    } catch (error) {
      this.trouble = error
      this.signs.miss()
      return
    }
    if (!this.#life.isOver) heard(this.#census, asked)
  }
}
