/** Describes where an error comes from, for an operator. Callers never receive the description. */
import { pathToFileURL } from 'node:url'
import { sep } from 'node:path'
import { errorMessage, fieldOf, isError, textFieldOf } from '../../std/errors/thrown-values.ts'

const causesMax = 3
const framesMax = 5
const lineCharactersMax = 200

/** The folder of Headrace's own code, read from the stack of an error made here. Undefined if that code was bundled with the app. */
const ownFolder = /((?:file:\/\/)?(?:\/|\w:\\)[^(\n]*[\\/])(?:owner.failures.error-origin\.[jt]s|(?<=dist.)bundle[\\/])/.exec(
  new Error('here').stack?.split('\n')[1] ?? '',
)?.[1]
const foreignPlaces = [
  'node_modules',
  '(node:',
  'at node:',
  'at async node:',
  ...(ownFolder === undefined ? [] : [ownFolder.replace('file://', '')]),
]
const workingFolder = process.cwd().endsWith(sep) ? null : process.cwd() + sep

/**
 * Returns the error's class, its causes, and the first stack frames in the app's code, one per line. The frames come
 * from the innermost cause that has any. Returns null if the value is not an error. Never throws.
 */
export function originOf(thrown: unknown): string | null {
  if (!isError(thrown)) return null
  const causes: unknown[] = []
  for (let cause = fieldOf(thrown, 'cause'); cause != null && causes.length < causesMax; cause = fieldOf(cause, 'cause')) causes.push(cause)
  const frames = [thrown, ...causes].map(appFramesOf).findLast(({ length }) => length > 0) ?? []
  const causeLines = causes.map((cause) => `Caused by ${classOf(cause)}: ${errorMessage(cause, lineCharactersMax).replace(/\s+/g, ' ')}`)
  return [classOf(thrown), ...causeLines, ...frames].map((line) => line.slice(0, lineCharactersMax)).join('\n')
}

const classOf = (error: unknown): string => textFieldOf(fieldOf(error, 'constructor'), 'name') || 'Error'

function appFramesOf(error: unknown): string[] {
  return textFieldOf(error, 'stack')
    .split('\n')
    .filter((line) => /^ {4}at .*:\d+\)?$/.test(line) && !foreignPlaces.some((place) => line.includes(place)))
    .slice(0, framesMax)
    .map((line) => (workingFolder === null ? line : line.replace(pathToFileURL(workingFolder).href, '').replace(workingFolder, '')).trim())
}
