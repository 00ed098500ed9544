/**
 * Records which inputs the app is currently validating. If this owner process dies, the next owner can then identify
 * the input that caused the crash.
 */

/**
 * Observes the validation of calls that are passed to the owner. Validation runs the app's schemas and key functions,
 * which may never return. `client` identifies an edge, and `number` identifies a call of that edge. Both stay the same
 * when the edge resends the call to the next owner.
 */
export interface ValidationTracker {
  validationStarted(client: number, numbers: readonly number[]): void
  /**
   * Called before each input is validated when several inputs are validated together, so that each input gets its full
   * validation timeout. For the input of a command, the timeout of that command applies.
   */
  nextInput?(command: string | null): void
  validationEnded(): void
  /**
   * True if a crash can still be traced to the input that is being validated, even after the validation code has passed
   * an `await`. This applies only to an input that is validated alone.
   */
  readonly tracksAsync?: boolean
}

let currentValidation: readonly [client: number, numbers: readonly number[]] | null = null

/**
 * Runs `validate`, and tells the tracker which calls from an edge are being validated, so that a crash can be traced to
 * its input. Then restores the previously tracked calls. Validations can nest, because validating a command may require
 * computing the keys of commands queued before it.
 */
export function trackValidation<T>(
  tracker: ValidationTracker | undefined,
  client: number,
  numbers: readonly number[],
  validate: () => T,
): T {
  const before = currentValidation
  // Skip recording that these calls are being validated if an enclosing validation has already recorded it. That is the case for
  // calls that arrived together.
  if (before?.[0] === client && numbers.every((number) => before[1].includes(number))) return validate()
  currentValidation = [client, numbers]
  tracker?.validationStarted(client, numbers)
  try {
    return validate()
  } finally {
    currentValidation = before
    if (before === null) tracker?.validationEnded()
    else tracker?.validationStarted(...before)
  }
}

/** The calls that the previous owner was processing when it terminated. */
export interface PreviousOwnerMessages {
  /**
   * Returns the call's role in the previous owner's crash, or null if it had none.
   * - 'suspect': the call was in the running batch.
   * - 'doubted': the call was being validated, but is not proven to be the cause.
   * - 'guilty': the call was being validated alone, so it caused the crash.
   */
  verdict(client: number, number: number): 'suspect' | 'doubted' | 'guilty' | null
}
