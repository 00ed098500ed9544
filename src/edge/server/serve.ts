/**
 * Creates a standalone HTTP server for the routes, and manages its lifecycle:
 *
 *   listening ──> app starts ──> ready ──close()──> draining ──> closed
 *
 * The server listens before the app starts. So /livez responds during recovery, and /readyz reports why the app is not
 * ready.
 *
 * On close, the server first announces the shutdown: /readyz responds with 503, and the app starts its handovers. After
 * `drainDelayMs`, new commands are refused with 'stopping'. The server then finishes the requests in flight, stops the
 * app, and closes the remaining connections, all within the app's `stopTimeoutMs` (`link/stop-deadline.ts`). All steps
 * run even if a user's hook throws or hangs.
 */
import type { Socket } from 'node:net'
import { fastify as createFastify, type FastifyBaseLogger, type FastifyInstance } from 'fastify'
import type { GuardOptions } from '../../operate/admin/access-control.ts'
import type { App } from '../../process/app-contract.ts'
import type { Link } from '../../link/contract.ts'
import { StopDeadline } from '../../link/stop-deadline.ts'
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { escapingLogHooks } from '../../std/text/escape.ts'
import { logThrown } from '../../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { onListening } from './address.ts'
import { clientErrorHandler } from './client-error.ts'
import { ConnectionLimit } from './connection-limit.ts'
import { Connections } from './connections.ts'
import { checkConsoleOptions, type ConsoleOptions, registerConsoleBesideCallers } from '../console/options.ts'
import type { Edge } from '../edge.ts'
import { listen } from './listen.ts'
import { withoutSchemas } from './schemaless-fastify-options.ts'
import { checkOperationsOptions, type OperationsOptions, type OperatorPort, openOperatorPort } from './operator-port.ts'
import { type ResolvedServerOptions, resolveServerOptions, type ServerOptions } from '../options.ts'
import { withoutRequestLog } from './request-log.ts'
import { adminRoutes } from '../routes/admin.ts'
import { handleAllErrors, refuseUnknownRoutes, registerRoutes } from '../routes/routes.ts'
import type { ServedApp } from '../../process/served-app-contract.ts'
import { type Servable, toServedApp } from './app-adapter.ts'

export interface CreateServerOptions extends ServerOptions {
  /** A pino logger or a compatible logger. Default: JSON lines on standard output, at the level `logLevel`. */
  readonly logger?: FastifyBaseLogger | undefined
  /**
   * Called before the server listens, to register additional routes or hooks, such as operator routes or authentication
   * hooks.
   *
   * ```ts
   * register(fastify) {
   *   fastify.get('/version', async () => ({ version: process.env.APP_VERSION }))
   * },
   * ```
   */
  readonly register?: ((fastify: FastifyInstance, link: Link) => void) | undefined
  /**
   * The console is at /console/ on the operations port. Without that port, or if this option is true or an object, it
   * is on the clients' port. False turns the console off.
   */
  readonly console?: boolean | ConsoleOptions | undefined
}

export interface ServeOptions extends CreateServerOptions {
  /** Serves /livez, /readyz, /metrics, /openapi.json, /console/ and /admin on a separate port for operators. Default: no separate port. */
  readonly operations?: OperationsOptions | undefined
}

export interface RunningServer {
  /** The server's URL, such as http://127.0.0.1:8080 */
  readonly url: string
  /** The URL of the operator port, if the `operations` option is set. */
  readonly operationsUrl?: string
  readonly fastify: FastifyInstance
  /**
   * Closes the server gracefully. Repeated calls wait for the same shutdown. If a hook throws, the promise rejects with
   * that error after everything has been closed.
   */
  close(): Promise<void>
}

interface BuiltServer {
  readonly served: ServedApp
  readonly connections: Connections
  readonly fastify: FastifyInstance
  readonly options: ResolvedServerOptions
  readonly edge: Promise<Edge>
}

/**
 * Creates a Fastify instance with the app's routes.
 *
 * ```ts
 * const server = createServer(app)
 * server.addHook('onClose', () => app.stop())
 * await app.start()
 * await server.listen({ port: 8080 })
 * ```
 *
 * The instance is not listening yet, and it neither starts nor stops the app.
 */
export function createServer(app: App, options: CreateServerOptions = {}): FastifyInstance {
  const { fastify, served } = build(app, options)
  onListening(fastify.server, (url) => served.listens(url))
  fastify.addHook('onClose', () => served.release())
  return fastify
}

function build(
  app: Servable,
  { logger, register, console, ...serverOptions }: CreateServerOptions,
  operations?: OperationsOptions,
  hasSchemas = true,
): BuiltServer {
  const options = resolveServerOptions(serverOptions, process.env)
  checkConsoleOptions(console)
  const callersOnly = operations?.exclusive === true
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
    // A child logger per request would cost more than all other work for a small request.
    childLoggerFactory: (parent) => parent,
    ...withoutRequestLog(),
    ...(hasSchemas ? {} : withoutSchemas),
    clientErrorHandler: clientErrorHandler(bulkSockets),
    frameworkErrors: handleAllErrors,
  })
  const connectionLimit = new ConnectionLimit(fastify.server, options.connectionsMax)
  const connections = new Connections(fastify.server)
  // Register this hook first, because a user's hook that throws prevents later hooks from running.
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
  const edge = Promise.withResolvers<Edge>()
  fastify.register(async (scope) => {
    const registered = registerRoutes(scope, {
      served,
      limits: options,
      connectionLimit,
      bulkSockets,
      index: true,
      callersOnly,
      notFound: false,
    })
    registerConsoleBesideCallers(scope, registered, console, operations)
    edge.resolve(registered)
  })
  return { served, connections, fastify, options, edge: edge.promise }
}

/**
 * Serves the app over HTTP.
 *
 * ```ts
 * const server = await serve(app, { port: 8080 })
 * closeOnSignals(server)
 * console.log(server.url)
 * ```
 *
 * Starts listening, starts the app if it is not running yet, and resolves when the app accepts commands. Throws
 * 'option-unknown', 'option-invalid', 'listen-failed', or any error from starting the app. Throws 'app-invalid' if the
 * app has failed or was stopped.
 */
export function serve(app: Servable, options: ServeOptions = {}): Promise<RunningServer> {
  return serveWithAdmin(app, options)
}

/** Like `serve`. With `admin`, also serves /admin on the clients' port, as `headrace start` does. */
export async function serveWithAdmin(
  app: Servable,
  { operations, ...serverOptions }: ServeOptions,
  admin?: GuardOptions,
): Promise<RunningServer> {
  if (operations !== undefined) checkOperationsOptions(operations)
  // Only a user's routes can have a JSON Schema.
  const built = build(app, serverOptions, operations, serverOptions.register !== undefined)
  const { fastify, served, options } = built
  if (admin !== undefined) fastify.register(adminRoutes, { ...admin, link: served.link, edge: built.edge, prefix: '/admin' })
  let operatorPort: OperatorPort | undefined
  try {
    await fastify.ready()
    await served.load()
    if (operations !== undefined)
      operatorPort = await openOperatorPort(await built.edge, operations, {
        headersTimeoutMs: options.headersTimeoutMs,
        callers: fastify,
        hasConsole: serverOptions.console !== false,
      })
    onListening(fastify.server, (url) => (operatorPort === undefined ? served.listens(url) : served.listens(url, operatorPort.url, true)))
    const url = await listen(fastify, { host: options.host, port: options.port, text: 'Listening on' })
    await served.start()
    ;(await built.edge).started = true
    const lifetime = new Lifetime()
    const close = (): Promise<void> => lifetime.close(() => shutDown(built, operatorPort))
    return { url, ...(operatorPort === undefined ? {} : { operationsUrl: operatorPort.url }), fastify, close }
  } catch (error) {
    // Only log errors from the cleanup, so that the caller receives the error that prevented the start.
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
  served.stopDeadline?.begin(options.drainDelayMs)
  if (options.drainDelayMs > 0) await pause(options.drainDelayMs)
  edge.drain()
  await closeServer(built, operatorPort, async (deadline) => {
    // The processes of an app file are killed at the deadline, and their supervisor reports that.
    if ((await withTimeout(served.stop(), deadline.msUntil('end'))) === timedOut && !served.apart)
      fastify.log.error('The app did not stop in time.')
  })
}

/** Closes the server. Calls `stop` when all requests have finished, or after half of `stopTimeoutMs` at the latest. */
async function closeServer(
  built: BuiltServer,
  operatorPort: OperatorPort | undefined,
  stop: (deadline: StopDeadline) => Promise<void>,
): Promise<void> {
  const { served, connections, fastify } = built
  const { log } = fastify
  const deadline = StopDeadline.forPart(served.stopDeadline, served.limits.stopTimeoutMs)
  const closing = fastify.close()
  const closed = Promise.allSettled([closing])
  let isClosed = false
  try {
    if ((await withTimeout(closed, deadline.msUntil('requests'))) === timedOut)
      log.warn('Requests are still in flight after half of stopTimeoutMs; the app stops now.')
    await stop(deadline)
    if ((await withTimeout(closed, deadline.msUntil('connections'))) === timedOut) {
      deadline.isGraceful = false
      log.warn('Closing the connections that are still open.')
    }
  } finally {
    connections.destroyAll()
    isClosed = (await withTimeout(closed, deadline.msUntil('end'))) !== timedOut
    if (!isClosed) log.error('A server hook did not finish in time.')
    // Close the operator port last, so that health probes get responses throughout the shutdown.
    await operatorPort?.close()
    await served.release()
  }
  if (isClosed) await closing
}
