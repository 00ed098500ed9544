/** A full disk does not pass in the time that a caller waits: callers are refused at once, and the node is not ready, until a write goes through. */
import type { Home } from '../home/contract.ts'
import { HeadraceError } from '../std/errors.ts'
import { isFatal, isOfTemporaryFile } from './judgement.ts'

export class Impairment {
  /** Why home takes no writes for now; null when it does. */
  reason: HeadraceError | null = null

  writeFailed(error: HeadraceError): void {
    if (error.code === 'disk-full' && !isOfTemporaryFile(error))
      this.reason = new HeadraceError(error.code, error.message, { retryAfterMs: 1_000, cause: error })
  }

  written(): void {
    this.reason = null
  }

  /** Finds out whether home takes writes again. Throws what ends the owner. */
  async probe(home: Pick<Home, 'probe'>): Promise<void> {
    if (this.reason === null) return
    try {
      await home.probe()
      this.written()
    } catch (error) {
      if (isFatal(error) || !HeadraceError.is(error)) throw error
      this.writeFailed(error)
    }
  }
}
