/**
 * Partial unique indexes as the key of an upsert. The server takes one only from a
 * statement that repeats its predicate, so the predicate is read from the catalog.
 *
 * A given row that is outside of the index meets no other row. It is never brought
 * together with others of its key, so the predicate is also asked of the given rows.
 */
import type { ColumnType, UniqueKey } from './catalog.ts'
import type { GivenRows } from './same-keys.ts'

export const isOn = ({ columns }: UniqueKey, key: readonly string[]): boolean =>
  columns.every((column) => key.includes(column)) && key.every((column) => columns.includes(column))

/** Of the partial indexes on these columns. None where an index on them has all rows. */
export function predicatesOf(uniqueKeys: readonly UniqueKey[], key: readonly string[]): readonly string[] {
  const predicates: string[] = []
  for (const each of uniqueKeys) {
    if (!isOn(each, key)) continue
    if (each.predicate === null) return []
    predicates.push(`(${each.predicate})`)
  }
  return predicates
}

/** What follows GROUP BY beside the key. `columns`: those that are given. */
export function apartByIndex(given: GivenRows, columns: readonly string[], predicates: readonly string[]): string {
  const row = rowToInsert(given, columns, predicates.join(' '))
  const isInside = predicates.map((predicate) => `(select ${predicate} is true from ${row})`)
  return `${isInside.join(', ')}, case when not (${isInside.join(' or ')}) then nth end`
}

/** With only the defaults that `predicate` needs: another one may take a number from a sequence. */
function rowToInsert({ types, place }: GivenRows, columns: readonly string[], predicate: string): string {
  const lacking = [...types].filter(([name]) => !columns.includes(name))
  const generated = lacking.filter(([name, { isGenerated }]) => isGenerated && mentions(predicate, name))
  const needed = [predicate, ...generated.map(([, { otherwise }]) => otherwise)].join(' ')
  const defaults = lacking.filter(([name, { isGenerated }]) => !isGenerated && mentions(needed, name))
  const made = ([name, { otherwise, type }]: [string, ColumnType]): string => `(${otherwise})::${type} as ${quoted(name)}`
  const values = columns.map((name) => `${place(name)}::${types.get(name)?.type} as ${quoted(name)}`)
  return `(select ${['*', ...generated.map(made)].join(', ')} from (select ${[...values, ...defaults.map(made)].join(', ')}) as given) as whole`
}

const quoted = (name: string): string => `"${name.replaceAll('"', '""')}"`

const mentions = (expression: string, name: string): boolean => expression.includes(quoted(name)) || expression.split(/\W/).includes(name)
