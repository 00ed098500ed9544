/** Finds an unknown option and words its refusal. The client loads this file too, and throws its own class of error. */
import { nearestWord } from '../text/nearest-word.ts'

/** The first own property of `options` that is not in `known`. It runs for every command, so it builds no list of names. */
export function findUnknownName(options: object, known: readonly string[]): string | undefined {
  for (const name in options) if (!known.includes(name) && Object.hasOwn(options, name)) return name
  return undefined
}

/** The message of 'option-unknown', which suggests the nearest known name. */
export function unknownNameMessage(owner: string, name: string, known: readonly string[]): string {
  const suggestion = nearestWord(name, known)
  return `${owner} has no option '${name}'${suggestion === null ? '.' : `; did you mean '${suggestion}'?`} Known: ${known.join(', ')}.`
}
