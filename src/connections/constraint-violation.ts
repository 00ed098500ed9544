/**
 * Defines how an error reports that the database refused a statement's data. The error's details contain `violated`, a
 * list of all names of the violated constraint, with the usual name first. The list is empty if a value was invalid for
 * its column. `databases/failure-contract.ts` reads this list.
 */
import { HeadraceError } from '../std/errors/errors.ts'

/** Returns an object to spread into an error's details. `names` is null if the error is not a violation. */
export const violationDetails = (names: readonly string[] | null): { readonly violated?: readonly string[] } =>
  names === null ? {} : { violated: names }

/** Creates the error for a value that is not sent to the database, because its column would refuse or alter the value. */
export const invalidValueError = (message: string): HeadraceError =>
  new HeadraceError('sql-failed', message, { details: violationDetails([]) })

/**
 * Returns the names that Headrace uses for a NOT NULL violation, for which no engine reports a name. The column name
 * alone would be ambiguous, because SQLite and MySQL use it as the name of a unique key.
 */
export const notNullNames = (table: string, column: string): string[] => [
  ...(table === '' ? [] : [`${table}.${column} not null`]),
  `${column} not null`,
]
