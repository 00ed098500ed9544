/** A server without a line of log for each request. */
import * as fastify from 'fastify'

/** Fastify has a class for it since 5.10, and had an option before. */
export function withoutRequestLog(): Pick<fastify.FastifyServerOptions, 'logController' | 'disableRequestLogging'> {
  return 'LogController' in fastify
    ? { logController: new fastify.LogController({ disableRequestLogging: true }) }
    : { disableRequestLogging: true }
}
