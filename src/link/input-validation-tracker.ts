/**
 * Records which inputs the app is currently validating. If this owner process dies, the next owner can then identify
 * the input that caused the crash.
 */

/**
 * Validation runs the app's schemas and key functions, which may never return. `client` identifies an edge, and
 * `number` identifies a call of that edge. Both stay the same when the edge resends the call to the next owner.
 */
export interface ValidationTracker {
  validationStarted(client: number, numbers: readonly number[]): void
  /** Called before each of several inputs, so that each gets its full timeout. For a command, that command's timeout applies. */
  nextInput?(command: string | null): void
  validationEnded(): void
  /** True if a crash can be traced to the input even after an `await`. This applies only to an input that is validated alone. */
  readonly tracksAsync?: boolean
}

let currentValidation: readonly [client: number, numbers: readonly number[]] | null = null

/**
 * Runs `validate` with these calls tracked, and then restores the previously tracked calls. Validations can nest,
 * because validating a command may require the keys of commands queued before it.
 */
export function trackValidation<T>(
  tracker: ValidationTracker | undefined,
  client: number,
  numbers: readonly number[],
  validate: () => T,
): T {
  const before = currentValidation
  // An enclosing validation has already recorded the calls that arrived together.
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
