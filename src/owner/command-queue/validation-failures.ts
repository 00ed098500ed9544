/**
 * Whose fault it is that a command of the queue cannot be checked.
 *
 * Schemas and key() are code of the app, and may ask a database. While that is
 * away, no command of this name can be checked, and all of them wait, for a
 * limited time. A message whose check fails although it goes through for others
 * has itself to blame: that counts as a try of the command that failed, and it has
 * as many as any other.
 */
/** How long all checks of a command may fail, in milliseconds; past it no message waits for them. */
const failingMsMax = 60_000

interface Checks {
  /** How many went through since one failed. */
  passed: number
  /** Since when none has gone through, on the monotonic clock; null when the last one did. */
  failingSince: number | null
  /** When one failed last. */
  failedAt: number
}

export class FailedChecks {
  /** By the name of the command; of those of which one has failed. */
  readonly #checks = new Map<string, Checks>()
  /** By the id of the message. */
  readonly #failed = new Map<string, { readonly tries: number; readonly passed: number }>()

  get areFailing(): boolean {
    return this.#failed.size > 0
  }

  passed(command: string, message: string): void {
    if (this.#checks.size === 0) return
    this.#failed.delete(message)
    const checks = this.#checks.get(command)
    if (checks === undefined) return
    checks.passed += 1
    checks.failingSince = null
  }

  /** How often a message has failed where others passed, this time included; without end when nothing passes for too long. */
  failed(command: string, message: string, now: number): number {
    const checks = this.#checks.get(command) ?? { passed: 0, failingSince: null, failedAt: now }
    this.#checks.set(command, checks)
    const before = this.#failed.get(message)
    // Nothing was checked for long: this is another outage.
    if (before === undefined && now - checks.failedAt > failingMsMax) checks.failingSince = null
    checks.failedAt = now
    checks.failingSince ??= now
    if (now - checks.failingSince > failingMsMax) return Number.POSITIVE_INFINITY
    const { passed } = checks
    const tries = before === undefined ? 0 : before.tries + (passed > before.passed ? 1 : 0)
    this.#failed.set(message, { tries, passed })
    return tries
  }

  /** The message is given up. */
  forget(message: string): void {
    this.#failed.delete(message)
  }
}
