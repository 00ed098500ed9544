/**
 * A separate port for operators. It serves the health probes, the metrics, the OpenAPI document, the console, and the
 * admin routes that `headrace dlq` calls. The hooks of the user's server do not run on this port, so a probe needs no
 * login session. A route can be open on this port without being open on the client port.
 */
import { fastify as createFastify, type FastifyInstance } from 'fastify'
import { checkBoolean, checkNames, checkInteger } from '../../std/options/bounds.ts'
import { urlOf } from './address.ts'
import { adminRoutes } from '../routes/admin.ts'
import { consoleRoutes } from '../console/routes.ts'
import type { Edge } from '../edge.ts'
import { listen } from './listen.ts'
import { withoutSchemas } from './schemaless-fastify-options.ts'
import { serverTable } from '../../app/http-limits.ts'
import { withoutRequestLog } from './request-log.ts'
import { handleAllErrors, refuseUnknownRoutes, registerOperatorRoutes } from '../routes/routes.ts'

export interface OperationsOptions {
  /** The TCP port. 0 selects a free port, which is written to the log. */
  readonly port: number
  /** The address to listen on. Default: '127.0.0.1', which is reachable only from this machine. */
  readonly host?: string | undefined
  /**
   * The bearer token that requests to /admin must send. Must have at least 16 characters. Default: no token, so only
   * the user who runs the node has access.
   */
  readonly token?: string | undefined
  /** If true, /livez, /readyz, /metrics, /openapi.json and the list of routes are not served on the client port. Default: false. */
  readonly exclusive?: boolean | undefined
}

const requestMsMax = 10_000
/** Operator connections compete with client connections for file descriptors. */
const connectionsMax = 1_000

export interface OperatorPort {
  readonly url: string
  close(): Promise<void>
}

/** Throws 'option-unknown' or 'option-invalid'. */
export function checkOperationsOptions(options: OperationsOptions): void {
  checkNames('operations', options, ['port', 'host', 'token', 'exclusive'])
  checkInteger('port of operations', options.port, serverTable.port.min, serverTable.port.max)
  checkBoolean('exclusive of operations', options.exclusive ?? false)
}

interface OperatorPortContext {
  /** The server that receives the clients' requests. */
  readonly callers: FastifyInstance
  readonly hasConsole: boolean
  /** The prefix of the app's routes, if they are registered in the user's own server. */
  readonly pluginPrefix?: string
  readonly headersTimeoutMs?: number
}

/** Throws 'option-invalid' or 'listen-failed'. */
export async function openOperatorPort(
  edge: Edge,
  { port, host = '127.0.0.1', token, exclusive = false }: OperationsOptions,
  { headersTimeoutMs = requestMsMax, callers, hasConsole, ...admin }: OperatorPortContext,
): Promise<OperatorPort> {
  const timeoutMs = Math.min(headersTimeoutMs, requestMsMax)
  const server = createFastify({
    loggerInstance: edge.log,
    ...withoutRequestLog(),
    ...withoutSchemas,
    http: { headersTimeout: timeoutMs, requestTimeout: requestMsMax, connectionsCheckingInterval: Math.max(50, timeoutMs / 5) },
    requestTimeout: requestMsMax,
    forceCloseConnections: true,
    frameworkErrors: handleAllErrors,
  })
  server.server.maxConnections = connectionsMax
  server.setErrorHandler(handleAllErrors)
  refuseUnknownRoutes(server)
  registerOperatorRoutes(server, edge, exclusive ? 'only apart' : 'apart too')
  server.register(adminRoutes, { ...admin, callers: callers.server, link: edge.link, edge, token, prefix: '/admin' })
  if (hasConsole) server.register(consoleRoutes, { edge, callers, token })
  try {
    await server.ready()
    await listen(server, { host, port, text: 'Serving the operations routes at' })
  } catch (error) {
    await server.close()
    throw error
  }
  return { url: urlOf(server.server) as string, close: () => server.close() }
}
