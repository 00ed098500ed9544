/**
 * Decides whether a queued command fails validation because of an outage or because of its own content.
 *
 * Schemas and key() are the app's code, and may query a database. While that database is unavailable, no command with
 * the same name can be validated, and all of these commands wait for a limited time. If a message fails validation
 * while other messages pass, the message is at fault. That failure counts as a failed attempt of the command, and the
 * usual retry limit applies.
 */
/** If all commands of one name have failed validation for this long, their failing messages are no longer retried. */
const failingMsMax = 60_000

interface CommandValidations {
  /** The number of commands with this name that have passed validation since the first such command failed it. */
  passed: number
  /** On the monotonic clock. Null if the last validation succeeded. */
  failingSince: number | null
  failedAt: number
}

export class ValidationFailures {
  /** Contains only names that have had a validation failure. */
  readonly #byCommand = new Map<string, CommandValidations>()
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

  /**
   * Returns how often the message has failed validation while other messages passed, including this failure. Returns
   * infinity if every validation has failed for longer than `failingMsMax`.
   */
  recordFailure(command: string, messageId: string, now: number): number {
    const validations = this.#byCommand.getOrInsertComputed(command, () => ({ passed: 0, failingSince: null, failedAt: now }))
    const previous = this.#byMessage.get(messageId)
    // A failure after such a long time is the start of a new outage.
    if (previous === undefined && now - validations.failedAt > failingMsMax) validations.failingSince = null
    validations.failedAt = now
    validations.failingSince ??= now
    if (now - validations.failingSince > failingMsMax) return Number.POSITIVE_INFINITY
    const { passed } = validations
    const attempts = previous === undefined ? 0 : previous.attempts + (passed > previous.passed ? 1 : 0)
    this.#byMessage.set(messageId, { attempts, passed })
    return attempts
  }

  remove(messageId: string): void {
    this.#byMessage.delete(messageId)
  }
}
