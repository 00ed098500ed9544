/** HAProxy and nginx with a configuration of the test, as their owner would run them. */
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { programPath } from '../binaries.ts'
import { type Server, startServer } from '../server-process.ts'

/**
 * `configuration` is made for the folder and the port of the server, and stands
 * in balancer.conf there. Of nginx it is what stands in `http { … }`.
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
