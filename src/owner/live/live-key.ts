/** The cache key of a live result. */
import { inspect } from 'node:util'
import type { AnyQuery } from '../../app/query.ts'
import type { QueryMessage } from '../../link/contract.ts'
import { digestOf } from '../../std/hash.ts'

export const liveKeyPrefix = 'live:'

/** Unlike JSON, this text can be made of any value that a schema returns. */
export const contentOf = (value: unknown): string =>
  inspect(value, { depth: 20, maxArrayLength: null, maxStringLength: null, compact: true })

/**
 * The outputs of the schemas count beside the texts, because a schema may look up something that has changed, such as a
 * role. `lookedUp` is the output of an asynchronous input schema. Any other input may have the current time as a default.
 */
export function liveKeyOf({ definition }: AnyQuery, message: QueryMessage, caller: unknown, lookedUp: unknown): string {
  const parts: unknown[] = [message.input, lookedUp === undefined ? null : contentOf(lookedUp)]
  if (definition.live !== 'public') parts.push(message.tenant, message.caller, definition.caller === undefined ? null : contentOf(caller))
  return liveKeyPrefix + digestOf(JSON.stringify(parts))
}
