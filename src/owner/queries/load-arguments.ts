/**
 * The input and the caller of one run of a query's `load`. The schemas run again for each run, and may look up data that
 * has changed. So a load is shared only if these very arguments have the expected key, before the load and after it.
 */
import { inspect } from 'node:util'
import type { AnyQuery } from '../../app/query.ts'
import { validateCaller, validateInput } from '../../app/validate.ts'
import type { QueryMessage } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isCallerError } from '../../watch/contract.ts'

export interface LoadArguments {
  readonly value: unknown
  readonly caller: unknown
  /** Call this after `load`, because a schema may have returned an object that the app has changed since. Throws 'watch-outdated'. */
  checkKeyAgain?(): void
}

/** Unlike JSON, this text can be made of any value that a schema returns. */
const contentOf = (value: unknown): string => inspect(value, { depth: 20, maxArrayLength: null, maxStringLength: null, compact: true })

/** Throws 'watch-outdated' if the message has a `cacheKey`, and the arguments do not have that key. */
export async function loadArgumentsOf(query: AnyQuery, message: QueryMessage, timeoutMs: number): Promise<LoadArguments> {
  const { name, definition } = query
  try {
    const caller: unknown = await validateCaller(`query '${name}'`, definition.caller, message.caller, timeoutMs)
    const value: unknown = await validateInput(`query '${name}'`, definition.input, JSON.parse(message.input), timeoutMs)
    return message.cacheKey === undefined ? { value, caller } : withCheckedKey(query, message, { value, caller })
  } catch (error) {
    // Those who share a load get its error, unless the error is known to concern one caller.
    throw message.cacheKey === undefined || (HeadraceError.is(error) && isCallerError(error)) ? error : keyChanged(name)
  }
}

function withCheckedKey(
  { name, definition }: AnyQuery,
  { tenant, cacheKey }: QueryMessage,
  { value, caller }: LoadArguments,
): LoadArguments {
  const checkKey = (): void => {
    try {
      if (definition.key?.(value, { tenant, caller: caller as never }) === cacheKey) return
    } catch {
      // These arguments have no key at all.
    }
    throw keyChanged(name)
  }
  checkKey()
  // `key` may change its arguments, for example by sorting a list. They still have the key if a second call changes nothing.
  const [valueBefore, callerBefore] = [contentOf(value), contentOf(caller)]
  checkKey()
  if (contentOf(value) !== valueBefore || contentOf(caller) !== callerBefore) throw keyChanged(name)
  const checkKeyAgain = (): void => {
    // `load` may use up its input, which then has no meaningful key.
    if (contentOf(value) === valueBefore || contentOf(caller) !== callerBefore) checkKey()
  }
  return { value, caller, checkKeyAgain }
}

const keyChanged = (query: string): HeadraceError =>
  new HeadraceError(
    'watch-outdated',
    `The key of query '${query}' has changed. Open the stream again. If key or load changes its arguments, let it change a copy.`,
  )
