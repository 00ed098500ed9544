/** The parts of a Drizzle client that are the same in Drizzle 0.x and 1.0. */
import { ormFailures } from '../../databases/failure-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { queryMysql } from './mysql-driver.ts'
import type { OrmSession } from './session.ts'

/** Inside a transaction, the client also has `rollback()`. */
export type CreateClient = (session: OrmSession, isTransaction: boolean) => object

/** Returns the members of a `mysql2` connection that Drizzle uses. */
export const mysql2ClientOf = (session: OrmSession): object => ({
  query: ({ sql, ...options }: { sql: string }, params: readonly unknown[]) => queryMysql(session, sql, params, options),
  connection: {
    query(): never {
      const error = new HeadraceError(
        'statement-refused',
        "Drizzle's iterator() is not available inside a command or a query. Await the select.",
      )
      // Drizzle 1.0 wraps this error.
      ormFailures.set(error, { error, record: async () => {} })
      throw error
    },
  },
})
