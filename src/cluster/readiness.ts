/**
 * Why a write sent to this node would not go through, as far as home is the cause.
 *
 *   home is gone, silent    The signs of life of this node are writes, five in a
 *   or read-only            second: none has gone through for long.
 *   home refuses batches    The owner ends of that, and the next one opens home. It lasts
 *                           while owners go on ending, or the node lacks what they need.
 *   the owner has trouble   It says so with its signs of life, and the others repeat it.
 *
 * A change of the owner is none of these: callers only wait for it.
 */
import type { Census } from '../home/cluster-contract.ts'
import { lookMs, Trouble } from '../std/async/health-probe.ts'
import { detach } from '../std/async/detach.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown.ts'

/** After an owner has failed, the next one has so many milliseconds to fail, too. */
const calmMs = 2_000
/** Between two looks for what an owner lacks, in milliseconds. */
const restMs = 750
/** Longest reason that goes with a sign of life, in characters. */
const toldCharactersMax = 1_000

export interface ReadinessParts {
  /** The name of this node. */
  readonly self: string
  /** Why the last sign of life failed; null when it did not. */
  readonly missed: () => unknown
  /** Why the owner in this process cannot write; null when it can, or there is none. */
  readonly ownerTrouble: () => string | null
  /** Throws what an owner would lack. */
  readonly tryNeeds: () => Promise<void>
}

/** An owner has failed, or was found to lack something. */
interface Failure {
  readonly triesFrom: number
  /** The last one of home then. */
  readonly batch: number
}

export class Readiness {
  readonly #parts: ReadinessParts
  readonly #signs = new Trouble()
  readonly #owners = new Trouble()
  #census: Pick<Census, 'ownership' | 'nodes' | 'batch'> = { ownership: null, nodes: [], batch: 0 }
  /** Null once nothing is missing. */
  #failure: Failure | null = null
  #isTrying = false

  constructor(parts: ReadinessParts) {
    this.#parts = parts
  }

  /** This node gives signs of life from now on. */
  start(life: Lifetime): void {
    life.every(lookMs, 'idle', () => this.#look())
  }

  /** A sign of life went through. */
  heard(census: Pick<Census, 'ownership' | 'nodes' | 'batch'>): void {
    this.#census = census
    this.#signs.over()
  }

  /** An owner in this process has ended, or did not begin, and not because another node took home. */
  ownerFailed(error: unknown): void {
    this.#failed(error, calmMs)
  }

  /** What this node tells the others: it counts while home names this node. */
  get told(): string | undefined {
    return (this.#parts.ownerTrouble() ?? this.#owners.reason)?.slice(0, toldCharactersMax)
  }

  get reason(): string | null {
    if (this.#signs.reason !== null) return this.#signs.reason
    if (!this.#isOfAnother) return this.told ?? null
    const { ownership, nodes } = this.#census
    const trouble = nodes.find(({ name }) => name === ownership?.node)?.about.trouble
    return trouble === undefined ? null : `The node '${ownership?.node}', which owns home, cannot write. ${trouble}`
  }

  /** Whether home names another node. */
  get #isOfAnother(): boolean {
    const { ownership } = this.#census
    return ownership !== null && ownership.node !== this.#parts.self
  }

  #failed(error: unknown, pauseMs: number): void {
    this.#failure = { triesFrom: performance.now() + pauseMs, batch: this.#census.batch }
    this.#owners.seen(`The owner keeps failing: ${errorMessage(error)}`)
  }

  #look(): void {
    const missed = this.#parts.missed()
    this.#signs.seen(missed === null ? 'Home does not respond.' : `Home does not accept writes: ${errorMessage(missed)}`)
    const failure = this.#failure
    if (failure !== null && !this.#isTrying && performance.now() >= failure.triesFrom) detach(this.#tryNeeds(failure))
  }

  async #tryNeeds(failure: Failure): Promise<void> {
    this.#isTrying = true
    try {
      // A commit since then says more than any look.
      if (!this.#isOfAnother && this.#census.batch <= failure.batch) await this.#parts.tryNeeds()
      if (this.#failure !== failure) return
      this.#failure = null
      this.#owners.over()
    } catch (error) {
      this.#failed(error, restMs)
    } finally {
      this.#isTrying = false
    }
  }
}
