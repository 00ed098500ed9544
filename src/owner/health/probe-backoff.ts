/**
 * For how long a trial that succeeds does not count, after a real write has failed. A trial is
 * smaller than a command and goes to other tables, so it may fit where no command does. Only a
 * command can show that, and a node that is not ready gets none: so it says yes at last, but
 * later each time that the trial was wrong.
 */

/** In milliseconds; the last one stands for all further times. */
const delaysMs = [1_000, 4_000, 16_000, 30_000]

export class ProbeBackoff {
  /** Times that a trial has ended the trouble since the last real write. */
  #acceptedProbes = 0
  #until = 0

  recordFailure(): void {
    this.#until = performance.now() + (delaysMs[this.#acceptedProbes] ?? 0)
  }

  /** A real write went through. */
  recordWrite(): void {
    this.#acceptedProbes = 0
    this.#until = 0
  }

  /** A trial went through. Whether that ends the trouble. */
  acceptsProbe(): boolean {
    if (performance.now() < this.#until) return false
    this.#acceptedProbes = Math.min(this.#acceptedProbes + 1, delaysMs.length - 1)
    return true
  }
}
