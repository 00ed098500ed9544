/**
 * Converts the output of a query builder into an SQL template. A compiled query consists of SQL text with placeholders
 * (`$1` or `?`) and a separate list of values.
 */
import type { CompiledQuery, SqlParameter } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Template } from './list-parameters.ts'

/** Also matches strings, quoted names and comments, so that a `?` or `$1` inside them is not mistaken for a placeholder. */
const tokenPattern = /'[^']*'|"[^"]*"|`[^`]*`|--[^\n]*|\/\*[\s\S]*?\*\/|\$(\d+)|\?/g

/** Throws 'statement-refused' if the numbers of placeholders and values differ. */
export function templateOf(query: CompiledQuery): Template<SqlParameter> {
  const { sql } = query
  const parameters = ('parameters' in query ? query.parameters : query.params) as readonly SqlParameter[]
  if (parameters.length === 0) return { parts: [sql], values: [] }
  const tokens = [...sql.matchAll(tokenPattern)]
  const isNumbered = tokens.some(([, number]) => number !== undefined)
  const placeholders = tokens.filter(([text, number]) => (isNumbered ? number !== undefined : text === '?'))
  const values = placeholders.map(([, number], position) => parameters[isNumbered ? Number(number) - 1 : position])
  const placeholderCount = isNumbered ? placeholders.reduce((max, [, number]) => Math.max(max, Number(number)), 0) : placeholders.length
  if (placeholderCount !== parameters.length)
    throw new HeadraceError(
      'statement-refused',
      `The statement has ${placeholderCount} placeholders, but ${parameters.length} values were passed.`,
    )
  const parts: string[] = []
  let offset = 0
  for (const { 0: text, index } of placeholders) {
    parts.push(sql.slice(offset, index))
    offset = index + text.length
  }
  return { parts: [...parts, sql.slice(offset)], values: values as readonly SqlParameter[] }
}
