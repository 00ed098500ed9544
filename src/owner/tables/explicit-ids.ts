/**
 * Finds the ids that a handler's own SQL inserts on purpose. It recognises only calls that either store these ids or
 * fail. A miss only costs a rerun (`reserved-ids.ts`).
 */
import { mentionedIn } from '../../databases/sql/table-schema.ts'
import type { HandlerWrite } from '../batch/closable-database-handles.ts'
import type { BoundTable } from './declared-table-registry.ts'

const insertPattern = /^\s*insert\s+into\s+([^\s(]+)\s*(?:\(([\w\s,"`]*)\))?\s*(values|select)\b(.*)/is
const maySkipRows = /\b(select|on\s+conflict|on\s+duplicate|group|order|having|limit|offset|fetch|over|except|intersect)\b|--|\/\*|#/i
/** Without GROUP BY, an aggregate gives exactly one row. It counts only as a whole item of a list without other calls. */
const isAggregate = (select: string): boolean =>
  select.includes('(') && select.split(',').every((item) => /^([^()]*|(sum|count|avg)\([^()]*\))$/i.test(item.trim()))

const unquoted = (name: string): string => name.trim().replace(/["`]/g, '')

export function explicitIds({ schema, computed, isSerializable, key: [column = ''] }: BoundTable, write: HandlerWrite): unknown[] {
  // A trigger of MySQL may replace the id.
  if (schema.rewritesWrites === true || (schema.sideEffects !== null && !isSerializable) || 'deletesFrom' in write) return []
  if ('rows' in write) return write.table === schema.name ? write.rows.map((row) => row[column]) : []
  const text = write.parts.reduce((sql, part, index) => `${sql}\0${index - 1}\0${part}`)
  const [, target = '', columns, source = '', quoted = ''] = insertPattern.exec(text) ?? []
  // A backslash may escape a quote, and VALUES leaves out generated columns.
  if (quoted.includes('\\') || (columns === undefined && computed.length > 0)) return []
  const rest = quoted.replace(/'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]/g, '?')
  const selectList = rest.replace(/\bfrom\b.*/is, '')
  const isSelect = source.toLowerCase() === 'select'
  if (unquoted(target) !== schema.name || maySkipRows.test(rest) || (isSelect && !isAggregate(selectList))) return []
  const names = columns?.split(',').map(unquoted) ?? [...schema.columns.keys()]
  if (new Set(names.filter((name) => schema.columns.has(name))).size !== names.length) return []
  return rowsIn(isSelect ? `(${selectList})` : rest.replace(/\breturning\b.*/is, '')).flatMap((row) => {
    // A `*` may stand for several columns.
    if (row.length !== names.length) return []
    const [before, index, ...after] = (row[names.indexOf(column)] ?? '').trim().split('\0')
    return before === '' && after.length === 1 && after[0] === '' ? [write.values[Number(index)]] : []
  })
}

/** Returns the expressions in each outermost pair of parentheses. */
function rowsIn(sql: string): string[][] {
  const rows: string[][] = []
  let row = ['']
  let depth = 0
  for (const [token] of sql.matchAll(/[(),]|[^(),]+/g)) {
    if (token === '(' && ++depth === 1) row = ['']
    else if (token === ')' && --depth === 0) rows.push(row)
    else if (token === ',' && depth === 1) row.push('')
    else if (depth > 0) row[row.length - 1] += token
  }
  return rows
}

export function mayDeleteRows({ schema }: BoundTable, write: HandlerWrite): boolean {
  if ('rows' in write) return false
  const text = 'parts' in write ? write.parts.join('?') : `delete from ${write.deletesFrom}`
  if (/^\s*rollback\b/i.test(text)) return true
  return /\b(delete|or\s+replace|replace\s+into)\b/i.test(text) && mentionedIn([text])(schema.name)
}
