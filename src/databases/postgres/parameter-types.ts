/**
 * The types that the server gave the parameters of an app's own statements.
 *
 * A statement that is kept parsed keeps them, also when its columns get wider ones:
 * a moment would pass through `date` on its way into what is a `timestamptz` now, and
 * nobody would say so. So a statement is used as it is kept only with values that those
 * types hold whole. With others it is parsed anew, for the columns as they are.
 */
import type { Part, Result } from '../../connections/postgres-flight.ts'

type Holds = (value: string) => boolean

const plainWhole = /^(?:0|-?[1-9]\d*)$/
const wholeBelow =
  (bound: number): Holds =>
  (value) =>
    plainWhole.test(value) && Math.abs(Number(value)) < bound

/** The types that columns outgrow. */
const narrow: ReadonlyMap<string, Holds> = new Map([
  ['smallint', wholeBelow(2 ** 15)],
  ['integer', wholeBelow(2 ** 31)],
  ['bigint', wholeBelow(2 ** 63)],
  ['real', (value) => String(Math.fround(Number(value))) === value],
  ['double precision', (value) => String(Number(value)) === value],
  ['date', (value) => value.length <= 'yyyy-mm-dd'.length],
])

/** Statements remembered; an app has fewer, unless a query builder makes them. */
const statementsMax = 1_000

const typesQuery = `select array_to_string(parameter_types, ',') as types from pg_prepared_statements where statement = $1 limit 1`

export class ParameterTypes {
  readonly #known = new Map<string, readonly (Holds | undefined)[]>()

  /** Whether the statement may be used as it is kept. Null: nothing is known of it yet. */
  hold(text: string, values: Part['values']): boolean | null {
    const known = this.#known.get(text)
    if (known === undefined) return values.length === 0 ? true : null
    return values.every((value, place) => typeof value !== 'string' || known[place]?.(value) !== false)
  }

  /** Goes behind the first use of a statement, in the same message. */
  question(text: string): Part {
    return { text: typesQuery, values: [text], keep: false, rows: true, isAside: true }
  }

  /** The answer has no row where statements are not kept. */
  learn(text: string, { rows: [row] }: Result): void {
    if (this.#known.size >= statementsMax) this.#known.clear()
    const types = String(row?.['types'] ?? '').split(',')
    this.#known.set(
      text,
      types.map((type) => narrow.get(type)),
    )
  }
}
