/**
 * Kills a node at random moments of a run, spread over it, and starts it again.
 *
 * The moments are counts of answered commands, so a seed means the same on a
 * fast and on a slow machine. A short random pause follows, so that the kill
 * does not always hit the moment after an answer.
 */
import { pause } from '../../std/async/backoff.ts'
import type { Random } from '../../std/random.ts'

export interface Killable {
  kill(): Promise<void>
  /** Resolves when it is ready again, with the milliseconds that took. */
  start(): Promise<number>
}

export interface Kill {
  /** Commands that had been answered. */
  readonly at: number
  /** The time of the kill, from `performance.now()`. */
  readonly killedAt: number
  /** From the kill until commands were taken again. */
  readonly downMs: number
}

/** Several as one: each kill hits the next of them. */
export function roundRobin(targets: readonly Killable[]): Killable {
  let next = 0
  let lastKilled: Killable | undefined
  return {
    async kill() {
      lastKilled = targets[next++ % targets.length]
      await lastKilled?.kill()
    },
    start: async () => (await lastKilled?.start()) ?? 0,
  }
}

/** Longest pause between the moment and the kill, in milliseconds. */
const killJitterMsMax = 40

export class NodeKiller {
  readonly kills: Kill[] = []
  readonly #node: Killable
  readonly #random: Random
  readonly #killPoints: number[]
  #running: Promise<void> = Promise.resolve()
  #isDown = false

  constructor(node: Killable, kills: number, commands: number, random: Random) {
    this.#node = node
    this.#random = random
    // One in each equal part of the run, away from the edges of the part.
    this.#killPoints = Array.from({ length: kills }, (_, index) => Math.floor((commands * (index + 0.1 + 0.8 * random.next())) / kills))
  }

  /** True while the node is down. */
  get isDown(): boolean {
    return this.#isDown
  }

  /** Tells how many commands are answered; kills when a moment has come. */
  onCompleted(count: number): void {
    while (this.#killPoints.length > 0 && count >= (this.#killPoints[0] as number)) {
      this.#killPoints.shift()
      this.#running = this.#running.then(() => this.#kill(count))
      // Whoever waits for the end hears of the error.
      this.#running.catch(() => {})
    }
  }

  /** Resolves when every kill that has come up is made good. */
  settled(): Promise<void> {
    return this.#running
  }

  async #kill(at: number): Promise<void> {
    await pause(this.#random.next() * killJitterMsMax)
    const killedAt = performance.now()
    this.#isDown = true
    await this.#node.kill()
    await this.#node.start()
    this.#isDown = false
    this.kills.push({ at, killedAt, downMs: performance.now() - killedAt })
  }
}
