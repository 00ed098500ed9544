/**
 * The queries of a load run: their parameters, drawn like the inputs of the
 * commands, and how often each was drawn.
 */
import { parseJson } from '../../std/json/json-input.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import type { DrawnCounts } from './cache-statistics.ts'
import type { DescribedQuery } from './preflight.ts'
import type { NextInput } from './inputs.ts'

/** Keys that are counted; with more of them nothing is predicted. */
const keysMax = 500_000

export class Reads {
  readonly #query: DescribedQuery
  readonly #source: NextInput
  readonly #counts = new Map<string, { reads: number; writes: number }>()
  #overflown = false

  /** `source` gives the input of query `index`, of which the query takes its parameters. */
  constructor(query: DescribedQuery, source: NextInput) {
    this.#query = query
    this.#source = source
  }

  /** The parameters of query `index`, as they stand in its address; null when there are no more. */
  next(index: number): string | null | Promise<string | null> {
    const input = this.#source(index)
    return input instanceof Promise ? input.then((text) => this.#read(text)) : this.#read(input)
  }

  #read(input: string | null): string | null {
    if (input === null) return null
    const search = this.#searchOf(input)
    if (search === null)
      throw new CliError(
        exitCodes.usage,
        'query-parameters',
        `An input lacks parameters that '${this.#query.name}' requires: ${(this.#query.required ?? []).join(', ')}.`,
      )
    this.#count(search, 'reads')
    return search
  }

  /** A command goes out: when its input has the parameters of the query, it writes what the query reads. */
  wrote(input: string): void {
    if (this.#overflown) return
    const search = this.#searchOf(input)
    if (search !== null) this.#count(search, 'writes')
  }

  /** How often each key was drawn; null when there were too many. */
  get drawn(): readonly DrawnCounts[] | null {
    return this.#overflown ? null : [...this.#counts.values()]
  }

  #count(search: string, what: 'reads' | 'writes'): void {
    const known = this.#counts.get(search)
    if (known !== undefined) known[what] += 1
    else if (this.#counts.size < keysMax) this.#counts.set(search, { reads: 0, writes: 0, [what]: 1 })
    else this.#overflown = true
  }

  /** Null when a parameter that the query needs is missing. */
  #searchOf(input: string): string | null {
    const { parameters, required } = this.#query
    const document = parseJson(input, { name: 'An input' })
    if (typeof document !== 'object' || document === null || Array.isArray(document))
      throw new CliError(exitCodes.usage, 'query-parameters', 'The input of a query must be an object, such as {"sku":"a"}.')
    const given = document as Readonly<Record<string, unknown>>
    if (required?.some((name) => given[name] === undefined || given[name] === null) === true) return null
    const search = new URLSearchParams()
    for (const name of parameters ?? Object.keys(given)) {
      const value = given[name]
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
