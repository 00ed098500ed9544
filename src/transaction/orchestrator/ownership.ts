/**
 * Which processes live, as far as this one can see: without comparing clocks.
 * A process counts its beats in the log; one whose count stays the same for
 * `leaseMs` of our own monotonic time is taken for dead. To be wrong about that
 * costs a call that is made twice, never two writers: epochs see to that.
 *
 * - Only time in which we looked counts. While the log was away, or this process
 *   stood still, the others may have been as mute as this one.
 * - Beats wait for nothing else that this process does, and go on until its last
 *   run is left.
 */
import { backoffMs } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Silence } from '../../std/async/heartbeat-age.ts'
import type { TransactionClock } from '../clock.ts'
import type { OwnerBeat, SagaLog } from './log-contract.ts'
import type { OrchestratorLimits } from './options.ts'

export interface OwnershipOptions {
  readonly owner: string
  /** The names of our own earlier lives, up to their last colon. */
  readonly earlier: string | null
  readonly log: SagaLog
  readonly limits: OrchestratorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  /** Runs of a dead process are free. */
  readonly onFree: () => void
}

export class Ownership {
  readonly owner: string
  readonly #its: OwnershipOptions
  readonly #life = new Lifetime()
  #hasStarted = false
  #frees = false
  #seen = new Map<string, Silence<number>>()

  constructor(options: OwnershipOptions) {
    this.#its = options
    this.owner = options.owner
  }

  /** Gives signs of life from now on, and frees the runs of those who give none. */
  start(): void {
    this.#hasStarted = true
    detach(this.#life.keep(this.#beat()))
  }

  /** The last sign: others need not wait then. When the log is away, they do. */
  leave(): Promise<void> {
    return this.#life.close(async () => {
      await this.#life.settled()
      if (this.#hasStarted) await this.#its.log.leave(this.owner).catch(() => undefined)
    })
  }

  async #beat(): Promise<void> {
    const { log, limits, clock, random } = this.#its
    let failures = 0
    while (!this.#life.isOver) {
      try {
        const dead = this.#dead(await log.beat(this.owner))
        if (dead.length > 0 && !this.#frees) detach(this.#life.keep(this.#free(dead)))
        failures = 0
      } catch {
        failures += 1
      }
      const retryMs = backoffMs(Math.max(0, failures - 1), limits.logRetryBaseMs, limits.logRetryMaxMs, random)
      // Never later than usual: whoever comes back first looks for the others.
      await clock.pause(failures === 0 ? limits.beatMs : Math.min(limits.beatMs, retryMs), this.#life.signal)
    }
  }

  /** Beside the beats: the session of a dead process may hold its rows for a while. */
  async #free(dead: readonly string[]): Promise<void> {
    const { log, onFree } = this.#its
    this.#frees = true
    for (const owner of dead) {
      if (this.#life.isOver) break
      try {
        await log.leave(owner)
        onFree()
      } catch {
        // The next beat finds it dead again.
      }
    }
    this.#frees = false
  }

  /** Owners whose runs may be taken over. */
  #dead(beats: readonly OwnerBeat[]): string[] {
    const { earlier, limits, clock } = this.#its
    const now = clock.now()
    const before = this.#seen
    this.#seen = new Map()
    const dead: string[] = []
    for (const { owner, beats: count } of beats) {
      if (owner === this.owner) continue
      const silence = before.get(owner) ?? new Silence<number>()
      const ms = silence.look(count, now, limits.beatMs)
      this.#seen.set(owner, silence)
      // A process without a name is host:pid:random, and a node may be named after its host.
      const wasMe = owner.slice(0, owner.lastIndexOf(':') + 1) === earlier
      if (wasMe || ms >= limits.leaseMs) dead.push(owner)
    }
    return dead
  }
}
