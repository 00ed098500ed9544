/** The rules for statements of an ORM that all SQL engines share. See `databases/orm-contract.ts`. */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ReadDatabase } from '../contract.ts'
import { violationOf } from '../failure-contract.ts'
import { type OrmEngine, type OrmOptions, ormTopLevels } from '../orm-contract.ts'

/** Throws if the statement must not be sent to this engine. */
export function ormOptionsFor<Engine extends OrmEngine>(engine: Engine, orm: OrmOptions, database: string): OrmOptions<Engine> {
  if (orm.failure !== undefined) throw orm.failure
  if (orm.engine === engine) return orm as OrmOptions<Engine>
  throw new HeadraceError(
    'statement-refused',
    `This ORM client was set up for a ${orm.engine} database, but '${database}' runs on ${engine}. Pass the client the database that it was set up for. In a test, run that database on a server.`,
  )
}

/**
 * Passes the error to the ORM and returns true, if the ORM can recover by rolling back to its savepoint. Conflicts and
 * timeouts are never recoverable, because they depend on the batch, and Headrace retries them.
 */
export function recoverInSavepoint(orm: OrmOptions | undefined, error: unknown): boolean {
  if (orm?.recover === undefined) return false
  const violation = violationOf(error)
  // PostgreSQL refuses all statements between the first failure and the rollback with SQLSTATE 25P02.
  const followsFailure = HeadraceError.is(error) && error.details?.['sqlState'] === '25P02'
  if (violation === null && !followsFailure) return false
  orm.recover(error as HeadraceError)
  return true
}

/** Throws 'statement-refused' if a handler has left a transaction open, whose writes would otherwise commit with the batch. */
export function refuseOpenTransactions(databases: Readonly<Record<string, ReadDatabase>>): void {
  for (const [name, database] of Object.entries(databases))
    if (ormTopLevels.get(database)?.inner)
      throw new HeadraceError(
        'statement-refused',
        `A transaction of the ORM on '${name}' is still open. Await its commit or its rollback before the handler returns.`,
      )
}
