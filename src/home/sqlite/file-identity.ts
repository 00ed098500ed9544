/** Detects that an open SQLite file or its WAL has been deleted or replaced. */
import { statSync } from 'node:fs'

/** The minimum interval between two checks of the file system, in milliseconds. */
const everyMs = 100

export class FileIdentity {
  readonly #paths: readonly string[]
  #known: readonly (string | null)[]
  #checkedAt = performance.now()

  constructor(path: string) {
    this.#paths = [path, `${path}-wal`]
    this.#known = this.#paths.map(identityOf)
  }

  /**
   * Returns the path whose file was deleted or replaced. Returns null if no file has changed, or if the last check was
   * less than `everyMs` ago.
   */
  lostPath(): string | null {
    const now = performance.now()
    if (now - this.#checkedAt < everyMs) return null
    this.#checkedAt = now
    const found = this.#paths.map(identityOf)
    // Do not report a WAL file as lost if it did not exist at the last check. Its identity (device and inode number) is recorded
    // once the file appears.
    const lost = this.#paths.find((_, index) => this.#known[index] !== null && this.#known[index] !== found[index])
    this.#known = found
    return lost ?? null
  }
}

function identityOf(path: string): string | null {
  const stats = statSync(path, { throwIfNoEntry: false })
  return stats === undefined ? null : `${stats.dev}:${stats.ino}`
}
