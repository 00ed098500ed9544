/**
 * A port for operators beside the server of a user: probes, metrics, and what
 * `headrace dlq` asks. No hook of that server stands before it, so that a probe
 * needs no session, and what is public there need not be public here.
 */
import { fastify as createFastify, type FastifyBaseLogger } from 'fastify'
import { checkNames, checkWhole } from '../std/bounds.ts'
import { urlOf } from './address.ts'
import { adminRoutes } from './admin.ts'
import type { Edge } from './edge.ts'
import { getLivez, getMetrics, getReadyz } from './health.ts'
import { listen } from './listen.ts'
import { serverTable } from './options.ts'
import { withoutRequestLog } from './request-log.ts'
import { answerAllErrors, answerNotFound } from './routes.ts'

export interface OperationsOptions {
  /** The TCP port; 0 takes a free one, which the log names. */
  readonly port: number
  /** The address to listen on. Default: '127.0.0.1', this machine only. */
  readonly host?: string
  /** What callers of /admin send as a bearer token, 16 characters or more. Default: none, and only callers on this machine are let in. */
  readonly token?: string
}

/** Longest time for a request of an operator to arrive, in milliseconds. */
const requestMsMax = 10_000

export interface OperationsPort {
  readonly url: string
  close(): Promise<void>
}

/** Listens. Throws 'option-unknown', 'option-invalid' and 'listen-failed'. */
export async function openOperations(edge: Edge, log: FastifyBaseLogger, given: OperationsOptions): Promise<OperationsPort> {
  checkNames('operations', given, ['port', 'host', 'token'])
  const { port, host = '127.0.0.1', token } = given
  checkWhole('port of operations', port, serverTable.port.min, serverTable.port.max)
  const server = createFastify({
    loggerInstance: log,
    ...withoutRequestLog(),
    requestTimeout: requestMsMax,
    forceCloseConnections: true,
    frameworkErrors: answerAllErrors,
  })
  server.setErrorHandler(answerAllErrors)
  server.setNotFoundHandler(answerNotFound)
  server.get('/livez', getLivez())
  server.get('/readyz', getReadyz(edge))
  server.get('/metrics', getMetrics(edge))
  server.register(adminRoutes, { link: edge.link, pluginPrefix: edge.prefix, prefix: '/admin', ...(token === undefined ? {} : { token }) })
  try {
    await server.ready()
    await listen(server, { host, port, text: 'Operators are answered at' })
  } catch (error) {
    await server.close()
    throw error
  }
  return { url: urlOf(server.server) as string, close: () => server.close() }
}
