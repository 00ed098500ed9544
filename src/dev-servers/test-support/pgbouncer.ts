/** PgBouncer in front of a PostgreSQL server, for a test of what a pooler does to sessions. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { programPath } from '../binaries.ts'
import { type Server, startServer } from '../server-process.ts'

export interface PgbouncerServerOptions {
  /** The PostgreSQL server behind it. */
  readonly postgresUrl: string
  /** Default: 'transaction': a client gets any session for each transaction. */
  readonly mode?: 'transaction' | 'session'
  /** Sessions on the server, at most. Default: 1, so that clients share what they leave in it. */
  readonly sessionsMax?: number
}

/** Starts PgBouncer. Clients are let in under any name, without a password. */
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
