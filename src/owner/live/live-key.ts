/** The cache key of a live result. */
import { inspect } from 'node:util'
import type { AnyQuery } from '../../app/query.ts'
import type { QueryMessage } from '../../link/contract.ts'
import { digestOf } from '../../std/hash.ts'

export const liveKeyPrefix = 'live:'

/** Unlike JSON, this text can be made of any value that a schema returns. */
export const contentOf = (value: unknown): string =>
  inspect(value, { depth: 20, maxArrayLength: null, maxStringLength: null, compact: true })

/** `caller` is the output of the schema. It counts beside the caller's own text, because the schema may look up a role that has changed. */
export function liveKeyOf({ definition }: AnyQuery, message: QueryMessage, caller: unknown): string {
  if (definition.live === 'public') return liveKeyPrefix + digestOf(message.input)
  const validated = definition.caller === undefined ? null : contentOf(caller)
  return liveKeyPrefix + digestOf(JSON.stringify([message.input, message.tenant, message.caller, validated]))
}
