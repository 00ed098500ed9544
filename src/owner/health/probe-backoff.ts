/**
 * Ignores successful probes for a while after a real write has failed. A probe is smaller than a command and writes to
 * other tables, so it can succeed on a disk that is still too full for any command. Only a command can prove the
 * recovery, but an unready node receives no commands, so a probe must count eventually. The delay grows after each
 * false recovery.
 */

/**
 * How long successful health probes are ignored after a write has failed, in milliseconds. Each time that a probe has
 * wrongly indicated a recovery, the next longer delay in this list is used. The last delay applies to all further
 * failures.
 */
const delaysMs = [1_000, 4_000, 16_000, 30_000]

export class ProbeBackoff {
  /** The number of times that a successful health probe was taken as proof that writes work again, since the last successful real write. */
  #acceptedProbes = 0
  #until = 0

  recordFailure(): void {
    this.#until = performance.now() + (delaysMs[this.#acceptedProbes] ?? 0)
  }

  /**
   * Records that a real write, as opposed to a health probe, has succeeded. This resets the delay during which
   * successful probes are ignored.
   */
  recordWrite(): void {
    this.#acceptedProbes = 0
    this.#until = 0
  }

  /** Call this after a health probe has succeeded. Returns true if the probe counts as a recovery from an earlier write failure. */
  acceptsProbe(): boolean {
    if (performance.now() < this.#until) return false
    this.#acceptedProbes = Math.min(this.#acceptedProbes + 1, delaysMs.length - 1)
    return true
  }
}
