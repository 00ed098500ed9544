/** Names what the app checks at each moment, so that the next owner knows which input ended this one. */

/**
 * Sees what is handed to the owner: schemas and keys of the app run then, and
 * may never return. `client` names an edge, and `number` what it sent; both are
 * the same when the edge sends it again to the next owner.
 */
export interface CheckWatch {
  checks(client: number, numbers: readonly number[]): void
  /** The next of them has its turn, and all of its time: that of a command, if it is one. */
  next?(command: string | null): void
  checked(): void
  /** Whether what is checked alone keeps its name after an `await`. */
  readonly follows?: boolean
}

let checkedNow: readonly [client: number, numbers: readonly number[]] | null = null

/** Names to the watch what is checked, and then again what was: a check may need the keys of commands that wait in front. */
export function checking<T>(watch: CheckWatch | undefined, client: number, numbers: readonly number[], check: () => T): T {
  const before = checkedNow
  // Those of one message have their names already.
  if (before?.[0] === client && numbers.every((number) => before[1].includes(number))) return check()
  checkedNow = [client, numbers]
  watch?.checks(client, numbers)
  try {
    return check()
  } finally {
    checkedNow = before
    if (before === null) watch?.checked()
    else watch?.checks(...before)
  }
}

/** What was under way when the last owner ended. */
export interface PastMessages {
  /** In its batch: 'suspect'. Handed to it at that moment: 'doubted' among others, and 'guilty' alone. */
  verdict(client: number, number: number): 'suspect' | 'doubted' | 'guilty' | null
}
