/**
 * The driver adapter of the shared PrismaClient. The adapter has no connection, and its transactions send no BEGIN or
 * COMMIT. A transaction only routes statements: its first statement is a marker that names a route, and each later
 * statement goes to the session of that route. A statement without a route is refused.
 *
 * The async context cannot identify the session, because Prisma dispatches the requests of several callers together,
 * and merges their `findUnique` calls unless they belong to different transactions.
 */
import type { SqlDriverAdapter, SqlDriverAdapterFactory, SqlQuery, Transaction } from '@prisma/driver-adapter-utils'
import { ormFailures } from '../../../databases/failure-contract.ts'
import type { OrmEngine } from '../../../databases/orm-contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { OrmSession } from '../session.ts'
import type { Dialect, StatementResult } from './dialect.ts'

/** The destination of one operation's statements, and a record of their effects. */
export interface Route {
  /** Null during the warm-up, whose statements are not sent and return no rows. */
  readonly session: OrmSession | null
  hasChangedRows: boolean
  /** The error of the last failed statement, as Prisma received it. */
  failure?: unknown
}

const marker = '-- Headrace binds this transaction to a handler'
const unclaimedRoutes = new Map<number, Route>()
let routeCount = 0

/** Routes a Prisma transaction. `send` must execute its arguments as the first statement of that transaction. */
export async function routeTransaction(route: Route, send: (sql: string, id: number) => PromiseLike<unknown>): Promise<void> {
  const id = routeCount++
  unclaimedRoutes.set(id, route)
  const [sent] = await Promise.allSettled([send(marker, id)])
  if (unclaimedRoutes.delete(id))
    throw new HeadraceError(
      'option-invalid',
      'The client for prismaFor must use the adapter that its function receives, and no other adapter.',
      sent.status === 'rejected' ? { cause: sent.reason } : {},
    )
}

async function refuseUnrouted(): Promise<never> {
  throw new HeadraceError(
    'statement-refused',
    'This Prisma statement belongs to no handler or query. Use only the client that orm(databases.…) returns. In an extension, use query(args) or Prisma.getExtensionContext(this) instead of the client that was extended.',
  )
}

const nothingToDo = async (): Promise<void> => {}

export function adapterOf(provider: OrmEngine, dialect: Dialect): SqlDriverAdapterFactory & { readonly provider: OrmEngine } {
  const names = { provider, adapterName: 'headrace' }
  function startTransaction(): Transaction {
    let route: Route | undefined
    return {
      ...names,
      options: { usePhantomQuery: true },
      commit: nothingToDo,
      rollback: nothingToDo,
      queryRaw: (query) => (route === undefined ? refuseUnrouted() : runStatement(dialect, route, query)),
      async executeRaw(query) {
        if (route !== undefined) return (await runStatement(dialect, route, query)).count
        const id = query.sql.startsWith(marker) ? Number(query.args[0]) : Number.NaN
        route = unclaimedRoutes.get(id)
        return unclaimedRoutes.delete(id) ? 0 : refuseUnrouted()
      },
    }
  }
  const adapter: SqlDriverAdapter = {
    ...names,
    queryRaw: refuseUnrouted,
    executeRaw: refuseUnrouted,
    executeScript: refuseUnrouted,
    startTransaction: async () => startTransaction(),
    getConnectionInfo: () => dialect.connectionInfo,
    dispose: nothingToDo,
  }
  return { ...names, connect: async () => adapter }
}

async function runStatement(dialect: Dialect, route: Route, query: SqlQuery): Promise<StatementResult> {
  if (route.session === null) return { columnNames: [], columnTypes: [], rows: [], count: 0 }
  try {
    const result = await dialect.run(route.session, query)
    if (result.count > 0 && !/^\W*select\b/i.test(query.sql)) route.hasChangedRows = true
    return result
  } catch (error) {
    const failure = ormFailures.get(error as object)
    if (failure === undefined) throw error
    route.failure = HeadraceError.is(error) ? error : driverAdapterError(dialect, error as Error)
    ormFailures.set(route.failure as object, failure)
    throw route.failure
  }
}

/** Prisma recognises the errors of an adapter by their name and their cause. */
function driverAdapterError(dialect: Dialect, error: Error): Error {
  const cause = dialect.describe(error)
  return Object.assign(new Error('message' in cause ? cause.message : cause.kind), { name: 'DriverAdapterError', cause })
}
