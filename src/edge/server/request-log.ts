/** Provides the Fastify options that turn off the log line for each request. */
import * as fastify from 'fastify'

/**
 * Fastify 5.10 and later configure request logging with the `LogController` class. Earlier versions use the
 * `disableRequestLogging` option.
 */
export function withoutRequestLog(): Pick<fastify.FastifyServerOptions, 'logController' | 'disableRequestLogging'> {
  return 'LogController' in fastify
    ? { logController: new fastify.LogController({ disableRequestLogging: true }) }
    : { disableRequestLogging: true }
}
