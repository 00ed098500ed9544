/** Sets up Prisma for a database. A PrismaClient is expensive to create, so all handlers and queries share one client. */
import type { DatabaseHandle, ReadDatabase } from '../../../databases/contract.ts'
import { registerWarmUp } from '../../../std/async/warm-ups.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { checkNames } from '../../../std/options/bounds.ts'
import { binderOf, engineOf } from '../session.ts'
import { adapterOf } from './adapter.ts'
import { bindClient } from './bound-client.ts'
import { mysqlDialect } from './mysql.ts'
import { type PrismaClient, warmUp } from './scope.ts'
import { postgresDialect } from './postgres.ts'
import { sqliteDialect } from './sqlite.ts'

/** The options of your own driver adapter that determine where and how values are stored. */
export interface PrismaOptions {
  /** On PostgreSQL, the schema of the models that do not name a schema. Default: 'public'. */
  readonly schema?: string | undefined
  /** On SQLite, the format in which a DateTime is written. Default: 'iso8601'. */
  readonly timestampFormat?: 'iso8601' | 'unixepoch-ms' | undefined
}

/** A driver adapter, for the option `adapter` of PrismaClient. */
export interface PrismaAdapter {
  readonly provider: 'postgres' | 'mysql' | 'sqlite'
  readonly adapterName: string
  // biome-ignore lint/suspicious/noExplicitAny: the connection's type belongs to a package that the app may not have.
  connect(): Promise<any>
}

const engines = {
  postgres: { dialectOf: postgresDialect, optionNames: ['schema'] },
  mysql: { dialectOf: mysqlDialect, optionNames: [] },
  sqlite: { dialectOf: sqliteDialect, optionNames: ['timestampFormat'] },
}

const majorVersionMin = 7

/**
 * Sets up Prisma for a database.
 *
 * ```ts
 * const orm = prismaFor(shop, (adapter) => new PrismaClient({ adapter }))
 *
 * const soldOut = query('stock.sold-out', {
 *   input: z.object({}),
 *   databases: { shop },
 *   load: (_, { shop }) => orm(shop).stock.findMany({ where: { units: 0 } }),
 * })
 * ```
 *
 * Call the result with the database that a handler or a query receives, to get a Prisma client whose statements belong
 * to that handler's transaction. `createClient` is called once, when the app starts.
 */
export function prismaFor<Client extends { $transaction: unknown }>(
  handle: DatabaseHandle,
  createClient: (adapter: PrismaAdapter) => Client,
  options: PrismaOptions = {},
): (database: ReadDatabase) => Client {
  const engine = engineOf('prismaFor', handle)
  const { dialectOf, optionNames } = engines[engine]
  checkNames(`prismaFor on ${engine}`, options, optionNames)
  if (typeof createClient !== 'function') throw createClientError()
  const adapter = adapterOf(engine, dialectOf(options))
  let client: PrismaClient | undefined
  const sharedClient = (): PrismaClient => (client ??= checkClient(createClient(adapter)))
  registerWarmUp(async () => warmUp(sharedClient()))
  return binderOf(engine, (session) => bindClient(sharedClient(), session) as Client)
}

const createClientError = (): HeadraceError =>
  new HeadraceError(
    'option-invalid',
    'The second argument of prismaFor must be a function like (adapter) => new PrismaClient({ adapter }).',
  )

function checkClient(created: unknown): PrismaClient {
  const client = created as { $transaction?: unknown; _clientVersion?: string } | undefined
  if (typeof client?.$transaction !== 'function') throw createClientError()
  if (Number.parseInt(client._clientVersion ?? '', 10) < majorVersionMin)
    throw new HeadraceError(
      'option-invalid',
      `prismaFor needs Prisma ${majorVersionMin}, but Prisma ${client._clientVersion} generated this client. Install prisma@${majorVersionMin} and @prisma/client@${majorVersionMin}, and run prisma generate.`,
    )
  return created as PrismaClient
}
