/** Starts listening on a port, and turns a failure into an error message that an operator can act on. */
import type { FastifyInstance } from 'fastify'
import { HeadraceError } from '../../std/errors/errors.ts'
import { listenBacklog } from '../../std/os/socket-limits.ts'

export interface ListenOptions {
  readonly host: string
  /** The TCP port. 0 selects a free port. */
  readonly port: number
  readonly text: string
}

/** Resolves with the server's URL. Throws 'listen-failed'. */
export async function listen(server: Pick<FastifyInstance, 'listen'>, { host, port, text }: ListenOptions): Promise<string> {
  try {
    return await server.listen({ host, port, backlog: listenBacklog, listenTextResolver: (address) => `${text} ${address}` })
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException
    const reason = code === 'EADDRINUSE' ? 'the port is in use' : code === 'EACCES' ? 'permission was denied' : `${code ?? error}`
    throw new HeadraceError(
      'listen-failed',
      `Cannot listen on ${host}:${port}: ${reason}. Specify another port or host, or stop the program that is using the port.`,
      { cause: error },
    )
  }
}
