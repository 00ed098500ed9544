/** Recognises the call with which a handler's own SQL inserts an id on purpose. A miss only costs a rerun (`reserved-ids.ts`). */
import type { Row } from '../../databases/contract.ts'
import { mentionedIn } from '../../databases/sql/table-schema.ts'
import type { HandlerWrite } from '../batch/closable-database-handles.ts'
import type { BoundTable } from './declared-table-registry.ts'

const idMark = '\0'

export function insertsId({ schema, key: [column = ''] }: BoundTable, id: string, write: HandlerWrite): boolean {
  const isId = (value: unknown): boolean => typeof value !== 'object' && String(value) === id
  if ('rows' in write) return write.table === schema.name && write.rows.some((row: Row) => isId(row[column]))
  const text = write.parts.reduce((sql, part, index) => sql + (isId(write.values[index - 1]) ? idMark : '?') + part)
  // Any other form may leave a row with that id in place.
  if (!/^\s*insert\s+into\b/i.test(text) || /\bon\s+(conflict|duplicate)\b/i.test(text)) return false
  const [, target = '', columns, rest = ''] = /\binto\s+([^\s(]+)\s*(?:\(([^)]*)\))?(.*)/is.exec(text) ?? []
  if (!mentionedIn([target])(schema.name)) return false
  const position = (columns?.split(',') ?? [...schema.columns.keys()]).findIndex((name) => mentionedIn([name])(column))
  const rowStart = String.raw`(?:^\s*values\s*\(|\)\s*,\s*\(|^\s*select\s)`
  return position >= 0 && new RegExp(String.raw`${rowStart}(?:[^,()'"]*,){${position}}\s*${idMark}\s*(?:[,)]|from\b|$)`, 'i').test(rest)
}
