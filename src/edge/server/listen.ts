/** Where servers begin to listen, and what their operators hear when they cannot. */
import type { FastifyInstance } from 'fastify'
import { HeadraceError } from '../../std/errors/errors.ts'

export interface ListenOptions {
  readonly host: string
  /** 0 takes a free one. */
  readonly port: number
  /** What the log says before the address. */
  readonly text: string
}

/** Resolves with the url. Throws 'listen-failed'. */
export async function listen(server: Pick<FastifyInstance, 'listen'>, { host, port, text }: ListenOptions): Promise<string> {
  try {
    return await server.listen({ host, port, listenTextResolver: (address) => `${text} ${address}` })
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
