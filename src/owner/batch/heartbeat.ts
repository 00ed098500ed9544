/**
 * The signs of life that the loop gives to whoever watches its process. While code
 * of the app runs, the next sign is due within the time that this code was given.
 * While the disk is waited for, and between batches, none is due.
 */
import type { BatchWatch } from '../../link/contract.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import type { Command } from '../command.ts'

/** A sign of life is sent when the last one is as old as this, in milliseconds. */
const signEveryMs = 100

export class BatchSigns {
  readonly #watch: BatchWatch | null
  /** While the app is called: the time that it was given, in milliseconds. */
  #givenMs: number | null = null
  #signedAt = 0

  /** `watch` is null when nobody watches. */
  constructor(watch: BatchWatch | null) {
    this.#watch = watch
  }

  /** Gives signs as long as the event loop turns: a wait for a database is no reason to end the process. */
  repeatDuring(life: Lifetime): void {
    const watch = this.#watch
    if (watch !== null) life.every(signEveryMs, 'busy', () => this.#givenMs !== null && watch.alive(this.#givenMs))
  }

  begins(commands: readonly Command[], ms: number): void {
    if (this.#watch === null) return
    const callers = commands.map(({ caller }) => caller).filter((caller) => caller !== null)
    const positions = commands.filter(({ inHome }) => inHome).map(({ entry }) => entry.position)
    this.#givenMs = ms
    this.#watch.begins(callers, positions, ms)
    this.#signedAt = performance.now()
  }

  /** Before each call of the app's code, with the time that it may take. */
  alive(ms: number): void {
    if (this.#watch === null) return
    const now = performance.now()
    if (ms === this.#givenMs && now - this.#signedAt < signEveryMs) return
    this.#signedAt = now
    this.#givenMs = ms
    this.#watch.alive(ms)
  }

  /** What follows takes as long as the disk needs. */
  waitsForDisk(): void {
    this.#givenMs = null
    this.#watch?.commits()
  }

  ended(): void {
    this.#givenMs = null
    this.#watch?.ended()
  }
}
