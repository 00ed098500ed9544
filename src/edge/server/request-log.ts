/** Provides the Fastify options that turn off the log line for each request. */
import * as fastify from 'fastify'

/** Fastify has the `LogController` class since 5.10. Earlier versions use the `disableRequestLogging` option. */
export function withoutRequestLog(): Pick<fastify.FastifyServerOptions, 'logController' | 'disableRequestLogging'> {
  return 'LogController' in fastify
    ? { logController: new fastify.LogController({ disableRequestLogging: true }) }
    : { disableRequestLogging: true }
}
