/**
 * Determines which rows a failed statement needed, so that the next attempt can lock those rows first
 * (lock-contention.ts). A call of a database method names its rows. For the app's own SQL, only the simplest statements
 * are recognised. A wrong guess locks other rows, but changes no data.
 */
import { createHash } from 'node:crypto'
import type { Database, Row, InternalSelectOptions, SqlValue } from '../../databases/contract.ts'
import { type HandlerCall, failedCalls } from '../../databases/failure-contract.ts'
import type { Selection } from '../../databases/selection-contract.ts'
import type { SelectionsOptions } from '../../databases/sql/method-call.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'

/** `keepsKeys` is true if the failed statement needs only the weaker row lock that an update takes when it changes no key. */
export type RowSelector = { readonly keepsKeys: boolean } & (
  | { readonly key: readonly string[]; readonly keys: readonly (readonly SqlValue[])[] }
  | { readonly key: readonly string[]; readonly selections: readonly Selection[] }
  | { readonly parts: readonly string[]; readonly values: readonly SqlValue[] }
)

export interface ContendedRows {
  readonly database: string
  /** Null if the table cannot be determined from the statement. */
  readonly table: string | null
  readonly rows: RowSelector | null
}

/** No handler has asked for the rows of a prefetch, so the next attempt must not wait for them. */
export const isFromPrefetch = (error: unknown): boolean =>
  (failedCalls.get(error as HeadraceError)?.args[3] as InternalSelectOptions | undefined)?.isPrefetch === true

export function contendedRowsOf(error: HeadraceError): ContendedRows {
  const call = failedCalls.get(error)
  const { table, rows } = call === undefined || isFromPrefetch(error) ? { table: null, rows: null } : rowsOfCall(call)
  return { database: String(error.details?.['database']), table, rows }
}

function rowsOfCall({ method, args }: HandlerCall): Omit<ContendedRows, 'database'> {
  if (method === 'sql') return rowsOfStatement(args[0] as readonly string[], args.slice(1) as SqlValue[])
  const [table, by, list] = args as [string, string | readonly string[], readonly unknown[]]
  // An insert waits for a parent row, or for another transaction's uncommitted row. Its arguments do not identify those rows.
  if (method === 'insertMany') return { table, rows: null }
  const { selections, rowKey } = (method === 'selectIn' ? (args[3] ?? {}) : {}) as SelectionsOptions
  if (selections !== undefined) return { table, rows: rowKey === undefined ? null : { key: rowKey, selections, keepsKeys: true } }
  const key = typeof by === 'string' ? [by] : by
  const takesKeys = method === 'selectIn' || method === 'deleteIn'
  const keyOf = takesKeys
    ? (value: unknown) => (typeof by === 'string' ? [value] : value)
    : (row: unknown) => key.map((column) => (row as Row)[column])
  return { table, rows: { key, keys: list.map(keyOf) as SqlValue[][], keepsKeys: !takesKeys } }
}

/** Marks the place of a parameter in SQL text. No real statement contains this character, because the servers refuse it. */
const placeholder = '\0'
const identifierPattern = '(?:[\\w$.\\u0080-\\uffff]|"[^"\\0]*"|`[^`\\0]*`)+'
const unquote = (name: string): string =>
  name.replace(/(["`])((?:(?!\1).|\1\1)*)\1/g, (_, quote, inner) => inner.replaceAll(quote + quote, quote))
const updatePattern = new RegExp(
  String.raw`^update\s+(${identifierPattern}(?:\s+(?:as\s+)?${identifierPattern})?)\s+set\s.*\swhere\s`,
  'is',
)
const deletePattern = new RegExp(String.raw`^delete\s+from\s+(${identifierPattern}(?:\s+(?:as\s+)?${identifierPattern})?)\s+where\s`, 'is')
const firstTablePattern = new RegExp(String.raw`\b(?:update|into|(?<!\(\s*\w+\s+)from)\s+(?:only\s+)?(${identifierPattern})`, 'i')

function rowsOfStatement(parts: readonly string[], values: readonly SqlValue[]): Omit<ContendedRows, 'database'> {
  const text = parts.join(placeholder).trim()
  const table = unquote(firstTablePattern.exec(text)?.[1] ?? '') || null
  // Reuse only the statement's WHERE condition, because a function in its select list may write.
  const [head, target] = updatePattern.exec(text) ?? deletePattern.exec(text) ?? matchLockingSelect(text) ?? []
  if (head === undefined || text.match(/\b(?:select|where|from)\b/gi)?.length !== expectedKeywordCount(text)) return { table, rows: null }
  const condition = text.slice(head.length).replace(/\s(?:returning\s.*|for\s+(?:no\s+key\s+)?update\s*)$/is, '')
  if (/\b(?!(?:in|any|and|or|not)\b)\w+\s*\(|["`$\u0080-\uffff]\s*\(|\b(?:for|table)\b|;|--|#|\/\*/i.test(condition))
    return { table, rows: null }
  const before = head.split(placeholder).length - 1
  const selectParts = `select * from ${target} where ${condition}`.split(placeholder)
  const keepsKeys = /^update|\sno\s+key\s+update$/i.test(text)
  return { table, rows: { keepsKeys, parts: selectParts, values: values.slice(before, before + selectParts.length - 1) } }
}

const selectPattern = new RegExp(
  String.raw`^select\s.*\sfrom\s+(${identifierPattern}(?:\s+(?:as\s+)?${identifierPattern})?)\s+where\s`,
  'is',
)
const matchLockingSelect = (text: string): RegExpExecArray | null =>
  /\sfor\s+(?:no\s+key\s+)?update$/i.test(text) ? selectPattern.exec(text) : null

/** Returns how often SELECT, FROM and WHERE occur in total in a statement of this kind that has no join and no subquery. */
const expectedKeywordCount = (text: string): number => (/^update/i.test(text) ? 1 : /^delete/i.test(text) ? 2 : 3)

/** The maximum number of rows per statement that are read and hashed, to detect whether they are changing. */
const digestRowsMax = 100

/** A set of rows in one table that a single database call can lock or read. */
export interface RowAccess {
  lock(): Promise<unknown>
  /**
   * Reads the rows without waiting for locks. Returns a pair for each row: a name that identifies the row, and a digest
   * of its contents. Rows that are selected by the app's own SQL statement share one such pair.
   */
  readDigests(): Promise<(readonly [name: string, digest: string])[]>
}

/** Combines the rows of one table into a few database calls, which are always in the same order. */
export function createRowAccesses(
  database: Database,
  engine: string | undefined,
  table: string,
  selectors: Iterable<RowSelector>,
): RowAccess[] {
  const all = [...selectors]
  // Use FOR NO KEY UPDATE if possible. A stronger lock would also wait for every transaction that has inserted a child row.
  const keepsKeys = engine === 'postgres' && all.every((rows) => rows.keepsKeys)
  const byKey = new Map<string, { readonly key: readonly string[]; readonly keys: (readonly SqlValue[])[] }>()
  const accesses = new Map<string, RowAccess>()
  const digestsOf = (rows: readonly Row[], key: readonly string[]) =>
    rows.map((row) => [`${table} ${key.map((column) => row[column]).join()}`, digestOf([row])] as const)
  for (const rows of all) {
    if ('parts' in rows) {
      const name = `${rows.parts.join()} ${rows.values.join()}`
      const read = (start: string, end: string) => database.sql(template(start, rows.parts, end), ...rows.values)
      accesses.set(name, {
        lock: () => read('', keepsKeys ? ' for no key update' : ' for update'),
        readDigests: async () => [[name, digestOf(await read('select * from (', `) as seen limit ${digestRowsMax}`))]],
      })
      continue
    }
    if ('selections' in rows) {
      const { key, selections } = rows
      const read = (options: SelectionsOptions) => database.selectIn(table, [], [], options)
      accesses.set(digestOf(selections), {
        lock: () => read({ selections, columns: key }),
        readDigests: async () => digestsOf(await read({ selections, lock: false }), key),
      })
      continue
    }
    const known = byKey.getOrInsertComputed(rows.key.join(), () => ({ key: rows.key, keys: [] }))
    for (const key of rows.keys) known.keys.push(key)
  }
  for (const [name, { key, keys }] of byKey) {
    const read = (options: InternalSelectOptions) =>
      key.length === 1 ? database.selectIn(table, name, [...new Set(keys.flat())], options) : database.selectIn(table, key, keys, options)
    accesses.set(name, {
      lock: () => read({ columns: key, keepsKeys }),
      readDigests: async () => digestsOf(await read({ lock: false }), key),
    })
  }
  return [...accesses].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, access]) => access)
}

function template(start: string, parts: readonly string[], end: string): TemplateStringsArray {
  const strings = `${start}${parts.join(placeholder)}${end}`.split(placeholder)
  return Object.assign(strings, { raw: strings })
}

function digestOf(rows: readonly object[]): string {
  const text = JSON.stringify(rows, (_, value: unknown) => (typeof value === 'bigint' ? String(value) : value))
  return createHash('sha256').update(text).digest('base64')
}
