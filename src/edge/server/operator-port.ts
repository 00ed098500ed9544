/**
 * A port for operators beside that of the callers: probes, metrics, the description,
 * and what `headrace dlq` asks. No hook of a user's server stands before it, so that
 * a probe needs no session, and what is open here need not be open there.
 */
import { fastify as createFastify } from 'fastify'
import { checkBoolean, checkNames, checkInteger } from '../../std/options/bounds.ts'
import { urlOf } from './address.ts'
import { type AdminOptions, adminRoutes } from '../routes/admin.ts'
import type { Edge } from '../edge.ts'
import { listen } from './listen.ts'
import { withoutSchemas } from './no-schema-compiler.ts'
import { serverTable } from '../options.ts'
import { withoutRequestLog } from './request-log.ts'
import { handleAllErrors, refuseUnknownRoutes, registerOperatorRoutes } from '../routes/routes.ts'

export interface OperationsOptions {
  /** The TCP port; 0 takes a free one, which the log names. */
  readonly port: number
  /** The address to listen on. Default: '127.0.0.1', this machine only. */
  readonly host?: string | undefined
  /** What callers of /admin send as a bearer token, 16 characters or more. Default: none, and only the user who runs the node is let in. */
  readonly token?: string | undefined
  /** Whether /livez, /readyz, /metrics, /openapi.json and the list of routes leave the port of the callers. Default: false. */
  readonly exclusive?: boolean | undefined
}

/** Longest time for a request of an operator to arrive, in milliseconds. */
const requestMsMax = 10_000
/** Connections at once; they take descriptors from those of the callers. */
const connectionsMax = 1_000

export interface OperatorPort {
  readonly url: string
  close(): Promise<void>
}

/** Throws 'option-unknown' and 'option-invalid'. */
export function checkOperationsOptions(options: OperationsOptions): void {
  checkNames('operations', options, ['port', 'host', 'token', 'exclusive'])
  checkInteger('port of operations', options.port, serverTable.port.min, serverTable.port.max)
  checkBoolean('exclusive of operations', options.exclusive ?? false)
}

/** Listens. Throws 'option-invalid' and 'listen-failed'. */
export async function openOperatorPort(
  edge: Edge,
  { port, host = '127.0.0.1', token, exclusive = false }: OperationsOptions,
  { headersTimeoutMs = requestMsMax, ...admin }: Pick<AdminOptions, 'pluginPrefix' | 'callers'> & { readonly headersTimeoutMs?: number },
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
  server.register(adminRoutes, { ...admin, link: edge.link, token, prefix: '/admin' })
  try {
    await server.ready()
    await listen(server, { host, port, text: 'Serving the operations routes at' })
  } catch (error) {
    await server.close()
    throw error
  }
  return { url: urlOf(server.server) as string, close: () => server.close() }
}
