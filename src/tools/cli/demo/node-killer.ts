/**
 * Kills and restarts a node at random points that are spread over a demo.
 *
 * Each kill point is a number of completed commands, so a seed gives the same points on fast and slow machines. A short
 * random delay precedes each kill, so that the kill does not always happen right after a response.
 */
import { pause } from '../../../std/async/backoff.ts'
import type { Random } from '../../../std/random.ts'

export interface Killable {
  kill(): Promise<void>
  /** Restarts the killed process. Resolves when the process is ready, with the startup time in milliseconds. */
  start(): Promise<number>
}

export interface Kill {
  /** The number of commands that had completed when the kill was triggered. */
  readonly at: number
  /** From `performance.now()`. */
  readonly killedAt: number
  /** The time from the kill until the process was ready again. */
  readonly downMs: number
}

/** Each call to `kill` kills the next process in turn. */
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
    // Divide the commands into equal parts, and kill once in each part, not too close to its start or end.
    this.#killPoints = Array.from({ length: kills }, (_, index) => Math.floor((commands * (index + 0.1 + 0.8 * random.next())) / kills))
  }

  get isDown(): boolean {
    return this.#isDown
  }

  onCompleted(count: number): void {
    while (this.#killPoints.length > 0 && count >= (this.#killPoints[0] as number)) {
      this.#killPoints.shift()
      this.#running = this.#running.then(() => this.#kill(count))
      // Prevent an unhandled rejection. The caller of `settled()` receives the error.
      this.#running.catch(() => {})
    }
  }

  /** Resolves when all kills that were triggered so far have been performed, and the node has been restarted after each. */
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
