/** The HTTP side of every baseline: a Fastify server in a child process, with the routes and responses of Headrace. */
import type { IncomingHttpHeaders } from 'node:http'
import Fastify from 'fastify'

export type Outcome = { readonly status: 'committed'; readonly result: unknown } | { readonly status: 'rejected'; readonly code: string }

export interface Request {
  readonly id: string
  readonly headers: IncomingHttpHeaders
  readonly body: unknown
}

export const accept = (result: unknown): Outcome => ({ status: 'committed', result })
export const reject = (code: string): Outcome => ({ status: 'rejected', code })

export async function serve(commands: Readonly<Record<string, (request: Request) => Promise<Outcome>>>): Promise<void> {
  const server = Fastify()
  for (const [name, handle] of Object.entries(commands)) {
    server.post(`/commands/${name}`, async ({ headers, body }) => {
      const id = String(headers['idempotency-key'])
      return { id, ...(await handle({ id, headers, body })) }
    })
  }
  process.once('disconnect', () => process.exit())
  // The listen backlog is the same as Headrace's, so that a crowd waits equally long for its connections.
  process.send?.(await server.listen({ port: 0, host: '127.0.0.1', backlog: 16_384 }))
}
