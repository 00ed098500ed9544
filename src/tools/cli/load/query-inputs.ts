/**
 * Generates the query parameters of a load run in the same way as the command inputs, and counts how often each set of
 * parameters (a key) was generated.
 */
import { parseJson } from '../../../std/json/parse-json.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import type { KeyCounts } from './cache-statistics.ts'
import type { QueryDescription } from './preflight.ts'
import type { NextInput } from './inputs.ts'

/** With more distinct keys, the report makes no cache prediction. */
const keysMax = 500_000

export class QueryInputs {
  readonly #query: QueryDescription
  readonly #source: NextInput
  readonly #counts = new Map<string, { reads: number; writes: number }>()
  #hasOverflowed = false

  /** `source` returns the input of query `index`. The query's parameters are taken from the fields of that input. */
  constructor(query: QueryDescription, source: NextInput) {
    this.#query = query
    this.#source = source
  }

  /** Returns the parameters of query `index` as a URL query string, or null if there are no more inputs. */
  next(index: number): string | null | Promise<string | null> {
    const input = this.#source(index)
    return input instanceof Promise ? input.then((text) => this.#recordRead(text)) : this.#recordRead(input)
  }

  #recordRead(input: string | null): string | null {
    if (input === null) return null
    const queryString = this.#toQueryString(input)
    if (queryString === null)
      throw new CliError(
        exitCodes.usage,
        'query-parameters',
        `An input lacks parameters that '${this.#query.name}' requires: ${(this.#query.required ?? []).join(', ')}.`,
      )
    this.#count(queryString, 'reads')
    return queryString
  }

  /** If a command's input contains the query's parameters, the command counts as a write to that key. */
  recordWrite(input: string): void {
    if (this.#hasOverflowed) return
    const queryString = this.#toQueryString(input)
    if (queryString !== null) this.#count(queryString, 'writes')
  }

  /** Null if there were too many keys to count. */
  get keyCounts(): readonly KeyCounts[] | null {
    return this.#hasOverflowed ? null : [...this.#counts.values()]
  }

  #count(queryString: string, counter: 'reads' | 'writes'): void {
    const counts = this.#counts.get(queryString)
    if (counts !== undefined) counts[counter] += 1
    else if (this.#counts.size < keysMax) this.#counts.set(queryString, { reads: 0, writes: 0, [counter]: 1 })
    else this.#hasOverflowed = true
  }

  /** Returns null if the input lacks a required parameter of the query. */
  #toQueryString(input: string): string | null {
    const { parameters, required } = this.#query
    const document = parseJson(input, 'An input')
    if (typeof document !== 'object' || document === null || Array.isArray(document))
      throw new CliError(exitCodes.usage, 'query-parameters', 'The input of a query must be an object, such as {"sku":"a"}.')
    const fields = document as Readonly<Record<string, unknown>>
    if (required?.some((name) => fields[name] === undefined || fields[name] === null) === true) return null
    const search = new URLSearchParams()
    for (const name of parameters ?? Object.keys(fields)) {
      const value = fields[name]
      for (const each of Array.isArray(value) ? (value as unknown[]) : [value]) {
        if (each === undefined || each === null) continue
        if (typeof each === 'object')
          throw new CliError(
            exitCodes.usage,
            'query-parameters',
            `The parameter ${name} of a query must be text or a number, not ${JSON.stringify(each)}.`,
          )
        search.append(name, String(each as string | number | boolean))
      }
    }
    return search.toString()
  }
}
