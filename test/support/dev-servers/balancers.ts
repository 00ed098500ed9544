/** Runs HAProxy or nginx as an operator would, with a configuration that the test supplies. */
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { programPath } from '../../../src/tools/dev-servers/binaries.ts'
import { type Server, startServer } from '../../../src/tools/dev-servers/server-process.ts'

/**
 * Starts HAProxy or nginx. `configuration` receives the server's folder and port, and its result is written to
 * balancer.conf in that folder. For nginx, `configuration` returns only the contents of the `http { … }` block.
 */
export function startBalancerProgram(
  program: 'haproxy' | 'nginx',
  configuration: (directory: string, port: number) => string,
): Promise<Server> {
  return startServer({
    name: program,
    stopSignal: 'SIGTERM',
    readyLine: null,
    probe,
    command: (directory, port) => {
      const file = join(directory, 'balancer.conf')
      const text = configuration(directory, port)
      writeFileSync(file, program === 'haproxy' ? text : fullNginxConfig(directory, text))
      return { program: programPath(program), args: program === 'haproxy' ? ['-db', '-f', file] : ['-c', file] }
    },
    url: (port) => `http://127.0.0.1:${port}`,
  })
}

function fullNginxConfig(directory: string, http: string): string {
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((kind) => `${kind}_temp_path ${directory}/${kind};`)
  return `daemon off;
pid ${directory}/nginx.pid;
error_log stderr;
events {}
http {
access_log off;
${temporary.join('\n')}
${http}
}
`
}

function probe(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1', () => {
      socket.destroy()
      resolve(true)
    })
    socket.once('error', () => resolve(false))
  })
}
