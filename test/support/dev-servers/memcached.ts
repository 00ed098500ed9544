/** Starts a dedicated Memcached server for a test. */
import { connect } from 'node:net'
import { programPath } from '../../../src/tools/dev-servers/binaries.ts'
import { type Server, startServer } from '../../../src/tools/dev-servers/server-process.ts'

export interface MemcachedServerOptions {
  /** The server's memory limit, in megabytes. Default: 64. */
  readonly memoryMb?: number | undefined
  /** Additional arguments for `memcached`, such as `['-I', '2m']`. */
  readonly args?: readonly string[] | undefined
}

/** Starts a Memcached server. The server loses all its data when it restarts. */
export function startMemcached(options: MemcachedServerOptions = {}): Promise<Server> {
  const { memoryMb = 64, args = [] } = options
  return startServer({
    name: 'memcached',
    stopSignal: 'SIGTERM',
    readyLine: null,
    probe,
    command: (_directory, port) => ({
      program: programPath('memcached'),
      args: [
        '-l',
        '127.0.0.1',
        '-p',
        String(port),
        '-U',
        '0',
        '-m',
        String(memoryMb),
        ...(process.getuid?.() === 0 ? ['-u', 'root'] : []),
        ...args,
      ],
    }),
    url: (port) => `memcached://127.0.0.1:${port}`,
  })
}

function probe(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1', () => socket.write('version\r\n'))
    socket.once('data', () => {
      socket.destroy()
      resolve(true)
    })
    // A server that requires TLS closes the connection instead of replying. That also shows that the server is ready.
    socket.once('close', () => resolve(socket.bytesWritten > 0))
    socket.once('error', () => {})
  })
}
