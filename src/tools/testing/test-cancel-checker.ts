/**
 * Fails a test in which a cancel misses a follow-up in another partition. Unlike the sampler of a running app
 * (`owner/follow-ups/cancel-sampler.ts`), it looks up every name, and uses no clock. The test app instead begins no batch
 * during the lookups, so that a follow-up is neither stored nor applied between a cancel and its lookup.
 */
import type { Finding } from '../../link/doctor-report-contract.ts'
import { type CancelChecker, type FindNamed, missedCancelFinding, type PlainCancel } from '../../owner/follow-ups/cancel-sampler.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

export class TestCancelChecker implements CancelChecker {
  /** The first missed cancel that has not been thrown yet. */
  readonly findings: Finding[] = []
  /** Resolves when the lookups of all cancels so far have ended. Null if there are none. */
  lookups: Promise<void> | null = null
  readonly #findNamed: FindNamed

  constructor(findNamed: FindNamed) {
    this.#findNamed = findNamed
  }

  check(cancel: PlainCancel): void {
    const lookups = this.#lookUp(cancel, this.lookups).finally(() => {
      if (this.lookups === lookups) this.lookups = null
    })
    this.lookups = lookups
  }

  async #lookUp(cancel: PlainCancel, earlier: Promise<void> | null): Promise<void> {
    await earlier
    for (const name of cancel.names) {
      if (this.findings.length > 0) return
      const missed = missedCancelFinding(cancel, name, await this.#findNamed(name).catch(() => []))
      if (missed !== null) this.findings.push(missed)
    }
  }

  throwIfMissed(): void {
    const missed = this.findings.pop()
    if (missed !== undefined)
      throw new HeadraceError('cancel-missed', `${missed.found} ${missed.remedy}`, { details: { ...missed.details } })
  }
}
