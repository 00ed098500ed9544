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
import { HeartbeatAge } from '../../std/async/heartbeat-age.ts'
import type { TransactionClock } from '../clock.ts'
import type { OwnerHeartbeat, SagaLog } from './log-contract.ts'
import type { OrchestratorLimits } from './options.ts'

export interface OwnershipOptions {
  readonly owner: string
  /** The names of our own earlier lives, up to their last colon. */
  readonly nodePrefix: string | null
  readonly log: SagaLog
  readonly limits: OrchestratorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  /** Runs of a dead process are free. */
  readonly onRunsReleased: () => void
}

export class Ownership {
  readonly owner: string
  readonly #options: OwnershipOptions
  readonly #lifetime = new Lifetime()
  #hasStarted = false
  #isReleasing = false
  #heartbeatAges = new Map<string, HeartbeatAge<number>>()

  constructor(options: OwnershipOptions) {
    this.#options = options
    this.owner = options.owner
  }

  /** Gives signs of life from now on, and frees the runs of those who give none. */
  start(): void {
    this.#hasStarted = true
    detach(this.#lifetime.track(this.#heartbeatLoop()))
  }

  /** The last sign: others need not wait then. When the log is away, they do. */
  leave(): Promise<void> {
    return this.#lifetime.close(async () => {
      await this.#lifetime.settled()
      if (this.#hasStarted) await this.#options.log.leave(this.owner).catch(() => undefined)
    })
  }

  async #heartbeatLoop(): Promise<void> {
    const { log, limits, clock, random } = this.#options
    let failures = 0
    while (!this.#lifetime.isClosed) {
      try {
        const dead = this.#findDeadOwners(await log.beat(this.owner))
        if (dead.length > 0 && !this.#isReleasing) detach(this.#lifetime.track(this.#releaseRuns(dead)))
        failures = 0
      } catch {
        failures += 1
      }
      const retryMs = backoffMs(Math.max(0, failures - 1), limits.logRetryBaseMs, limits.logRetryMaxMs, random)
      // Never later than usual: whoever comes back first looks for the others.
      await clock.pause(failures === 0 ? limits.beatMs : Math.min(limits.beatMs, retryMs), this.#lifetime.signal)
    }
  }

  /** Beside the beats: the session of a dead process may hold its rows for a while. */
  async #releaseRuns(dead: readonly string[]): Promise<void> {
    const { log, onRunsReleased } = this.#options
    this.#isReleasing = true
    for (const owner of dead) {
      if (this.#lifetime.isClosed) break
      try {
        await log.leave(owner)
        onRunsReleased()
      } catch {
        // The next beat finds it dead again.
      }
    }
    this.#isReleasing = false
  }

  /** Owners whose runs may be taken over. */
  #findDeadOwners(heartbeats: readonly OwnerHeartbeat[]): string[] {
    const { nodePrefix, limits, clock } = this.#options
    const now = clock.now()
    const previousAges = this.#heartbeatAges
    this.#heartbeatAges = new Map()
    const dead: string[] = []
    for (const { owner, beats: count } of heartbeats) {
      if (owner === this.owner) continue
      const age = previousAges.get(owner) ?? new HeartbeatAge<number>()
      const ageMs = age.observe(count, now, limits.beatMs)
      this.#heartbeatAges.set(owner, age)
      // A process without a name is host:pid:random, and a node may be named after its host.
      const isPreviousIncarnation = owner.slice(0, owner.lastIndexOf(':') + 1) === nodePrefix
      if (isPreviousIncarnation || ageMs >= limits.leaseMs) dead.push(owner)
    }
    return dead
  }
}
