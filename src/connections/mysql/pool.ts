/** Pools of `mysql2`: those that Headrace makes, and what it must know of one that it is handed. */
import type { Connection, ConnectionOptions, Pool, PoolOptions } from 'mysql2/promise'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type CoreConnection, destroyConnection, type MysqlDriver } from './driver.ts'
import type { MysqlTarget } from './url.ts'

const preparedStatementsMax = 64
const idleMs = 60_000

export interface PoolLimits {
  readonly connectionLimit: number
  readonly maxIdle: number
  readonly connectTimeout: number
}

/** Connects when it is asked for a connection. Reads the certificates, and throws 'engine-refused'. */
export function openPool(driver: MysqlDriver, target: MysqlTarget, limits: PoolLimits): Pool {
  return driver.createPool({
    ...target.options(driver),
    ...limits,
    idleTimeout: idleMs,
    // The statements of Headrace's own at the ends of a branch go in one call; a statement of the app is looked at first.
    multipleStatements: true,
    // Counts rows that were changed, not rows that were found; and no file of this machine goes to a server that asks for it.
    flags: ['-FOUND_ROWS', '-LOCAL_FILES'],
    maxPreparedStatements: preparedStatementsMax,
    jsonStrings: true,
    trace: false,
    enableKeepAlive: true,
  } as PoolOptions)
}

/** Ends a pool, and waits for no server. The pool itself would wait for connections that are being made, and a silent server closes none. */
export function endPool(pool: Pool): void {
  const { _allConnections: all } = pool.pool as unknown as { _allConnections?: { length: number; get(index: number): CoreConnection } }
  const connections = all === undefined ? [] : Array.from({ length: all.length }, (_, index) => all.get(index))
  // It tells the server of those that idle.
  detach(pool.end().catch(() => undefined))
  for (const connection of connections) destroyConnection(connection)
}

/** The options that say where the server is, and how to log in there. */
const connectionOptionNames = `host port socketPath localAddress stream ssl database user password password2 password3 passwordSha1
  authPlugins enableCleartextPlugin allowPublicKeyRetrieval serverPublicKey`.split(/\s+/)

/** A connection beside those of the pool, made in the same way. It takes several statements in one call, and keeps the settings of the server. */
export function connectOutsidePool(driver: MysqlDriver, pool: Pool, connectTimeout: number): Promise<Connection> {
  // A stream that is no function is one socket, and that is the pool's.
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
  const { host = '127.0.0.1', port = 3306, database = '' } = configOf(pool).connectionConfig ?? {}
  return `${host}:${port}/${database}`
}

/** Whether its connections take several statements in one call. */
export const allowsMultipleStatements = (pool: Pool): boolean => configOf(pool).connectionConfig?.multipleStatements === true
