/**
 * Supports upserts that add an amount to a checked column, such as -30 to a balance with `check (cents >= 0)`.
 *
 * SQLite applies a table's checks to the proposed row before it looks for a conflict, so it would refuse the amount
 * even if the sum is valid. If a check refuses a row of such an upsert, the existing row is therefore updated directly.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { mentionedIn } from '../../sql/table-schema.ts'
import type { IdentifierQuoter } from '../../sql/validate-sql-input.ts'
import { collationsOf, predicatesOf, type TableKeyInfo } from '../catalog/table-keys.ts'
import { asciiLowerCase, quoteIdentifier } from '../../../std/text/sql-names.ts'

/** A statement that runs once for each input row. */
export interface RowStatement {
  /** The pieces of SQL text before, between and after the parameters. */
  readonly parts: readonly string[]
  readonly text: string
  /** For each parameter, the position of its column in the input row. */
  readonly positions: readonly number[]
}

export const rowStatement = (parts: readonly string[], positions: readonly number[]): RowStatement => ({
  parts,
  text: parts.join('?'),
  positions,
})

interface Upsert {
  readonly table: string
  readonly key: readonly string[]
  /** The columns of the input rows. */
  readonly columns: readonly string[]
  /** The columns that change in an existing row, including those in `add`. */
  readonly changed: readonly string[]
  readonly add: readonly string[]
}

/** Marks the place of a parameter while a statement is built. SQL text never contains a zero character. */
const placeholder = '\0'

/** SQLITE_CONSTRAINT_CHECK. */
const checkFailedCode = 275

export const isCheckFailure = (error: unknown): boolean => HeadraceError.is(error) && error.details?.['sqliteCode'] === checkFailedCode

/**
 * Builds the UPDATE that has the same effect as the upsert if the row exists. Returns null if no added column is
 * checked, or if only SQLite can tell which row the upsert conflicts with.
 */
export function updateOfExistingRow(names: IdentifierQuoter, info: TableKeyInfo, upsert: Upsert): RowStatement | null {
  const { table, key, columns, changed, add } = upsert
  if (!changed.some((column) => add.includes(column) && info.isChecked(column))) return null
  const [predicate, ...otherPredicates] = predicatesOf(info, key)
  const isInPredicate = mentionedIn([predicate ?? ''])
  const collations = collationsOf(info, key)
  if (collations === null || otherPredicates.length > 0 || info.generated.some(isInPredicate)) return null

  const positions: number[] = []
  const parameter = (column: string): string => {
    positions.push(columns.indexOf(column))
    return placeholder
  }
  const assignments = changed.map((column) => {
    const name = names.column(column)
    return `${name} = ${add.includes(column) ? `${name} + ` : ''}${parameter(column)}`
  })
  const conditions = key.map(
    (column, nth) => `${names.column(column)} = ${parameter(column)} collate ${quoteIdentifier(collations[nth] as string)}`,
  )
  if (predicate !== undefined) {
    // Two rows conflict only if the partial index covers both the stored row and the row that would be inserted.
    const proposed = [...info.defaults].map(([name, defaultSql]) => {
      const given = columns.find((column) => asciiLowerCase(column) === name)
      return `${given === undefined ? `(${defaultSql}\n)` : parameter(given)} as ${quoteIdentifier(name)}`
    })
    conditions.push(
      `(${predicate.slice('where'.length)})`,
      `exists (select 1 from (select ${proposed.join(', ')}) as ${names.table(table)} ${predicate})`,
    )
  }
  // Like the DO UPDATE of an upsert, OR ABORT overrides a constraint's own conflict clause, such as ON CONFLICT REPLACE.
  const text = `update or abort ${names.table(table)} set ${assignments.join(', ')} where ${conditions.join(' and ')}`
  return rowStatement(text.split(placeholder), positions)
}
