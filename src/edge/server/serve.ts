/**
 * A server of our own around the routes, and its life:
 *
 *   listening ──> app starts ──> ready ──close()──> draining ──> closed
 *
 * It listens before the app starts, so that /livez answers while recovery
 * runs, and /readyz says why it is not ready. On close it first says so
 * (/readyz 503, new commands refused with 'stopping'), then finishes what is in
 * flight, then stops the app, and closes what is still open; all of it within
 * `stopTimeoutMs` of the app for the requests, and as much for the app. A hook
 * of the user that throws or hangs leaves no step out.
 */
import type { Socket } from 'node:net'
import { fastify as createFastify, type FastifyBaseLogger, type FastifyInstance } from 'fastify'
import type { App } from '../../app/contract.ts'
import type { Link } from '../../link/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { escapingLogHooks } from '../../std/text/escape.ts'
import { logThrown } from '../../std/errors/thrown.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { onListening } from './address.ts'
import { clientErrorHandler } from './client-error.ts'
import { Connections } from './connections.ts'
import type { Edge } from '../edge.ts'
import { listen } from './listen.ts'
import { withoutSchemas } from './no-schema-compiler.ts'
import { checkOperationsOptions, type OperationsOptions, type OperatorPort, openOperatorPort } from './operator-port.ts'
import { type ResolvedServerOptions, resolveServerOptions, type ServerOptions } from '../options.ts'
import { withoutRequestLog } from './request-log.ts'
import { handleAllErrors, refuseUnknownRoutes, registerRoutes } from '../routes/routes.ts'
import type { ServedApp } from '../contract.ts'
import { type Servable, toServedApp } from './served-app.ts'
import { FastPath } from '../fast-path/fast-path.ts'

export interface CreateServerOptions extends ServerOptions {
  /** A pino logger, or one like it. Default: JSON lines on standard output, at logLevel. */
  readonly logger?: FastifyBaseLogger | undefined
  /** Registers more on the server before it listens: routes for operators, hooks that authenticate. */
  readonly register?: ((fastify: FastifyInstance, link: Link) => void) | undefined
}

export interface ServeOptions extends CreateServerOptions {
  /** Answers operators on a port of their own: /livez, /readyz, /metrics, /openapi.json and /admin. Default: no such port. */
  readonly operations?: OperationsOptions | undefined
}

export interface RunningServer {
  /** Such as http://127.0.0.1:8080 */
  readonly url: string
  /** Of the port for operators, where there is one. */
  readonly operationsUrl?: string
  readonly fastify: FastifyInstance
  /** Closes gracefully; repeated calls share one closing. When a hook has thrown, it rejects with that, after everything is closed. */
  close(): Promise<void>
}

interface BuiltServer {
  readonly served: ServedApp
  readonly connections: Connections
  readonly fastify: FastifyInstance
  readonly options: ResolvedServerOptions
  readonly edge: Promise<Edge>
}

/** How much longer than its own stopTimeoutMs the app may take to stop. */
const stopSlackMs = 1_000
/** Longest wait for the `onClose` hooks once all connections are cut, in milliseconds. */
const hooksMsMax = 5_000

/** A Fastify instance with the routes of the app, which does not listen yet. It neither starts nor stops the app. */
export function createServer(app: App, options: CreateServerOptions = {}): FastifyInstance {
  const { fastify, served } = build(app, options, false)
  onListening(fastify.server, (url) => served.listens(url))
  fastify.addHook('onClose', () => served.release())
  return fastify
}

function build(
  app: Servable,
  { logger, register, ...serverOptions }: CreateServerOptions,
  callersOnly: boolean,
  hasSchemas = true,
): BuiltServer {
  const options = resolveServerOptions(serverOptions, process.env)
  const bulkSockets = new WeakSet<Socket>()
  const fastify = createFastify({
    http: {
      maxHeaderSize: options.headerBytesMax,
      headersTimeout: options.headersTimeoutMs,
      requestTimeout: options.requestTimeoutMs,
      connectionsCheckingInterval: Math.max(50, Math.min(2_000, options.headersTimeoutMs / 4)),
      noDelay: true,
    },
    requestTimeout: options.requestTimeoutMs,
    keepAliveTimeout: options.idleTimeoutMs,
    connectionTimeout: options.socketTimeoutMs,
    bodyLimit: options.bodyBytesMax,
    return503OnClosing: false,
    forceCloseConnections: 'idle',
    ...(logger === undefined ? { logger: { level: options.logLevel, hooks: escapingLogHooks } } : { loggerInstance: logger }),
    // One logger for all requests: a child for each would cost more than the rest of a small request.
    childLoggerFactory: (parent) => parent,
    ...withoutRequestLog(),
    ...(hasSchemas ? {} : withoutSchemas),
    clientErrorHandler: clientErrorHandler(bulkSockets),
    frameworkErrors: handleAllErrors,
  })
  fastify.server.maxConnections = options.connectionsMax
  const connections = new Connections(fastify.server)
  // The first hook: one of the user that throws keeps those behind it from running.
  fastify.addHook('preClose', async () => connections.startSweeping())
  fastify.setErrorHandler(handleAllErrors)
  refuseUnknownRoutes(fastify)
  const served = toServedApp(app, fastify.log)
  try {
    register?.(fastify, served.link)
  } catch (error) {
    detach(served.release())
    throw error
  }
  const edge = deferred<Edge>()
  fastify.register(async (scope) => {
    edge.resolve(registerRoutes(scope, { served, limits: options, bulkSockets, index: true, callersOnly, notFound: false }))
  })
  return { served, connections, fastify, options, edge: edge.promise }
}

/**
 * Listens, starts the app unless it is started already, and resolves when it
 * takes commands. Throws 'option-unknown', 'option-invalid', 'listen-failed',
 * 'app-invalid' for an app that has failed or was stopped, and whatever the start of the app throws.
 */
export function serve(app: Servable, options: ServeOptions = {}): Promise<RunningServer> {
  return open(app, options, false)
}

/**
 * As `serve`, with the short way, for a server to which `register` adds only Headrace's own routes. No hook sees a plain
 * command or query, and no route may have a JSON Schema.
 */
export function serveWithFastPath(app: Servable, options: ServeOptions = {}): Promise<RunningServer> {
  return open(app, options, true)
}

async function open(app: Servable, { operations, ...serverOptions }: ServeOptions, hasFastPath: boolean): Promise<RunningServer> {
  if (operations !== undefined) checkOperationsOptions(operations)
  const built = build(app, serverOptions, operations?.exclusive === true, !hasFastPath)
  const { fastify, served, options } = built
  let operatorPort: OperatorPort | undefined
  try {
    await fastify.ready()
    if (hasFastPath) built.connections.fastPath = new FastPath(fastify.server, await built.edge, options)
    await served.load()
    if (operations !== undefined)
      operatorPort = await openOperatorPort(await built.edge, operations, {
        headersTimeoutMs: options.headersTimeoutMs,
        callers: fastify.server,
      })
    onListening(fastify.server, (url) => (operatorPort === undefined ? served.listens(url) : served.listens(url, operatorPort.url, true)))
    const url = await listen(fastify, { host: options.host, port: options.port, text: 'Listening on' })
    await served.start()
    ;(await built.edge).started = true
    const lifetime = new Lifetime()
    const close = (): Promise<void> => lifetime.close(() => shutDown(built, operatorPort))
    return { url, ...(operatorPort === undefined ? {} : { operationsUrl: operatorPort.url }), fastify, close }
  } catch (error) {
    // The caller is to hear why it did not start.
    await closeServer(built, operatorPort, async () => {}).catch((thrown: unknown) =>
      logThrown(thrown, (err) => fastify.log.error({ err }, 'the server did not close cleanly')),
    )
    throw error
  }
}

async function shutDown(built: BuiltServer, operatorPort: OperatorPort | undefined): Promise<void> {
  const { served, fastify, options } = built
  const edge = await built.edge
  edge.markLeaving()
  if (options.drainDelayMs > 0) await pause(options.drainDelayMs)
  edge.drain()
  await closeServer(built, operatorPort, async () => {
    if ((await withTimeout(served.stop(), served.limits.stopTimeoutMs + stopSlackMs)) === timedOut)
      fastify.log.error('The app did not stop in time.')
  })
}

/** Closes the server, and runs `stop` when its requests have ended, or have had half of their time. */
async function closeServer(built: BuiltServer, operatorPort: OperatorPort | undefined, stop: () => Promise<void>): Promise<void> {
  const { served, connections, fastify } = built
  const { log } = fastify
  const halfMs = served.limits.stopTimeoutMs / 2
  const closing = fastify.close()
  const closed = Promise.allSettled([closing])
  let isClosed = false
  try {
    if ((await withTimeout(closed, halfMs)) === timedOut) log.warn(`Requests are still in flight after ${halfMs} ms; the app stops now.`)
    await stop()
    if ((await withTimeout(closed, halfMs)) === timedOut) log.warn('Closing the connections that are still open.')
  } finally {
    connections.destroyAll()
    isClosed = (await withTimeout(closed, hooksMsMax)) !== timedOut
    if (!isClosed) log.error('A server hook did not finish in time.')
    // Probes are answered to the end.
    await operatorPort?.close()
    await served.release()
  }
  if (isClosed) await closing
}
