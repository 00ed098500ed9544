/**
 * Lets Headrace's own statements run in a session with `sql_safe_updates`. That setting refuses an UPDATE or DELETE
 * unless the optimizer finds its rows through an index and a WHERE clause. The session keeps the setting, so that it
 * still protects the app's own SQL.
 */
import type { ConnectionState } from './connection.ts'

/** Turns `sql_safe_updates` off for one statement, if it is an UPDATE or a DELETE. Each server reads one of the two comments. */
export const exemptFromSafeUpdates = (statement: string, { safeUpdates }: ConnectionState): string =>
  safeUpdates
    ? statement.replace(/^(?:update|delete)\b/, '/*M! set statement sql_safe_updates = 0 for */ $& /*+ set_var(sql_safe_updates = 0) */')
    : statement
