/** Creates and closes `mysql2` pools, and inspects the pools that users pass to Headrace. */
import type { Connection, ConnectionOptions, Pool, PoolOptions } from 'mysql2/promise'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BudgetedPool } from '../connection-budget.ts'
import { type CoreConnection, destroyConnection, type MysqlDriver } from './driver.ts'
import { type MysqlTarget, socketSuffix } from './url.ts'

const preparedStatementsMax = 64
const idleMs = 60_000

export interface PoolLimits {
  readonly connectionLimit: number
  readonly maxIdle: number
  readonly connectTimeout: number
}

/** The pool connects on demand. Reads the TLS certificates, and throws 'engine-refused' if they are unusable. */
export function openPool(driver: MysqlDriver, target: MysqlTarget, limits: PoolLimits): Pool {
  return driver.createPool({
    ...target.options(driver),
    ...limits,
    idleTimeout: idleMs,
    // Allow several statements per call, because Headrace sends its own statements together at the start and end of a branch. The
    // app's statements are checked before they are sent.
    multipleStatements: true,
    // Count changed rows instead of matched rows, and never send a local file to a server that requests one.
    flags: ['-FOUND_ROWS', '-LOCAL_FILES'],
    maxPreparedStatements: preparedStatementsMax,
    jsonStrings: true,
    trace: false,
    enableKeepAlive: true,
  } as PoolOptions)
}

/** `mysql2` has no public method that lists the connections of a pool. */
function listConnections(pool: Pool, list: '_allConnections' | '_freeConnections'): CoreConnection[] {
  return (pool.pool as unknown as Record<string, { toArray(): CoreConnection[] } | undefined>)[list]?.toArray() ?? []
}

export const hasIdleConnection = (pool: Pool): boolean => listConnections(pool, '_freeConnections').length > 0

export const asBudgetedPool = (pool: Pool): BudgetedPool => ({
  size: () => listConnections(pool, '_allConnections').length,
  closeIdle() {
    const [oldest] = listConnections(pool, '_freeConnections')
    if (oldest !== undefined) destroyConnection(oldest)
    return oldest !== undefined
  },
})

/**
 * Closes a pool without waiting for the server. The pool's own `end` would wait for connections that are still being
 * established, and an unresponsive server never closes its side of a connection.
 */
export function endPool(pool: Pool): void {
  const connections = listConnections(pool, '_allConnections')
  // `pool.end()` notifies the server that the idle connections are closing.
  detach(pool.end().catch(() => undefined))
  for (const connection of connections) destroyConnection(connection)
}

const connectionOptionNames = `host port socketPath localAddress stream ssl database user password password2 password3 passwordSha1
  authPlugins enableCleartextPlugin allowPublicKeyRetrieval serverPublicKey`.split(/\s+/)

/** Uses the pool's address and login. The connection allows multiple statements, and keeps the server's default settings. */
export function connectOutsidePool(driver: MysqlDriver, pool: Pool, connectTimeout: number): Promise<Connection> {
  // Unless `stream` is a function that creates a socket, it is a single socket, which belongs to the pool.
  const options = Object.entries(configOf(pool).connectionConfig ?? {}).filter(
    ([name, value]) => connectionOptionNames.includes(name) && (name === 'stream' ? typeof value === 'function' : Boolean(value)),
  )
  return driver.createConnection({ ...Object.fromEntries(options), connectTimeout, multipleStatements: true })
}

interface PoolConfig {
  readonly connectionLimit?: number
  readonly resetOnRelease?: boolean
  readonly connectionConfig?: ConnectionOptions
}

const configOf = (pool: Pool): PoolConfig => (pool as unknown as { pool?: { config?: PoolConfig } }).pool?.config ?? {}

export function limitOf(pool: Pool): number {
  const { connectionLimit = 10 } = configOf(pool)
  return connectionLimit === 0 ? 1_000 : connectionLimit
}

export function checkPool(name: string, pool: Pool): void {
  if (typeof (pool as { getConnection?: unknown } | null)?.getConnection !== 'function' || configOf(pool).connectionConfig === undefined)
    throw new HeadraceError('option-invalid', `The pool of MySQL '${name}' must come from createPool(…) of mysql2/promise.`)
  if (limitOf(pool) < 2)
    throw new HeadraceError(
      'option-invalid',
      `The pool of MySQL '${name}' has a connectionLimit of 1. Recovery needs a connection in addition to the connection of a branch.`,
    )
  if (configOf(pool).resetOnRelease === true)
    throw new HeadraceError(
      'option-invalid',
      `The pool of MySQL '${name}' resets its connections on release, which breaks them after XA PREPARE: leave resetOnRelease out.`,
    )
}

export function addressOf(pool: Pool): string {
  const { host = '127.0.0.1', port = 3306, database = '', socketPath } = configOf(pool).connectionConfig ?? {}
  return `${host}:${port}/${database}${socketSuffix(socketPath)}`
}

export const allowsMultipleStatements = (pool: Pool): boolean => configOf(pool).connectionConfig?.multipleStatements === true
