/** The type of the requests that the command and query routes share. */
import type { FastifyRequest } from 'fastify'

/** A request whose path names a command or a query. */
export type NamedRequest = FastifyRequest<{ Params: { name: string } }>
