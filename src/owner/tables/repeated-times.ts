/**
 * Recognises the violations that plain default times cause (`insert-times.ts`). Such rows may share a time, and so violate
 * a key that rising times satisfy. That violation must not replace the failure which has made the command run again.
 */
import { failedCalls, type Violation, violationOf } from '../../databases/failure-contract.ts'
import { mentionedIn } from '../../databases/sql/table-schema.ts'
import type { TableSchema, TimeDefault } from '../../databases/table-contract.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import { textFieldOf } from '../../std/errors/thrown-values.ts'

/** Returns true if the refused value contains a time of day, or a number that may count from 1970. */
export const namesTime = ({ value }: Violation): boolean => /\d\d:\d\d:\d\d|\d{10}[\d.]{3}/.test(value ?? '')

/** The errors of plain defaults that have repeated a time in a key. */
export const repeatedTimes = new WeakSet<object>()

/** Returns false if the error is known to come from another table's statement, which also fails the statements after it. */
export const mayComeFrom = ({ name }: TableSchema, error: HeadraceError): boolean => (failedCalls.get(error)?.args[0] ?? name) === name

export function recordIfRepeated(schema: TableSchema, omitted: readonly TimeDefault[], error: unknown): void {
  const violation = violationOf(error)
  if (violation !== null && mayComeFrom(schema, violation.error) && omitted.some(({ column }) => mayRepeat(schema, column, violation)))
    repeatedTimes.add(violation.error)
}

/**
 * A trigger may copy the time into the key of another table, which only the value shows. SQLite names columns instead of
 * values, so such a duplicate counts there, as it would without Headrace. A policy hides both.
 */
function mayRepeat({ name, columns }: TableSchema, column: string, violation: Violation): boolean {
  const { error, names, value } = violation
  const isInKey = columns.get(column)?.isRelated === true
  const isOtherTable = ![name.split('.').at(-1), ''].includes(textFieldOf(error.cause, 'table'))
  if (value !== null) return (isInKey && namesTime(violation)) || (isOtherTable && /:\d\d\.\d/.test(value))
  if (!error.message.includes('UNIQUE constraint')) return isInKey && error.details?.['sqlState'] === '23505'
  return [name, column].every(mentionedIn(names))
}
