/**
 * Decides whether a queued command fails validation because of an outage or because of its own content.
 *
 * Schemas and key() are the app's code, and may query a database. While that database is unavailable, no command with
 * the same name can be validated, and all of these commands wait for a limited time. If a message fails validation
 * while other messages pass, the message is at fault. That failure counts as a failed attempt of the command, and the
 * usual retry limit applies.
 */
/**
 * How long all commands with the same name may fail validation without a single success, in milliseconds. After this
 * time, the queued messages that fail validation are no longer retried.
 */
const failingMsMax = 60_000

interface CommandValidations {
  /** The number of commands with this name that have passed validation since the first such command failed it. */
  passed: number
  /**
   * The time since which every command with this name has failed validation, on the monotonic clock. Null if the last
   * validation succeeded.
   */
  failingSince: number | null
  /** The time of the most recent failure. */
  failedAt: number
}

export class ValidationFailures {
  /** The validation history of each command name. Contains only names that have had a validation failure. */
  readonly #byCommand = new Map<string, CommandValidations>()
  /** The messages that are failing validation, keyed by message id. */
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
   * Records a failed validation. Returns how often the message has failed validation while other messages passed,
   * including this failure. Returns infinity if every validation has failed for longer than `failingMsMax`.
   */
  recordFailure(command: string, messageId: string, now: number): number {
    const validations = this.#byCommand.get(command) ?? { passed: 0, failingSince: null, failedAt: now }
    this.#byCommand.set(command, validations)
    const previous = this.#byMessage.get(messageId)
    // No command with this name has failed validation for a long time, so treat this failure as the start of a new outage.
    if (previous === undefined && now - validations.failedAt > failingMsMax) validations.failingSince = null
    validations.failedAt = now
    validations.failingSince ??= now
    if (now - validations.failingSince > failingMsMax) return Number.POSITIVE_INFINITY
    const { passed } = validations
    const attempts = previous === undefined ? 0 : previous.attempts + (passed > previous.passed ? 1 : 0)
    this.#byMessage.set(messageId, { attempts, passed })
    return attempts
  }

  /** Stops tracking a message that will not be retried. */
  remove(messageId: string): void {
    this.#byMessage.delete(messageId)
  }
}
