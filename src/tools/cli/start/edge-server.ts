/** The HTTP server of `headrace start`. It runs in the main process or, if the node has several edges, in each edge process. */
import type { FastifyBaseLogger } from 'fastify'
import type { ServedApp } from '../../../process/served-app-contract.ts'
import { edgeTable, serverTable } from '../../../app/http-limits.ts'
import { type RunningServer, type ServeOptions, serveWithAdmin } from '../../../edge/server/serve.ts'
import { pickLimits } from '../shell/flags.ts'
import type { ServerFlags } from './server-flags.ts'

const { port: _port, ...serverLimits } = serverTable

export function serveEdge(served: ServedApp, flags: ServerFlags, logger: FastifyBaseLogger): Promise<RunningServer> {
  const { host, port, adminToken: token, operationsPort, operationsHost } = flags
  const operationsOptions: ServeOptions =
    operationsPort === undefined
      ? { console: { token } }
      : {
          operations: {
            port: operationsPort,
            exclusive: true,
            ...(operationsHost ? { host: operationsHost } : {}),
            ...(token === undefined ? {} : { token }),
          },
        }
  const options = {
    ...pickLimits(flags, edgeTable),
    ...pickLimits(flags, serverLimits),
    ...(host === undefined ? {} : { host }),
    ...(port === undefined ? {} : { port }),
    ...operationsOptions,
    logger,
  }
  return serveWithAdmin(served, options, operationsPort === undefined ? { token } : undefined)
}
