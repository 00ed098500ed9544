/**
 * Lists as values of `sql` and `run`. `in (${list})` and `not in (${list})` mean the
 * same on every engine, also for an empty list. Only an engine with arrays takes a
 * list in other places: where nothing but an array may stand, since the server would
 * take it for a text, too.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { SqlParameter, SqlValue } from '../contract.ts'

/** Values in all lists of one statement. SQLite takes 32,766 parameters, and its lists are padded to less than twice their length. */
const listValuesMax = 16_000

export interface Template<Value> {
  /** The text between the values. */
  readonly parts: readonly string[]
  readonly values: readonly Value[]
}

export const isList = (value: SqlParameter): value is readonly SqlValue[] => Array.isArray(value)

const opensIn = /\b(not\s+)?in\s*\(\s*$/i
const beforeArray = /(?:\b(?:any|all|some)\s*\(|&&|@>|<@|\?[|&]|#>>?)\s*$/i
const afterArray = /^\s*(?:&&|@>|<@|(?:::|as\s)[\w\s."]+(?:\([\d\s,]+\)[\w\s]*)?\[)/i

const isAloneInIn = (parts: readonly string[], place: number): boolean =>
  opensIn.test(parts[place] ?? '') && /^\s*\)/.test(parts[place + 1] ?? '')

export interface Spreading {
  /** What stands between the brackets for an empty list, by the text around it. Default: nothing. */
  readonly empty?: (before: string, after: string) => string
  /** Repeats the last value up to a power of two, so that lists of all lengths need few prepared statements. */
  readonly pads?: boolean
}

/** With a value of its own for each value of a list. Throws 'sql-failed'. */
export function spreadLists(template: Template<SqlParameter>, { empty, pads = false }: Spreading = {}): Template<SqlValue> {
  if (!template.values.some(isList)) return template as Template<SqlValue>
  checkLengths(template.values)
  const parts = [template.parts[0] ?? '']
  const values: SqlValue[] = []
  for (const [place, value] of template.values.entries()) {
    const after = template.parts[place + 1] ?? ''
    if (isList(value) && !isAloneInIn(template.parts, place)) throw misplaced(place)
    const list = isList(value) ? value : [value]
    if (list.length === 0) parts.push(`${parts.pop()}${empty?.(template.parts[place] ?? '', after) ?? ''}${after}`)
    const length = pads ? 2 ** Math.ceil(Math.log2(list.length)) : list.length
    for (let at = 0; at < length; at++) {
      values.push(list[Math.min(at, list.length - 1)] as SqlValue)
      parts.push(at < length - 1 ? ', ' : after)
    }
  }
  return { parts, values }
}

/** The parts for an engine that binds a list as an array: IN becomes ANY, and NOT IN becomes ALL. Throws 'sql-failed'. */
export function partsForArrays({ parts, values }: Template<SqlParameter>): readonly string[] {
  if (!values.some(isList)) return parts
  checkLengths(values)
  return parts.map((part, place) => {
    if (!isList(values[place] ?? null)) return part
    if (isAloneInIn(parts, place)) return part.replace(opensIn, (_, not) => (not === undefined ? ' = any(' : ' <> all('))
    if (beforeArray.test(part) || afterArray.test(parts[place + 1] ?? '')) return part
    throw misplaced(place, ` To use it as an array, cast it: "\${tags}::text[]".`)
  })
}

function checkLengths(values: readonly SqlParameter[]): void {
  const length = values.reduce<number>((sum, value) => sum + (isList(value) ? value.length : 0), 0)
  if (length <= listValuesMax) return
  throw new HeadraceError(
    'sql-failed',
    `The lists of a statement have ${length} values, but the maximum is ${listValuesMax}. Split the lists, or use selectIn or deleteIn, which accept any number of values.`,
  )
}

const misplaced = (place: number, more = ''): HeadraceError =>
  new HeadraceError(
    'sql-failed',
    `The value for 'parameter ${place + 1}' is a list: write it alone between the brackets of IN, as in "where id in (\${ids})".${more}`,
  )
