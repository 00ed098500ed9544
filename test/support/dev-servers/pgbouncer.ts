/** Runs PgBouncer in front of a PostgreSQL server, to test how a connection pooler affects sessions. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { programPath } from '../../../src/tools/dev-servers/binaries.ts'
import { type Server, startServer } from '../../../src/tools/dev-servers/server-process.ts'

export interface PgbouncerServerOptions {
  /** The URL of the PostgreSQL server that PgBouncer connects to. */
  readonly postgresUrl: string
  /** The pool mode. Default: 'transaction', in which each transaction of a client may run in a different server session. */
  readonly mode?: 'transaction' | 'session'
  /**
   * The maximum number of sessions on the PostgreSQL server. Default: 1, so that each client sees the session state
   * that other clients leave behind.
   */
  readonly sessionsMax?: number
}

/** Starts PgBouncer. It accepts any user name, and requires no password. */
export function startPgbouncer(options: PgbouncerServerOptions): Promise<Server> {
  const { postgresUrl, mode = 'transaction', sessionsMax = 1 } = options
  const { hostname, port: serverPort, pathname, username } = new URL(postgresUrl)
  return startServer({
    name: 'pgbouncer',
    runAs: 'postgres',
    stopSignal: 'SIGINT',
    readyLine: /process up/,
    command(directory, port) {
      const settings = join(directory, 'pgbouncer.ini')
      writeFileSync(
        settings,
        `[databases]
* = host=${hostname} port=${serverPort} user=${username}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = ${port}
unix_socket_dir =
auth_type = any
pool_mode = ${mode}
default_pool_size = ${sessionsMax}
`,
      )
      return { program: programPath('pgbouncer'), args: [settings] }
    },
    url: (port) => `postgres://${username}@127.0.0.1:${port}${pathname}`,
  })
}
