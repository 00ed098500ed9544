/** The HTTP server of `headrace start`, in the process that was started or in one of its edges. */
import type { FastifyBaseLogger } from 'fastify'
import { adminRoutes } from '../../edge/routes/admin.ts'
import type { Served } from '../../edge/contract.ts'
import { edgeTable, serverTable } from '../../edge/options.ts'
import { type RunningServer, type ServeOptions, serve, serveShort } from '../../edge/server/serve.ts'
import { givenLimits } from '../shell/flags.ts'
import type { ServerFlags } from './server-flags.ts'

const { port: _port, ...serverLimits } = serverTable

export function serveEdge(served: Served, flags: ServerFlags, logger: FastifyBaseLogger): Promise<RunningServer> {
  const { host, port, adminToken: token, operationsPort, operationsHost } = flags
  const operators: ServeOptions =
    operationsPort === undefined
      ? { register: (fastify, link) => void fastify.register(adminRoutes, { link, token, prefix: '/admin' }) }
      : {
          operations: {
            port: operationsPort,
            exclusive: true,
            ...(operationsHost ? { host: operationsHost } : {}),
            ...(token === undefined ? {} : { token }),
          },
        }
  const options = {
    ...givenLimits(flags, edgeTable),
    ...givenLimits(flags, serverLimits),
    ...(host === undefined ? {} : { host }),
    ...(port === undefined ? {} : { port }),
    ...operators,
    logger,
  }
  const isShort = flags.shortWay !== false && /^(?:0|false|no|off|)$/i.test(process.env['HEADRACE_NO_SHORT_WAY']?.trim() ?? '')
  return isShort ? serveShort(served, options) : serve(served, options)
}
