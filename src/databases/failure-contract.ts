/** What an error of a database tells of its server, beyond its code: no command is to blame for these. */
import { HeadraceError } from '../std/errors.ts'

/** How PostgreSQL and MySQL say that the server, or an account, has all the connections or statements that it may have. */
const crowded: readonly unknown[] = ['53300', 1040, 1203, 1226]

/** Whether the server has refused a connection, for its account or its database. A statement can end with the same codes, and then they are its own. */
export function isShutOut({ code, details }: HeadraceError): boolean {
  return details?.['connecting'] === true && (code === 'engine-refused' || code === 'sql-failed')
}

/** Whether the server has answered that it has no room for one more. */
export function isCrowded(error: unknown): boolean {
  return HeadraceError.is(error) && crowded.includes(error.details?.['errno'] ?? error.details?.['sqlState'])
}

/** The name of the database, when the error or one of its causes says that its server is read-only; else null. */
export function readOnlyDatabase(error: unknown): string | null {
  if (!HeadraceError.is(error)) return null
  return error.details?.['readOnly'] === true ? String(error.details['database']) : readOnlyDatabase(error.cause)
}
