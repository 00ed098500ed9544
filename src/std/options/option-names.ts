/** Finds an unknown option and words its refusal. The client loads this file too, and throws its own class of error. */
import { nearest } from '../text/nearest-word.ts'

/** The first own property of `given` that is not in `known`. It runs for every command, so it builds no list of names. */
export function unknownName(given: object, known: readonly string[]): string | undefined {
  for (const name in given) if (!known.includes(name) && Object.hasOwn(given, name)) return name
  return undefined
}

/** The message of 'option-unknown', which suggests the nearest known name. */
export function unknownNameMessage(owner: string, name: string, known: readonly string[]): string {
  const proposal = nearest(name, known)
  return `${owner} has no option '${name}'${proposal === null ? '.' : `; did you mean '${proposal}'?`} Known: ${known.join(', ')}.`
}
