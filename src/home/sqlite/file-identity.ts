/** Whether a file that is open, and its log, are still what their paths name. */
import { statSync } from 'node:fs'

/** How often the file system is asked, at most, in milliseconds. */
const everyMs = 100

export class FileIdentity {
  readonly #paths: readonly string[]
  #known: readonly (string | null)[]
  #checkedAt = performance.now()

  constructor(path: string) {
    this.#paths = [path, `${path}-wal`]
    this.#known = this.#paths.map(identityOf)
  }

  /** The path whose file was deleted or replaced; null when all is well, or was a moment ago. */
  lostPath(): string | null {
    const now = performance.now()
    if (now - this.#checkedAt < everyMs) return null
    this.#checkedAt = now
    const found = this.#paths.map(identityOf)
    // A log that was not there yet is learned when it is.
    const lost = this.#paths.find((_, index) => this.#known[index] !== null && this.#known[index] !== found[index])
    this.#known = found
    return lost ?? null
  }
}

function identityOf(path: string): string | null {
  const stats = statSync(path, { throwIfNoEntry: false })
  return stats === undefined ? null : `${stats.dev}:${stats.ino}`
}
