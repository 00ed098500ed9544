/**
 * Supports lists as parameters of `sql` and `run`. `in (${list})` and `not in (${list})` behave the same on every
 * engine, even for an empty list.
 *
 * An engine with array types also accepts a list in other positions, but only where the SQL requires an array. Anywhere
 * else, the server could silently treat the list as a string.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { SqlParameter, SqlValue } from '../contract.ts'

/** Counts all lists of a statement. SQLite allows 32,766 parameters, and padding can almost double a list's length. */
const listValuesMax = 16_000

export interface Template<Value> {
  /** The pieces of SQL text before, between and after the values. */
  readonly parts: readonly string[]
  readonly values: readonly Value[]
}

export const isList = (value: SqlParameter): value is readonly SqlValue[] => Array.isArray(value)

const inOpeningPattern = /\b(not\s+)?in\s*\(\s*$/i
const beforeArrayPattern = /(?:\b(?:any|all|some)\s*\(|&&|@>|<@|\?[|&]|#>>?)\s*$/i
const afterArrayPattern = /^\s*(?:&&|@>|<@|(?:::|as\s)[\w\s."]+(?:\([\d\s,]+\)[\w\s]*)?\[)/i

const isSoleInOperand = (parts: readonly string[], position: number): boolean =>
  inOpeningPattern.test(parts[position] ?? '') && /^\s*\)/.test(parts[position + 1] ?? '')

export interface ListExpansionOptions {
  /** Returns the SQL between the parentheses of IN for an empty list, given the text around it. Default: an empty string. */
  readonly empty?: (before: string, after: string) => string
  /** If true, a list repeats its last value up to a power-of-two length, so that few distinct statements are prepared. */
  readonly pads?: boolean
}

/** Expands each list in the template into one parameter per element. Throws 'sql-failed' if a list is misplaced or too long. */
export function expandLists(template: Template<SqlParameter>, { empty, pads = false }: ListExpansionOptions = {}): Template<SqlValue> {
  if (!template.values.some(isList)) return template as Template<SqlValue>
  checkLengths(template.values)
  const parts = [template.parts[0] ?? '']
  const values: SqlValue[] = []
  for (const [position, value] of template.values.entries()) {
    const after = template.parts[position + 1] ?? ''
    if (isList(value) && !isSoleInOperand(template.parts, position)) throw misplacedListError(position)
    const list = isList(value) ? value : [value]
    if (list.length === 0) parts.push(`${parts.pop()}${empty?.(template.parts[position] ?? '', after) ?? ''}${after}`)
    const length = pads ? 2 ** Math.ceil(Math.log2(list.length)) : list.length
    for (let at = 0; at < length; at++) {
      values.push(list[Math.min(at, list.length - 1)] as SqlValue)
      parts.push(at < length - 1 ? ', ' : after)
    }
  }
  return { parts, values }
}

/**
 * Rewrites the template's text for an engine that binds a list as an array: IN becomes ANY, and NOT IN becomes ALL.
 * Throws 'sql-failed' if a list is misplaced or too long. If `allowsAnyPosition` is true, no list is misplaced.
 */
export function partsForArrays({ parts, values }: Template<SqlParameter>, allowsAnyPosition = false): readonly string[] {
  if (!values.some(isList)) return parts
  checkLengths(values)
  return parts.map((part, position) => {
    if (!isList(values[position] ?? null)) return part
    if (isSoleInOperand(parts, position)) return part.replace(inOpeningPattern, (_, not) => (not === undefined ? ' = any(' : ' <> all('))
    if (allowsAnyPosition || beforeArrayPattern.test(part) || afterArrayPattern.test(parts[position + 1] ?? '')) return part
    throw misplacedListError(position, ` To use it as an array, cast it: "\${tags}::text[]".`)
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

const misplacedListError = (position: number, hint = ''): HeadraceError =>
  new HeadraceError(
    'sql-failed',
    `The value for 'parameter ${position + 1}' is a list: write it alone between the brackets of IN, as in "where id in (\${ids})".${hint}`,
  )
