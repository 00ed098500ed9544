/**
 * The input and the caller of one run of a query's `load`. The schemas run again for each run, and may look up data that
 * has changed. So a load is shared only if these very arguments have the expected key, before the load and after it.
 */
import { type AnyQuery, isLive } from '../../app/query.ts'
import { validateCaller, validateInput } from '../../app/validate.ts'
import type { QueryMessage } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isCallerError } from '../../watch/contract.ts'
import { contentOf, liveKeyOf } from '../live/live-key.ts'

export interface LoadArguments {
  readonly value: unknown
  readonly caller: unknown
}

/** If the message has a `cacheKey`, both methods throw 'watch-outdated' for arguments with another key. */
export class ArgumentSource {
  readonly #query: AnyQuery
  readonly #message: QueryMessage
  readonly #timeoutMs: number

  constructor(query: AnyQuery, message: QueryMessage, timeoutMs: number) {
    this.#query = query
    this.#message = message
    this.#timeoutMs = timeoutMs
  }

  async create(): Promise<LoadArguments> {
    const args = await this.#runSchemas()
    if (this.#message.cacheKey === undefined) return args
    if (!this.#hasKey(args)) throw this.#keyChangedError()
    if (isLive(this.#query)) return args
    // `key` may change its arguments, for example by sorting a list. They still have the key if a second call changes nothing.
    const before = contentOf(args)
    if (!this.#hasKey(args) || contentOf(args) !== before) throw this.#keyChangedError()
    return args
  }

  /** A schema may have returned an object that the app has changed since. If only `load` has changed it, new arguments have the key. */
  async checkAfterLoad(args: LoadArguments): Promise<void> {
    if (this.#message.cacheKey === undefined || this.#hasKey(args)) return
    if (!this.#hasKey(await this.#runSchemas())) throw this.#keyChangedError()
  }

  async #runSchemas(): Promise<LoadArguments> {
    const { name, definition } = this.#query
    try {
      const caller: unknown = await validateCaller(`query '${name}'`, definition.caller, this.#message.caller, this.#timeoutMs)
      return { caller, value: await validateInput(`query '${name}'`, definition.input, JSON.parse(this.#message.input), this.#timeoutMs) }
    } catch (error) {
      // Those who share a load get its error, unless the error is known to concern one caller.
      throw this.#message.cacheKey === undefined || (HeadraceError.is(error) && isCallerError(error)) ? error : this.#keyChangedError()
    }
  }

  #hasKey({ value, caller }: LoadArguments): boolean {
    try {
      if (isLive(this.#query)) return liveKeyOf(this.#query, this.#message, value, caller) === this.#message.cacheKey
      return this.#query.definition.key?.(value, { tenant: this.#message.tenant, caller: caller as never }) === this.#message.cacheKey
    } catch {
      return false
    }
  }

  #keyChangedError(): HeadraceError {
    const remedy = isLive(this.#query)
      ? 'Its schemas must give equal results for the same request, so take the current time in load.'
      : 'key() must not depend on the process. If it changes its arguments, let it change a copy.'
    return new HeadraceError('watch-outdated', `The key of query '${this.#query.name}' has changed. Open the stream again. ${remedy}`)
  }
}
