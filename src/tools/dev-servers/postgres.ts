/**
 * Starts a dedicated PostgreSQL server for a test, in a temporary folder. PostgreSQL refuses to run as root, so tests
 * that run as root start it as another user.
 */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { programPath } from './binaries.ts'
import { fillDataFolder, templatesFolder } from './data-template.ts'
import { type Server, startServer } from './server-process.ts'

const initdbArgs = ['-A', 'trust', '--locale=C', '-E', 'UTF8']

export interface PostgresServerOptions {
  /** The value of `max_prepared_transactions`. Default: 64. PostgreSQL's own default is 0, which disables PREPARE TRANSACTION. */
  readonly maxPreparedTransactions?: number | undefined
  /** The value of `max_connections`. Default: 100. */
  readonly maxConnections?: number | undefined
  /** The primary to replicate from. If set, the new server is a standby until it is promoted. */
  readonly follows?: Server | undefined
  /** Additional arguments for `postgres`, such as `['-c', 'synchronous_commit=off']`. */
  readonly args?: readonly string[] | undefined
  /** Where the temporary folder of the server is created. Default: the system's folder for temporary files. */
  readonly parentFolder?: string | undefined
}

/**
 * Starts PostgreSQL with the superuser `postgres` and no password. PostgreSQL refuses to run as root, so if this
 * process is root, the server runs as the system user `postgres`.
 */
export function startPostgres(options: PostgresServerOptions = {}): Promise<Server> {
  const { maxPreparedTransactions = 64, maxConnections = 100, follows, args = [] } = options
  return startServer({
    name: 'postgres',
    parentFolder: options.parentFolder,
    runAs: 'postgres',
    stopSignal: 'SIGINT',
    readyLine: /database system is ready to accept (read-only )?connections/,
    async prepare(directory, identity) {
      const run = (program: string, args: readonly string[]): Promise<unknown> =>
        promisify(execFile)(programPath(program), ['-D', directory, '-U', 'postgres', '--no-sync', ...args], {
          ...identity,
          cwd: directory,
        })
      if (follows !== undefined) {
        await run('pg_basebackup', ['-h', follows.host, '-p', String(follows.port), '-R', '-c', 'fast'])
        return
      }
      // initdb writes the time zone of its environment into postgresql.conf.
      const inputs = [...initdbArgs, process.env['TZ'] ?? '', Intl.DateTimeFormat().resolvedOptions().timeZone]
      const initialise = (): Promise<unknown> => run('initdb', initdbArgs)
      await fillDataFolder(directory, { folder: templatesFolder(), program: programPath('postgres'), inputs, initialise }, identity)
    },
    command: (directory, port) => ({
      program: programPath('postgres'),
      args: [
        ...['-D', directory, '-p', String(port), '-c', 'listen_addresses=127.0.0.1', '-c', 'unix_socket_directories='],
        ...['-c', `max_prepared_transactions=${maxPreparedTransactions}`, '-c', `max_connections=${maxConnections}`],
        // By default, a killed server would leave its shared memory in `/dev/shm`.
        ...['-c', 'dynamic_shared_memory_type=mmap'],
        ...args,
      ],
    }),
    url: (port) => `postgres://postgres@127.0.0.1:${port}/postgres`,
  })
}
