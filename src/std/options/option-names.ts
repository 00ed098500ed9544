/**
 * Finds unknown option names and builds the error message for them. This file throws nothing itself, because the HTTP
 * client also loads it and uses a different error class.
 */
import { nearestWord } from '../text/nearest-word.ts'

/** This check runs for every command, so it avoids allocating an array of names. */
export function findUnknownName(options: object, known: readonly string[]): string | undefined {
  for (const name in options) if (!known.includes(name) && Object.hasOwn(options, name)) return name
  return undefined
}

export function unknownNameMessage(owner: string, name: string, known: readonly string[]): string {
  const suggestion = nearestWord(name, known)
  return `${owner} has no option '${name}'${suggestion === null ? '.' : `; did you mean '${suggestion}'?`} Known: ${known.join(', ')}.`
}
