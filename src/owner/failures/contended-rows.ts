/**
 * The rows that a failed statement was about, so that another try can lock them
 * before any others (lock-contention.ts). A verb names its rows. Of the app's own
 * SQL only the plainest forms do. A wrong guess locks other rows, and changes none.
 */
import { createHash } from 'node:crypto'
import type { Database, Row, InternalSelectOptions, SqlValue } from '../../databases/contract.ts'
import { type HandlerCall, failedCalls } from '../../databases/failure-contract.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'

/** By their keys, or by a select that finds them. `keepsKeys`: the statement needs no more than the lock of an update. */
export type RowSelector = { readonly keepsKeys: boolean } & (
  | { readonly key: readonly string[]; readonly keys: readonly (readonly SqlValue[])[] }
  | { readonly parts: readonly string[]; readonly values: readonly SqlValue[] }
)

export interface ContendedRows {
  readonly database: string
  /** Null where the statement does not tell. */
  readonly table: string | null
  readonly rows: RowSelector | null
}

export function contendedRowsOf(error: HeadraceError): ContendedRows {
  const call = failedCalls.get(error)
  const { table, rows } = call === undefined ? { table: null, rows: null } : rowsOfCall(call)
  return { database: String(error.details?.['database']), table, rows }
}

function rowsOfCall({ method, args }: HandlerCall): Omit<ContendedRows, 'database'> {
  if (method === 'sql') return rowsOfStatement(args[0] as readonly string[], args.slice(1) as SqlValue[])
  const [table, by, list] = args as [string, string | readonly string[], readonly unknown[]]
  // It has waited for a parent, or for a row that is not committed yet.
  if (method === 'insertMany') return { table, rows: null }
  const key = typeof by === 'string' ? [by] : by
  const takesKeys = method === 'selectIn' || method === 'deleteIn'
  const keyOf = takesKeys
    ? (value: unknown) => (typeof by === 'string' ? [value] : value)
    : (row: unknown) => key.map((column) => (row as Row)[column])
  return { table, rows: { key, keys: list.map(keyOf) as SqlValue[][], keepsKeys: !takesKeys } }
}

/** Stands for a value. No statement has it: the servers refuse that. */
const placeholder = '\0'
const identifierPattern = '[\\w."`]+'
const updatePattern = new RegExp(
  String.raw`^update\s+(${identifierPattern}(?:\s+(?:as\s+)?${identifierPattern})?)\s+set\s.*\swhere\s`,
  'is',
)
const deletePattern = new RegExp(String.raw`^delete\s+from\s+(${identifierPattern}(?:\s+(?:as\s+)?${identifierPattern})?)\s+where\s`, 'is')
const firstTablePattern = new RegExp(String.raw`\b(?:update|into|(?<!\(\s*\w+\s+)from)\s+(${identifierPattern})`, 'i')

function rowsOfStatement(parts: readonly string[], values: readonly SqlValue[]): Omit<ContendedRows, 'database'> {
  const text = parts.join(placeholder).trim()
  const table = firstTablePattern.exec(text)?.[1]?.replace(/["`]/g, '') ?? null
  // A function in a select may write, so only the condition is kept.
  const [head, target] = updatePattern.exec(text) ?? deletePattern.exec(text) ?? matchLockingSelect(text) ?? []
  if (head === undefined || text.match(/\b(?:select|where|from)\b/gi)?.length !== expectedKeywordCount(text)) return { table, rows: null }
  const condition = text.slice(head.length).replace(/\s(?:returning\s.*|for\s+(?:no\s+key\s+)?update\s*)$/is, '')
  if (/\b(?!(?:in|any|and|or|not)\b)\w+\s*\(|\bfor\b|;|--|#/i.test(condition)) return { table, rows: null }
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

/** How often SELECT, FROM and WHERE stand in a statement of this kind that has no join and no subquery. */
const expectedKeywordCount = (text: string): number => (/^update/i.test(text) ? 1 : /^delete/i.test(text) ? 2 : 3)

/** Rows of one statement that a look reads, at most. */
const digestRowsMax = 100

/** One call for some rows of a table. */
export interface RowAccess {
  lock(): Promise<unknown>
  /** Reads without waiting. Gives a name for each row, or for all of a statement, with a digest of what it holds. */
  readDigests(): Promise<(readonly [name: string, digest: string])[]>
}

/** For all of these rows of one table: few calls, in the same order each time. */
export function createRowAccesses(
  database: Database,
  engine: string | undefined,
  table: string,
  selectors: Iterable<RowSelector>,
): RowAccess[] {
  const all = [...selectors]
  // A stronger lock would also wait for all who have inserted a child row.
  const keepsKeys = engine === 'postgres' && all.every((rows) => rows.keepsKeys)
  const byKey = new Map<string, { readonly key: readonly string[]; readonly keys: (readonly SqlValue[])[] }>()
  const accesses = new Map<string, RowAccess>()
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
    const known = byKey.get(rows.key.join()) ?? { key: rows.key, keys: [] }
    byKey.set(rows.key.join(), known)
    for (const key of rows.keys) known.keys.push(key)
  }
  for (const [name, { key, keys }] of byKey) {
    const read = (options: InternalSelectOptions) =>
      key.length === 1 ? database.selectIn(table, name, [...new Set(keys.flat())], options) : database.selectIn(table, key, keys, options)
    const nameOf = (row: Row): string => `${table} ${key.map((column) => row[column]).join()}`
    accesses.set(name, {
      lock: () => read({ columns: key, keepsKeys }),
      readDigests: async () => (await read({ lock: false })).map((row) => [nameOf(row), digestOf([row])]),
    })
  }
  return [...accesses].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, access]) => access)
}

function template(start: string, parts: readonly string[], end: string): TemplateStringsArray {
  const strings = `${start}${parts.join(placeholder)}${end}`.split(placeholder)
  return Object.assign(strings, { raw: strings })
}

function digestOf(rows: readonly Row[]): string {
  const text = JSON.stringify(rows, (_, value: unknown) => (typeof value === 'bigint' ? String(value) : value))
  return createHash('sha256').update(text).digest('base64')
}
