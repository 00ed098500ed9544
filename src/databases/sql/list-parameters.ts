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

const inOpeningPattern = /\b(not\s+)?in\s*\(\s*$/i
const beforeArrayPattern = /(?:\b(?:any|all|some)\s*\(|&&|@>|<@|\?[|&]|#>>?)\s*$/i
const afterArrayPattern = /^\s*(?:&&|@>|<@|(?:::|as\s)[\w\s."]+(?:\([\d\s,]+\)[\w\s]*)?\[)/i

const isSoleInOperand = (parts: readonly string[], position: number): boolean =>
  inOpeningPattern.test(parts[position] ?? '') && /^\s*\)/.test(parts[position + 1] ?? '')

export interface ListExpansionOptions {
  /** What stands between the brackets for an empty list, by the text around it. Default: nothing. */
  readonly empty?: (before: string, after: string) => string
  /** Repeats the last value up to a power of two, so that lists of all lengths need few prepared statements. */
  readonly pads?: boolean
}

/** With a value of its own for each value of a list. Throws 'sql-failed'. */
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

/** The parts for an engine that binds a list as an array: IN becomes ANY, and NOT IN becomes ALL. Throws 'sql-failed'. */
export function partsForArrays({ parts, values }: Template<SqlParameter>): readonly string[] {
  if (!values.some(isList)) return parts
  checkLengths(values)
  return parts.map((part, position) => {
    if (!isList(values[position] ?? null)) return part
    if (isSoleInOperand(parts, position)) return part.replace(inOpeningPattern, (_, not) => (not === undefined ? ' = any(' : ' <> all('))
    if (beforeArrayPattern.test(part) || afterArrayPattern.test(parts[position + 1] ?? '')) return part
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
