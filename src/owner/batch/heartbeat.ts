/**
 * The signs of life that the loop gives to whoever watches its process. While code
 * of the app runs, the next sign is due within the time that this code was given.
 * While the disk is waited for, and between batches, none is due.
 */
import type { BatchObserver } from '../../link/contract.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import type { Command } from '../command.ts'

/** A sign of life is sent when the last one is as old as this, in milliseconds. */
const heartbeatEveryMs = 100

export class BatchHeartbeat {
  readonly #watch: BatchObserver | null
  /** While the app is called: the time that it was given, in milliseconds. */
  #timeoutMs: number | null = null
  #lastSentAt = 0

  /** `watch` is null when nobody watches. */
  constructor(watch: BatchObserver | null) {
    this.#watch = watch
  }

  /** Gives signs as long as the event loop turns: a wait for a database is no reason to end the process. */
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

  /** Before each call of the app's code, with the time that it may take. */
  alive(timeoutMs: number): void {
    if (this.#watch === null) return
    const now = performance.now()
    if (timeoutMs === this.#timeoutMs && now - this.#lastSentAt < heartbeatEveryMs) return
    this.#lastSentAt = now
    this.#timeoutMs = timeoutMs
    this.#watch.heartbeat(timeoutMs)
  }

  /** What follows takes as long as the disk needs. */
  waitsForDisk(): void {
    this.#timeoutMs = null
    this.#watch?.commitStarted()
  }

  ended(): void {
    this.#timeoutMs = null
    this.#watch?.batchEnded()
  }
}
