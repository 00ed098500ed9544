/** GET /livez, /readyz and /metrics: the endpoints that orchestrators, load balancers and Prometheus poll. */
import type { FastifyReply, FastifyRequest } from 'fastify'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Readiness } from '../../link/contract.ts'
import { jsonMediaType } from './responses.ts'
import type { Edge } from '../edge.ts'
import { asHeadraceError, problemOf, sendProblem } from './problem-document.ts'

/**
 * Fails only if the app has failed and needs a restart. Asks neither the owner nor a database, so a slow disk causes no
 * restart.
 */
export function getLivez(edge: Edge) {
  return (_request: FastifyRequest, reply: FastifyReply): void => {
    reply.header('cache-control', 'no-store')
    if (edge.hasFailed)
      sendProblem(reply, { ...problemOf(new HeadraceError('not-ready')), detail: 'The app has failed. Restart the server.' })
    else reply.header('content-type', jsonMediaType).send('{"status":"alive"}')
  }
}

/** Reports the node as ready if a write would succeed. Otherwise responds with 503 and the reason. */
export function getReadyz(edge: Edge) {
  return async (_request: FastifyRequest, reply: FastifyReply): Promise<unknown> => {
    reply.header('cache-control', 'no-store')
    const error = await whyNotReady(edge)
    // Only this route reveals the reason, because it may name databases and files. Other routes only ask the client to retry.
    if (error !== null) return sendProblem(reply, { ...problemOf(error), detail: error.message })
    reply.header('content-type', jsonMediaType)
    return '{"status":"ready"}'
  }
}

/** Returns null if the node is ready. Rethrows errors that do not describe the state of the app. */
export async function whyNotReady(edge: Edge): Promise<HeadraceError | null> {
  if (edge.leaving) return new HeadraceError('stopping')
  try {
    const status = await edge.readiness.check()
    if (status.state !== 'ready' || status.reason !== null) return notReady(status)
    return edge.started ? null : new HeadraceError('not-ready', 'The app is starting.')
  } catch (cause) {
    const error = asHeadraceError(cause)
    if (error.code === 'not-ready' || error.code === 'stopping') return error
    throw error
  }
}

function notReady(status: Readiness): HeadraceError {
  const code = status.state === 'stopping' || status.state === 'stopped' ? 'stopping' : 'not-ready'
  return new HeadraceError(code, status.reason ?? `The app is ${status.state}.`)
}

export function getMetrics(edge: Edge) {
  return async (_request: FastifyRequest, reply: FastifyReply): Promise<string> => {
    const { type, text } = await edge.metrics()
    reply.header('content-type', type).header('cache-control', 'no-store')
    return text
  }
}
