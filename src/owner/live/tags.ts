/**
 * A *tag* is a hash that stands for a table, for a column of a table, or for one value of a column. Values that the
 * column treats as equal have the same tag. A collision only invalidates too much.
 *
 * A *change* says which tables some batches have written. A column is *covered* if the change has the tag of its value in
 * every written row, before and after the write. A column that is not covered may have had any value. So a reader need
 * not know which columns the writer has chosen. A change travels among the invalidated keys of its batch.
 */
import type { ColumnSchema, Predicted } from '../../databases/table-contract.ts'
import { tagKeyPrefix } from '../../home/cluster-contract.ts'
import { hash53 } from '../../std/hash.ts'
import { foldedValue } from '../tables/bound-tables.ts'
import type { DeclaredTable } from '../tables/schemas.ts'
import { liveNameOf } from './live-tables.ts'

export type Tag = number

/** With 30 bits, a tag is a small integer for V8, and has at most 6 digits in base 36. */
const tagOf = (text: string, parent: Tag): Tag => hash53(text, parent) & 0x3fffffff

export const tableTagOf = (table: DeclaredTable): Tag => tagOf(liveNameOf(table), 0)

const samples = ['Aa', 'a ', 'é', '1.0', 1, new Date(1_500)]
const comparisons = new WeakMap<ColumnSchema, string>()

/** The tag also shows how the column compares some values. After a change of its type or collation, an outdated schema covers nothing. */
export function columnTagOf(table: Tag, name: string, column: ColumnSchema | undefined): Tag {
  if (column === undefined) return tagOf(name, table)
  if (!comparisons.has(column)) comparisons.set(column, JSON.stringify(samples.map((value) => foldedValue(column, value))))
  return tagOf(name + comparisons.get(column), table)
}

/** Returns null if only the database can compare the value. */
export function valueTagOf(column: ColumnSchema | undefined, columnTag: Tag, value: Predicted | undefined): Tag | null {
  const folded = foldedValue(column, value)
  return folded === null ? null : tagOf(folded, columnTag)
}

/** The column has one of the values. */
export type Equality = readonly [column: Tag, values: readonly Tag[]]

/** A read depends only on the rows that meet all of its equalities. Without any, it depends on the whole table. */
export type Read = readonly [table: Tag, equalities: readonly Equality[]]

export interface Change {
  /** The covered columns of each written table. */
  readonly tables: Map<Tag, readonly Tag[]>
  readonly values: Set<Tag>
}

export function keysOf({ tables, values }: Change): string[] {
  const keyOf = (kind: string, tags: readonly Tag[]): string => tagKeyPrefix + kind + tags.map((tag) => tag.toString(36)).join()
  const keys = [...tables].map(([table, columns]) => keyOf('t', [table, ...columns]))
  if (values.size > 0) keys.push(keyOf('v', [...values]))
  return keys
}

/** Merges the keys of any number of batches. A key that only looks like tags can add to the change, but never take from it. */
export function changeIn(keys: readonly string[], liveTables: readonly Tag[]): Change {
  const change: Change = { tables: new Map(), values: new Set() }
  for (const key of keys) {
    const kind = key[tagKeyPrefix.length]
    const texts = key.slice(tagKeyPrefix.length + 1).split(',')
    const tags = texts.map((text) => Number.parseInt(text, 36))
    if (kind === undefined) for (const table of liveTables) change.tables.set(table, [])
    else if (kind === 'v') for (const tag of tags) change.values.add(tag)
    else if (kind === 't') {
      const [table = 0, ...columns] = tags
      if (liveTables.includes(table))
        change.tables.set(table, change.tables.get(table)?.filter((each) => columns.includes(each)) ?? columns)
    }
  }
  return change
}
