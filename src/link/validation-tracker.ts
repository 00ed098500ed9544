/** Names what the app checks at each moment, so that the next owner knows which input ended this one. */

/**
 * Sees what is handed to the owner: schemas and keys of the app run then, and
 * may never return. `client` names an edge, and `number` what it sent; both are
 * the same when the edge sends it again to the next owner.
 */
export interface ValidationTracker {
  validationStarted(client: number, numbers: readonly number[]): void
  /** The next of them has its turn, and all of its time: that of a command, if it is one. */
  nextInput?(command: string | null): void
  validationEnded(): void
  /** Whether what is checked alone keeps its name after an `await`. */
  readonly tracksAsync?: boolean
}

let currentValidation: readonly [client: number, numbers: readonly number[]] | null = null

/** Names to the watch what is checked, and then again what was: a check may need the keys of commands that wait in front. */
export function trackValidation<T>(
  tracker: ValidationTracker | undefined,
  client: number,
  numbers: readonly number[],
  validate: () => T,
): T {
  const before = currentValidation
  // Those of one message have their names already.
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

/** What was under way when the last owner ended. */
export interface PreviousOwnerMessages {
  /** In its batch: 'suspect'. Handed to it at that moment: 'doubted' among others, and 'guilty' alone. */
  verdict(client: number, number: number): 'suspect' | 'doubted' | 'guilty' | null
}
