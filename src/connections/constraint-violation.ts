/**
 * How an error tells that the data of a statement was refused: it has `violated` among
 * its details, with every name of the broken constraint, the usual one first. The list
 * is empty when a column has refused a value. `databases/failure-contract.ts` reads it.
 */
import { HeadraceError } from '../std/errors/errors.ts'

/** To be spread into the details of an error. Null: the error is of another kind. */
export const violationDetails = (names: readonly string[] | null): { readonly violated?: readonly string[] } =>
  names === null ? {} : { violated: names }

/** For a value that is not sent, since its column would refuse or change it. */
export const invalidValueError = (message: string): HeadraceError =>
  new HeadraceError('sql-failed', message, { details: violationDetails([]) })

/** No engine has a name for it, and the bare column is how SQLite and MySQL call a unique key. */
export const notNullNames = (table: string, column: string): string[] => [
  ...(table === '' ? [] : [`${table}.${column} not null`]),
  `${column} not null`,
]
