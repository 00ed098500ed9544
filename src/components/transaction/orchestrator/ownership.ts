/**
 * Detects which orchestrator processes are alive, without comparing their clocks. Each process increments a heartbeat
 * counter in the saga log. A process is considered dead if its counter does not change for `leaseMs`, measured by the
 * observer's monotonic clock. A wrong verdict can cause a duplicate call, but epochs ensure that a run never has two
 * writers.
 *
 * - Only the time during which this process could observe the counters counts towards `leaseMs`. While the log was
 *   unavailable or this process was paused, the other processes may have been unable to send heartbeats too.
 * - Heartbeats never wait for other work of this process. They continue until the process has stopped working on its
 *   last run.
 */
import { backoffMs } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { HeartbeatAge } from '../../../std/async/heartbeat-age.ts'
import type { TransactionClock } from '../clock.ts'
import type { OwnerHeartbeat, SagaLog } from './log-contract.ts'
import type { OrchestratorLimits } from './options.ts'

export interface OwnershipOptions {
  readonly owner: string
  /**
   * The prefix that the names of this node's orchestrator processes share across restarts, up to and including the last
   * colon. Null if the `node` option is not set.
   */
  readonly nodePrefix: string | null
  readonly log: SagaLog
  readonly limits: OrchestratorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  /** Called after the runs of a dead process have been released and can be claimed. */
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

  start(): void {
    this.#hasStarted = true
    detach(this.#lifetime.track(this.#heartbeatLoop()))
  }

  /**
   * Releases this process's runs, so that other processes can take them over immediately. If the log is unavailable,
   * they must wait for `leaseMs`.
   */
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
      // After a failure, never wait longer than the normal heartbeat interval. The first process that reaches the saga log again
      // starts timing the heartbeats of the other processes, and could consider this process dead.
      await clock.pause(failures === 0 ? limits.beatMs : Math.min(limits.beatMs, retryMs), this.#lifetime.signal)
    }
  }

  /** Runs concurrently with the heartbeats, because a dead process's database session may keep its rows locked for a while. */
  async #releaseRuns(dead: readonly string[]): Promise<void> {
    const { log, onRunsReleased } = this.#options
    this.#isReleasing = true
    for (const owner of dead) {
      if (this.#lifetime.isClosed) break
      try {
        await log.leave(owner)
        onRunsReleased()
      } catch {
        // The next heartbeat detects the dead process again, and retries.
      }
    }
    this.#isReleasing = false
  }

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
      // Compare the whole process name up to its last colon. A process without a node name is called host:pid:random, and must
      // not be mistaken for a node that is named after the same host.
      const isPreviousIncarnation = owner.slice(0, owner.lastIndexOf(':') + 1) === nodePrefix
      if (isPreviousIncarnation || ageMs >= limits.leaseMs) dead.push(owner)
    }
    return dead
  }
}
