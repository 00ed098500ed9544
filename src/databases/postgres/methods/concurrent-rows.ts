/**
 * Makes a statement fail if another transaction has removed its row. At READ COMMITTED, the statement would
 * otherwise succeed with a result that no serial order explains. It fails on the server, because it may have been sent
 * together with COMMIT.
 */
import { rowChanged } from '../../../connections/postgres/errors.ts'

/**
 * Builds a locking SELECT from `table as t` that skips no row. `clauses` is everything after the FROM item, and `key`
 * names the quoted columns that identify a row. Unless `returnsRows` is true, the statement only locks.
 *
 * If a row is deleted while a SELECT waits for its lock, the server skips the row. It also misses a new row with the
 * same key, which is not in the statement's snapshot. So a subquery takes each lock first, and the statement fails if
 * the subquery gets no row. The subquery is in the select list, because it must run only for rows that have passed the
 * condition and the table's policies. The volatile function makes it run after the sort, so locks are taken in key
 * order.
 *
 * Every row pays about 3 µs for this check. Checking only when a row is missing would double the length of the
 * statement.
 */
export function selectWithoutSkipping(table: string, key: readonly string[], clauses: string, returnsRows: boolean): string {
  const isLocked = `exists (select from ${table} as u where ${key.map((column) => `u.${column} = t.${column}`).join(' and ')} for no key update)`
  const hasNoKey = key.map((column) => `t.${column} is null`).join(' or ')
  const rest = `(case when random() < 0 or ${hasNoKey} or ${isLocked} then '1' else '${rowChanged}' end)::int from ${table} as t${clauses}`
  return returnsRows
    ? `select (headrace_row).* from (select coalesce(t.*) as headrace_row, ${rest}) as locked`
    : `select from (select ${rest}) as locked`
}

/**
 * Builds an entry of the select list that locks the row `t` in the same way, and fails unless the row is unchanged. If no
 * row of a sorted list has changed, the list is that of the statement's snapshot.
 */
export function unchangedRowCheck(table: string, key: readonly { readonly name: string; readonly isNullable: boolean }[]): string {
  const hasKey = key.map(
    ({ name, isNullable }) => `(u.${name} = t.${name}${isNullable ? ` or u.${name} is null and t.${name} is null` : ''})`,
  )
  const isUnchanged = `exists (select from ${table} as u where ${[...hasKey, 'record_image_eq(u.*, t.*)'].join(' and ')} for no key update)`
  return `(case when random() < 0 or ${isUnchanged} then '1' else '${rowChanged}' end)::int`
}
