/**
 * Sends heartbeats from the owner's loop to the supervisor of its process. While the app's code runs, the supervisor
 * expects the next heartbeat within the timeout of that code. No heartbeat is expected while the owner waits for the
 * disk, or between batches.
 */
import type { BatchObserver } from '../../link/contract.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import type { Command } from '../command-state.ts'

const heartbeatEveryMs = 100

export class BatchHeartbeat {
  readonly #watch: BatchObserver | null
  /** The timeout of the app code that is running, or null if none is. */
  #timeoutMs: number | null = null
  #lastSentAt = 0

  /** `watch` is null if the process has no supervisor. */
  constructor(watch: BatchObserver | null) {
    this.#watch = watch
  }

  /**
   * Sends heartbeats for as long as the event loop is running, so that the process is not killed merely because it
   * waits for a database.
   */
  repeatDuring(lifetime: Lifetime): void {
    const watch = this.#watch
    if (watch !== null) lifetime.every(heartbeatEveryMs, 'busy', () => this.#timeoutMs !== null && watch.heartbeat(this.#timeoutMs))
  }

  begins(commands: readonly Command[], timeoutMs: number): void {
    if (this.#watch === null) return
    const callers = commands.map(({ caller }) => caller).filter((caller) => caller !== null)
    const positions = commands.filter(({ inHome }) => inHome).map(({ entry }) => entry.position)
    this.#timeoutMs = timeoutMs
    this.#watch.batchStarted(callers, positions, timeoutMs)
    this.#lastSentAt = performance.now()
  }

  /**
   * Call this before each call into the app's code, with the timeout of that call. Skips the heartbeat if one with the
   * same timeout was sent recently.
   */
  alive(timeoutMs: number): void {
    if (this.#watch === null) return
    const now = performance.now()
    if (timeoutMs === this.#timeoutMs && now - this.#lastSentAt < heartbeatEveryMs) return
    this.#lastSentAt = now
    this.#timeoutMs = timeoutMs
    this.#watch.heartbeat(timeoutMs)
  }

  /** The wait has no time limit, so no heartbeat is expected during it. */
  waitsForDisk(): void {
    this.#timeoutMs = null
    this.#watch?.commitStarted()
  }

  ended(): void {
    this.#timeoutMs = null
    this.#watch?.batchEnded()
  }
}
