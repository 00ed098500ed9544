/** Starts a dedicated Redis server for a test, in a temporary folder. */
import { programPath } from '../../../src/tools/dev-servers/binaries.ts'
import { type Server, startServer } from '../../../src/tools/dev-servers/server-process.ts'

export interface RedisServerOptions {
  /** Enables the append-only file, with this fsync policy. By default there is no such file, so a restart loses all data. */
  readonly appendfsync?: 'always' | 'everysec' | 'no' | undefined
  readonly password?: string | undefined
  /** Additional arguments for `redis-server`, such as `['--maxmemory', '8mb']`. */
  readonly args?: readonly string[] | undefined
  /** The program to run instead of `redis-server`, such as a wrapper that preloads a fake clock. */
  readonly program?: string | undefined
}

/** Starts a Redis server on a free port. */
export function startRedis(options: RedisServerOptions = {}): Promise<Server> {
  const { appendfsync, password, args = [] } = options
  return startServer({
    name: 'redis',
    stopSignal: 'SIGTERM',
    readyLine: /Ready to accept connections/,
    command: (directory, port) => ({
      program: options.program ?? programPath('redis-server'),
      args: [
        ...['--port', String(port), '--bind', '127.0.0.1', '--dir', directory, '--daemonize', 'no', '--save', ''],
        ...['--appendonly', appendfsync === undefined ? 'no' : 'yes'],
        ...(appendfsync === undefined ? [] : ['--appendfsync', appendfsync]),
        ...(password === undefined ? [] : ['--requirepass', password]),
        ...args,
      ],
    }),
    url: (port) => `redis://${password === undefined ? '' : `:${encodeURIComponent(password)}@`}127.0.0.1:${port}`,
  })
}
