/** Provides the Fastify option that turns off the log line for each request. */
import { type FastifyServerOptions, LogController } from 'fastify'

export function withoutRequestLog(): Pick<FastifyServerOptions, 'logController'> {
  return { logController: new LogController({ disableRequestLogging: true }) }
}
