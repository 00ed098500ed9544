/** Creates the handle of a MySQL or MariaDB database. The handle validates the options and opens the connection pools. */
import type { Pool } from 'mysql2/promise'
import { checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ConnectOptions, Participant, ParticipantHandle } from '../participant-contract.ts'
import { checkHandleOptions, missingUrlError } from '../sql/database-options.ts'
import { loadDriver } from '../../connections/mysql/driver.ts'
import { addressOf, checkPool, limitOf, openPool, allowsMultipleStatements } from '../../connections/mysql/pool.ts'
import { MysqlParticipant } from './participant.ts'
import { checkDatabaseName } from './system-tables/location.ts'
import { type MysqlTarget, mysqlTarget } from '../../connections/mysql/url.ts'
import { tableCatalog } from './catalog/declared-tables.ts'

export interface MysqlOptions {
  /**
   * The connection URL, as `mysql://user:password@host:port/database`. `mariadb://` is equivalent. Set either this option
   * or `pool`. A missing URL is refused only when the database is opened, so a test can import the app without setting
   * the URL.
   */
  readonly url?: string | undefined
  /**
   * Your own `mysql2/promise` pool. Use the pool only for Headrace, because Headrace changes the settings of its
   * sessions. Headrace never closes the pool. The pool needs at least two connections, and must not reset them on
   * release. With `multipleStatements: true`, a transaction takes fewer round trips.
   */
  readonly pool?: Pool | undefined
  /**
   * The SQL that creates your tables. `headrace migrate` runs it after creating Headrace's own tables. Write it so that
   * a second run changes nothing.
   */
  readonly schema?: string | undefined
  /**
   * A separate database on the same server for Headrace's own tables, which hides them from your migration tools.
   * `headrace migrate` creates that database, and it cannot be shared between several of your databases. Default:
   * Headrace's tables are in the same database as your tables.
   */
  readonly headraceSchema?: string | undefined
  /**
   * The maximum number of connections that a node opens for everything except queries, which get five more. An app
   * needs at least three, and raises a lower value with a warning. Default: 10.
   */
  readonly poolMax?: number | undefined
  /** The timeout of a statement outside a transaction branch, in milliseconds. Default: 10,000. */
  readonly statementTimeoutMs?: number | undefined
  /** The timeout for opening a connection, in milliseconds. Default: 5,000. */
  readonly connectTimeoutMs?: number | undefined
}

const optionNames = ['url', 'pool', 'schema', 'headraceSchema', 'poolMax', 'statementTimeoutMs', 'connectTimeoutMs'] as const
const auxiliaryMax = 4

/**
 * Declares a MySQL or MariaDB database for an app or a coordinator.
 *
 * ```ts
 * const shop = mysql('shop', {
 *   url: process.env.SHOP_URL, // mysql://user:password@host:3306/shop
 *   schema: 'create table if not exists stock (sku varchar(40) primary key, units integer not null)',
 * })
 * ```
 *
 * No connection is opened before `connect` is called. Throws 'option-invalid' or 'option-unknown' for bad options.
 */
export function mysql<const Name extends string>(name: Name, options: MysqlOptions): ParticipantHandle<Name> {
  checkHandleOptions('MySQL', name, options, optionNames)
  const { url, pool, schema, headraceSchema, poolMax = 10, statementTimeoutMs = 10_000, connectTimeoutMs = 5_000 } = options
  if (url !== undefined && pool !== undefined)
    throw new HeadraceError('option-invalid', `MySQL '${name}' needs either a url or a pool of your own, but not both.`)
  checkInteger(`poolMax of MySQL '${name}'`, poolMax, 1, 1_000)
  checkInteger(`statementTimeoutMs of MySQL '${name}'`, statementTimeoutMs, 10, 3_600_000)
  checkInteger(`connectTimeoutMs of MySQL '${name}'`, connectTimeoutMs, 10, 600_000)
  if (headraceSchema !== undefined) checkDatabaseName(`headraceSchema of MySQL '${name}'`, headraceSchema)
  const target = url === undefined ? null : mysqlTarget(`MySQL '${name}'`, url)
  if (pool !== undefined) checkPool(name, pool)
  const address = pool === undefined ? target?.address : addressOf(pool)
  const visibleOptions: Record<string, unknown> = {
    address,
    poolMax,
    statementTimeoutMs,
    connectTimeoutMs,
    ...(schema === undefined ? {} : { schema }),
    ...(headraceSchema === undefined ? {} : { headraceSchema }),
  }

  return Object.freeze({
    kind: 'database' as const,
    name,
    engine: 'mysql',
    // The url and the pool are left out, because they contain the password.
    options: Object.freeze(visibleOptions),
    tableCatalog,
    ...(pool === undefined && { poolSizes: { poolMax, readersMax: auxiliaryMax + 1 } }),
    async connect({ budget, branchesMax, idleMsMin = 0 }: ConnectOptions = {}): Promise<Participant> {
      if (branchesMax !== undefined) checkInteger('branchesMax', branchesMax, 1, 10_000)
      if (address === undefined) throw missingUrlError('MySQL', name)
      const driver = await loadDriver()
      const common = {
        name,
        address,
        driver,
        schema: schema ?? null,
        headraceSchema: headraceSchema ?? null,
        connectTimeoutMs,
        statementTimeoutMs,
        idleMsMin,
      }
      if (pool !== undefined) {
        const limit = limitOf(pool)
        const auxiliary = Math.min(auxiliaryMax, Math.max(1, Math.floor(limit / 4)))
        const max = Math.min(branchesMax ?? poolMax, limit - auxiliary)
        return new MysqlParticipant({
          ...common,
          branches: { pool, max },
          auxiliary: { pool, max: auxiliary },
          multiStatements: allowsMultipleStatements(pool),
          owned: [],
        })
      }
      // One connection is reserved for cancelling statements that take too long.
      const available = (budget?.max ?? Number.POSITIVE_INFINITY) - 1
      const auxiliarySize = Math.min(auxiliaryMax, Math.floor(available / 2))
      const max = Math.min(branchesMax ?? poolMax, available - auxiliarySize)
      const open = (connectionLimit: number, maxIdle: number): Pool =>
        openPool(driver, target as MysqlTarget, { connectionLimit, maxIdle: Math.max(1, maxIdle), connectTimeout: connectTimeoutMs })
      const branches = open(max, max - 1)
      const auxiliary = open(auxiliarySize + 1, auxiliarySize - 1)
      return new MysqlParticipant({
        ...common,
        budget,
        branches: { pool: branches, max },
        auxiliary: { pool: auxiliary, max: auxiliarySize },
        multiStatements: true,
        owned: [branches, auxiliary],
      })
    },
  })
}
