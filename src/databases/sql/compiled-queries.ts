/** Statements that a query builder has made: their text has placeholders, `$1` or `?`, and their values stand beside it. */
import type { CompiledQuery, SqlParameter } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Template } from './list-parameters.ts'

/** What may hold a placeholder that is none (texts, quoted names, comments), and placeholders. */
const piece = /'(?:[^']|'')*'|"(?:[^"]|"")*"|`(?:[^`]|``)*`|--[^\n]*|\/\*[\s\S]*?\*\/|\$(\d+)|\?/g

/** As a template has them: the text between the values, and the values. Throws 'statement-refused'. */
export function partsOf(query: CompiledQuery): Template<SqlParameter> {
  const { sql } = query
  const given = ('parameters' in query ? query.parameters : query.params) as readonly SqlParameter[]
  if (given.length === 0) return { parts: [sql], values: [] }
  const found = [...sql.matchAll(piece)]
  const numbered = found.some(([, number]) => number !== undefined)
  const placeholders = found.filter(([text, number]) => (numbered ? number !== undefined : text === '?'))
  const values = placeholders.map(([, number], place) => given[numbered ? Number(number) - 1 : place])
  const used = numbered ? Math.max(...placeholders.map(([, number]) => Number(number))) : placeholders.length
  if (used !== given.length)
    throw new HeadraceError('statement-refused', `The statement has ${used} placeholders, but ${given.length} values were passed.`)
  const parts: string[] = []
  let at = 0
  for (const { 0: text, index } of placeholders) {
    parts.push(sql.slice(at, index))
    at = index + text.length
  }
  return { parts: [...parts, sql.slice(at)], values: values as readonly SqlParameter[] }
}
