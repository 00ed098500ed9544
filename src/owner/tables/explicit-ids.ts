/**
 * Finds the ids that a handler's own SQL inserts on purpose. It recognises only calls that either store these ids or
 * fail. A miss only costs a rerun (`reserved-ids.ts`).
 */
import { mentionedIn } from '../../databases/sql/table-schema.ts'
import type { HandlerWrite } from '../batch/closable-database-handles.ts'
import type { BoundTable } from './declared-table-registry.ts'

const insertPattern = /^\s*insert\s+into\s+([^\s(]+)\s*(?:\(([^)]*)\))?\s*(values|select)\b(.*)/is
const maySkipRows = /\b(select|on\s+conflict|on\s+duplicate|group|having|limit|over|except|intersect)\b|--|\/\*|#/i
/** Without GROUP BY, an aggregate gives exactly one row. */
const isAggregate = (select: string): boolean => /\b(sum|count|avg)\s*\(/i.test(select)

const unquoted = (name: string): string => name.trim().replace(/["`]/g, '')

export function explicitIds({ schema, key: [column = ''] }: BoundTable, write: HandlerWrite): unknown[] {
  if (schema.rewritesWrites === true || 'deletesFrom' in write) return []
  if ('rows' in write) return write.table === schema.name ? write.rows.map((row) => row[column]) : []
  const text = write.parts.reduce((sql, part, index) => `${sql}\0${index - 1}\0${part}`)
  const [, target = '', columns, source = '', rest = ''] = insertPattern.exec(text) ?? []
  const isSelect = source.toLowerCase() === 'select'
  if (unquoted(target) !== schema.name || maySkipRows.test(rest) || (isSelect && !isAggregate(rest))) return []
  const position = (columns?.split(',').map(unquoted) ?? [...schema.columns.keys()]).indexOf(column)
  if (position < 0) return []
  const rowStart = isSelect ? '^' : String.raw`(?:^|\)\s*,)\s*\(`
  const idPattern = new RegExp(String.raw`${rowStart}(?:[^,()'"]*,){${position}}\s*\0(\d+)\0\s*(?=[,)]|from\b)`, 'gi')
  return Array.from(rest.matchAll(idPattern), ([, index]) => write.values[Number(index)])
}

export function mayDeleteRows({ schema }: BoundTable, write: HandlerWrite): boolean {
  if ('rows' in write) return false
  const text = 'parts' in write ? write.parts.join('?') : `delete from ${write.deletesFrom}`
  return /\b(delete|or\s+replace|replace\s+into)\b/i.test(text) && mentionedIn([text])(schema.name)
}
