/** Makes and upgrades the tables, on a connection of its own with an account that may. */
import type { Connection, ConnectionOptions, Pool } from 'mysql2/promise'
import type { MysqlDriver } from './driver.ts'
import { type ErrorContext, errno, type MysqlClientError, mysqlError } from './errors.ts'
import { tablesOutdated, tablesVersion, withSchema } from '../sql/own-tables.ts'
import { currentLayout, type Layout, layoutColumn, layoutOf } from './layout.ts'
import { tablesSql } from './own-tables.ts'

/** How long a change of the schema waits for branches that use the table, in seconds. */
const schemaWaitS = 10
/** How long the whole migration may take, in milliseconds: a large table may be rebuilt. */
const migrationMs = 600_000

export function migrationText(schema: string | null): string {
  return withSchema(tablesSql, schema)
}

export async function migrateDatabase(
  options: {
    readonly driver: MysqlDriver
    readonly branches: { readonly pool: Pool }
    readonly schema: string | null
    readonly connectTimeoutMs: number
  },
  context: ErrorContext,
): Promise<void> {
  let connection: Connection | null = null
  let timer: NodeJS.Timeout | undefined
  try {
    connection = await options.driver.createConnection(settingsOf(options.branches.pool, options.connectTimeoutMs))
    const opened = connection
    opened.on('error', () => undefined)
    timer = setTimeout(() => opened.destroy(), migrationMs)
    await opened.query(`set session lock_wait_timeout = ${schemaWaitS}`)
    const [rows] = await opened.query(`select ${layoutColumn}`)
    const layout = layoutOf((rows as Record<string, unknown>[])[0])
    const version = await versionOf(opened, layout)
    if (version !== null && version > tablesVersion) throw tablesOutdated(`MySQL '${context.name}'`, version)
    if (layout === currentLayout) await opened.query(migrationText(options.schema))
    else if (options.schema !== null) await opened.query(withSchema('', options.schema))
  } catch (error) {
    throw mysqlError(error, context)
  } finally {
    clearTimeout(timer)
    connection?.destroy()
  }
}

async function versionOf(connection: Connection, layout: Layout): Promise<number | null> {
  try {
    const [rows] = await connection.query(`select value from headrace_meta where name = '${layout.version}'`)
    const [row] = rows as { value: number }[]
    return row === undefined ? null : Number(row.value)
  } catch (error) {
    if ((error as MysqlClientError).errno === errno.noSuchTable) return null
    throw error
  }
}

/** The pool's own way to connect, and several statements in one call: a schema is a text of many. */
function settingsOf(pool: Pool, connectTimeout: number): ConnectionOptions {
  const { config } = pool.pool as unknown as { config: { connectionConfig: ConnectionOptions } }
  const { host, port, user, password, database, socketPath, ssl, localAddress, stream } = config.connectionConfig
  const given = {
    host,
    port,
    user,
    password,
    database,
    socketPath,
    ssl,
    localAddress,
    stream: typeof stream === 'function' ? stream : null,
  }
  return {
    ...(Object.fromEntries(Object.entries(given).filter(([, value]) => Boolean(value))) as ConnectionOptions),
    connectTimeout,
    multipleStatements: true,
  }
}
