/**
 * Supports upserts that add an amount to a checked column, such as -30 to a balance with `check (cents >= 0)`.
 *
 * INSERT … ON CONFLICT applies a table's checks to the proposed row before it looks for a conflict, so it would refuse
 * the amount even if the sum is valid. Such an upsert therefore first updates the rows that exist, and then upserts the
 * remaining input rows, in the same statement. If another program inserts one of these rows in between, the second step
 * still adds to it.
 */
import { nameLiteral } from '../../../connections/postgres/schema.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'
import type { Row } from '../../contract.ts'
import { positionsColumn } from '../../sql/returning.ts'
import { satisfies } from '../catalog/column-constraints.ts'
import type { ColumnType, TableTypes } from '../catalog/table-metadata-cache.ts'
import { asInColumn, type InputRows, nullsAreEqualSql } from './duplicate-keys.ts'
import { numberOf } from './repeated-keys.ts'

/** Returns true if a check may refuse an amount, or a sum of amounts, as the value of a new row. */
export function mayRefuseAmounts(types: TableTypes, rows: readonly Row[], added: readonly string[]): boolean {
  return added.some((column) => {
    const { bounds, hasOtherChecks } = (types.get(column) as ColumnType).constraints
    const isRefused = (amount: number): boolean => amount < 0 || bounds.some((bound) => !bound.isLower || !satisfies(amount, bound))
    return hasOtherChecks || (bounds.length > 0 && rows.some((row) => isRefused(numberOf(row[column]))))
  })
}

/** Returns the conditions under which the stored row `t` is the row that ON CONFLICT would find for an input row. */
export function conflictConditions(input: InputRows): string[] {
  const { table, key, rows, types, aliasOf } = input
  const sameKey = key.map((column) => {
    const stored = `t.${quoteIdentifier(column)}`
    const isEqual = `${stored} = ${asInColumn(input, column, types.get(column) as ColumnType, 'stored')}`
    if (!rows.some((row) => row[column] === null)) return isEqual
    // IS NOT DISTINCT FROM cannot use an index.
    return `(${isEqual} or (${stored} is null and ${aliasOf(column)} is null and ${nullsAreEqualSql(input)}))`
  })
  // A unique index covers partitions, but not inheriting tables. UPDATE ONLY would skip both.
  return [...sameKey, `(t.tableoid = ${nameLiteral(table)}::regclass or pg_partition_root(t.tableoid) is not null)`]
}

/** Returns the condition that excludes the input rows that the update has handled. `source` is null for a single input row. */
export const notUpdatedSql = (source: string | null): string =>
  // NOT IN is never planned as a join, which could reorder the input rows.
  source === null ? 'not exists (select from headrace_updated)' : `s.places::text not in (select ${positionsColumn} from headrace_updated)`

/** Combines the two steps. Both must return the same columns, including the positions of their input rows. */
export const updateThenUpsertSql = (update: string, upsert: string): string =>
  `with headrace_updated as (${update}), headrace_upserted as (${upsert}) select * from headrace_updated union all select * from headrace_upserted`
