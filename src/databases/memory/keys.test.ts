import { isDeepStrictEqual } from 'node:util'
import * as fc from 'fast-check'
import { MemoryParticipant, MemoryStore } from '../../entries/memory.ts'
import { keys, readAs, values } from '../../../test/support/databases/column-values.ts'
import type { SqlValue } from '../contract.ts'
import { keyConformance } from '../../../test/support/databases/key-conformance.ts'
import type { MemorySql } from './database.ts'

/**
 * Compares two values as the in-memory database does. Its columns have no types and convert nothing. Numbers, dates and
 * byte arrays are compared by value.
 */
function isEqual(left: SqlValue | undefined, right: SqlValue | undefined): boolean {
  if (left instanceof Uint8Array && right instanceof Uint8Array) return Buffer.compare(left, right) === 0
  const isNumber = (value: unknown): value is number => typeof value === 'number' || typeof value === 'bigint'
  return isNumber(left) && isNumber(right) ? left <= right && left >= right : left !== null && isDeepStrictEqual(left, right)
}

/** Emulates the raw SQL statements that the key conformance suite runs. */
const sql: MemorySql = (text, [first = null, second = null], tables) => {
  const table = /\w+_\d+/.exec(text)?.[0] ?? ''
  const rows = tables.rows(table)
  if (text.startsWith('insert')) tables.put(table, { tag: first, k: second })
  if (text.startsWith('select tag')) return rows.filter(({ k }) => isEqual(k, first))
  if (text.startsWith('select *')) return rows
  return rows.map(({ k = null }) => ({ k, same: rows.find((other) => isEqual(other['k'], k))?.['tag'] ?? null }))
}

keyConformance('memory', {
  columns: [
    { type: 'texts', keys: [...keys.texts, ...keys.numbersForTexts] },
    { type: 'numbers', keys: [...keys.bigints, ...keys.floats, 10n ** 21n, 2 ** 60, 2n ** 60n], values: values.doubles },
    { type: 'others', keys: [...keys.moments, ...keys.bytes, ...keys.booleans], values: fc.oneof(readAs(values.moments()), values.bytes) },
  ],
  nullKeys: false,
  async open(definitions) {
    const tables = Object.fromEntries(definitions.map(({ name, key }) => [name, { key }]))
    return new MemoryParticipant('shop', new MemoryStore('shop', tables), { tables, sql })
  },
})
