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

interface CommandValidations {
  /** How many went through since one failed. */
  passed: number
  /** Since when none has gone through, on the monotonic clock; null when the last one did. */
  failingSince: number | null
  /** When one failed last. */
  failedAt: number
}

export class ValidationFailures {
  /** By the name of the command; of those of which one has failed. */
  readonly #byCommand = new Map<string, CommandValidations>()
  /** By the id of the message. */
  readonly #byMessage = new Map<string, { readonly attempts: number; readonly passed: number }>()

  get hasFailures(): boolean {
    return this.#byMessage.size > 0
  }

  recordSuccess(command: string, messageId: string): void {
    if (this.#byCommand.size === 0) return
    this.#byMessage.delete(messageId)
    const validations = this.#byCommand.get(command)
    if (validations === undefined) return
    validations.passed += 1
    validations.failingSince = null
  }

  /** How often a message has failed where others passed, this time included; without end when nothing passes for too long. */
  recordFailure(command: string, messageId: string, now: number): number {
    const validations = this.#byCommand.get(command) ?? { passed: 0, failingSince: null, failedAt: now }
    this.#byCommand.set(command, validations)
    const previous = this.#byMessage.get(messageId)
    // Nothing was checked for long: this is another outage.
    if (previous === undefined && now - validations.failedAt > failingMsMax) validations.failingSince = null
    validations.failedAt = now
    validations.failingSince ??= now
    if (now - validations.failingSince > failingMsMax) return Number.POSITIVE_INFINITY
    const { passed } = validations
    const attempts = previous === undefined ? 0 : previous.attempts + (passed > previous.passed ? 1 : 0)
    this.#byMessage.set(messageId, { attempts, passed })
    return attempts
  }

  /** The message is given up. */
  remove(messageId: string): void {
    this.#byMessage.delete(messageId)
  }
}
