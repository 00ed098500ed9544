/** The cache key of a live result. */
import { inspect, isDeepStrictEqual, types } from 'node:util'
import type { AnyQuery } from '../../app/query.ts'
import type { QueryMessage } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOf } from '../../std/hash.ts'

export const liveKeyPrefix = 'live:'

const whole = { depth: 20, maxArrayLength: null, maxStringLength: null, compact: true }

/** Unlike JSON, this text can be made of any value that a schema returns. */
export const contentOf = (value: unknown): string => inspect(value, whole)

/** Most schemas return what they got. Otherwise both forms count, because a class's own form shortens a `Buffer`, but reveals a `URL`. */
function changeBySchema(text: string, output: unknown): string | null {
  if (text !== '' && isDeepStrictEqual(output, JSON.parse(text))) return null
  return contentOf(output) + inspect(output, { ...whole, customInspect: false })
}

/**
 * The outputs of the schemas count beside the message, because a schema may look up something that has changed, such as a
 * role. Throws 'app-invalid' if the caller's schema returns what cannot be compared.
 */
export function liveKeyOf({ name, definition }: AnyQuery, message: QueryMessage, input: unknown, caller: unknown): string {
  const isPublic = definition.live === 'public'
  if (!isPublic) checkComparable(name, 'caller', caller)
  const identity = isPublic
    ? null
    : [message.tenant, message.caller, definition.caller === undefined ? null : changeBySchema(message.caller, caller)]
  return liveKeyPrefix + digestOf(JSON.stringify([message.input, changeBySchema(message.input, input), identity]))
}

export function checkComparable(query: string, schema: string, output: unknown): void {
  if (!mayHideState(output, new Set())) return
  throw new HeadraceError(
    'app-invalid',
    `Query '${query}' is live, so its ${schema} schema must return plain data, without functions or instances of classes.`,
  )
}

function mayHideState(value: unknown, seen: Set<unknown>): boolean {
  if (typeof value !== 'object') return typeof value === 'function'
  if (value === null || seen.has(value) || types.isDate(value) || types.isTypedArray(value)) return false
  seen.add(value)
  const isList = Array.isArray(value) || types.isSet(value) || types.isMap(value)
  if (!isList && Object.getPrototypeOf(Object.getPrototypeOf(value) ?? Object.prototype) !== null) return true
  const members = isList ? [...value] : Object.values(Object.getOwnPropertyDescriptors(value)).map((each) => each.get ?? each.value)
  return members.some((member) => mayHideState(member, seen))
}
