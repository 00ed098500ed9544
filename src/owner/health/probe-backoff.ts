/**
 * Ignores successful probes for a while after a real write has failed. A probe is smaller than a command and writes to
 * other tables, so it can succeed on a disk that is still too full for any command. Only a command can prove the
 * recovery, but an unready node receives no commands, so a probe must count eventually. The delay grows after each
 * false recovery.
 */

/** Each false recovery selects the next delay. The last delay applies to all further failures. */
const delaysMs = [1_000, 4_000, 16_000, 30_000]

export class ProbeBackoff {
  /** The probes that counted as a recovery since the last successful real write. */
  #acceptedProbes = 0
  #until = 0

  recordFailure(): void {
    this.#until = performance.now() + (delaysMs[this.#acceptedProbes] ?? 0)
  }

  /** A successful real write resets the delay. */
  recordWrite(): void {
    this.#acceptedProbes = 0
    this.#until = 0
  }

  /** Call this after a successful probe. Returns true if the probe counts as a recovery. */
  acceptsProbe(): boolean {
    if (performance.now() < this.#until) return false
    this.#acceptedProbes = Math.min(this.#acceptedProbes + 1, delaysMs.length - 1)
    return true
  }
}
