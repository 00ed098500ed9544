/**
 * A Fastify plugin that adds an app's routes to the user's existing server.
 *
 * If `app` is an object, the app runs in the server's process, and the plugin neither starts nor stops it. A handler
 * that hangs blocks the whole server. With SQLite, every commit blocks the event loop for one fsync.
 *
 * If `app` is a file path, the app runs in separate processes, which start with the plugin and stop with the server.
 * /readyz reports when they accept commands, and /livez reports when they have failed permanently.
 *
 * The plugin is encapsulated: its body parsers, error responses and limits apply only to its own routes. The hooks of
 * the enclosing server, such as authentication and CORS, run before these routes. Connection timeouts are those of the
 * enclosing server, so its `requestTimeout` also limits bulk requests.
 *
 * When the server closes, the plugin stops accepting commands, ends open streams, and closes connections as they become
 * idle.
 *
 * Health probes, `headrace dlq` and `headrace balance` should not have to pass the server's authentication. The
 * `operations` option gives them a separate port.
 */
import type { FastifyInstance, FastifyPluginAsync } from 'fastify'
import fastifyPlugin from 'fastify-plugin'
import type { App } from '../process/app-contract.ts'
import { detach } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { logThrown } from '../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../std/async/timeout.ts'
import { escapeForDisplay } from '../std/text/escape.ts'
import { onListening } from './server/address.ts'
import { createIdleSweeper } from './server/connections.ts'
import { checkConsoleOptions, type ConsoleOptions, registerConsoleBesideCallers } from './console/options.ts'
import type { ServedApp } from '../process/served-app-contract.ts'
import type { Edge } from './edge.ts'
import { checkOperationsOptions, openOperatorPort, type OperationsOptions } from './server/operator-port.ts'
import { type EdgeLimits, type EdgeOptions, resolveEdgeOptions } from './options.ts'
import { registerRoutes } from './routes/routes.ts'
import { toServedApp } from './server/app-adapter.ts'

export interface HeadraceOptions extends EdgeOptions {
  /** The app object, or the path of the file that exports the app. */
  readonly app: App | string
  /** The path prefix of the routes, such as '/hr'. Default: none. */
  readonly prefix?: string
  /**
   * Opens a separate port for operators, in addition to your server's port. It serves /livez, /readyz, /metrics and
   * /openapi.json, /console/, and /admin for `headrace dlq` and `headrace balance`. Default: no separate port.
   */
  readonly operations?: OperationsOptions | undefined
  /**
   * The console is at /console/ on the operations port. Without that port, or if this option is true or an object, it
   * is at `prefix`/console/ in your server. False turns the console off.
   */
  readonly console?: boolean | ConsoleOptions | undefined
}

const register: FastifyPluginAsync<HeadraceOptions> = async (fastify, { app, prefix, operations, console, ...edgeOptions }) => {
  const limits = resolveEdgeOptions(edgeOptions, process.env)
  if (operations !== undefined) checkOperationsOptions(operations)
  checkConsoleOptions(console)
  const served = toServedApp(app, fastify.log)
  const lifetime = new Lifetime()
  const release = (): Promise<void> => lifetime.close(() => served.release())
  fastify.addHook('onClose', release)
  try {
    await mount(fastify, { served, lifetime, limits, prefix, operations, console })
  } catch (error) {
    // A server that failed to start is never closed, and the app's child processes would keep this process alive.
    await release()
    throw error
  }
}

interface MountDependencies {
  readonly served: ServedApp
  readonly lifetime: Lifetime
  readonly limits: EdgeLimits
  readonly prefix: string | undefined
  readonly operations: OperationsOptions | undefined
  readonly console: HeadraceOptions['console']
}

async function mount(
  fastify: FastifyInstance,
  { served, lifetime, limits, prefix, operations, console }: MountDependencies,
): Promise<void> {
  const callersOnly = operations?.exclusive === true
  const hasOwnPrefix = prefix !== undefined && prefix !== '' && prefix !== '/'
  if (served.apart) await awaitLoad(served, fastify, lifetime)
  const edge = registerRoutes(fastify, {
    served,
    limits,
    bulkSockets: new WeakSet(),
    index: hasOwnPrefix,
    callersOnly,
    notFound: hasOwnPrefix,
  })
  registerConsoleBesideCallers(fastify, edge, console, operations, { isUsersServer: true })
  // Start in the background, because recovery may exceed Fastify's plugin timeout. Until then, the routes respond with 503.
  if (served.apart) detach(startAndMonitor(served, edge, lifetime))
  const sweep = createIdleSweeper(fastify.server, lifetime)
  fastify.addHook('preClose', async () => {
    sweep()
    if (!served.apart || served.stopDeadline === undefined) return
    served.stopDeadline.begin()
    // Fastify runs the `onClose` hooks only after the last response, and a request may be waiting for a handler that hangs.
    lifetime.after(served.stopDeadline.msUntil('requests'), 'idle', () => served.stop())
  })
  const operatorPort =
    operations === undefined
      ? null
      : await openOperatorPort(edge, operations, { pluginPrefix: edge.prefix, callers: fastify, hasConsole: console !== false })
  if (operatorPort !== null) fastify.addHook('onClose', () => operatorPort.close())
  onListening(fastify.server, (url) => served.listens(url + edge.prefix, operatorPort?.url ?? null))
}

/** The server keeps running after the app has failed, because it also serves the user's own routes. */
async function startAndMonitor(served: ServedApp, edge: Edge, lifetime: Lifetime): Promise<void> {
  let isLoaded = false
  let failure: unknown
  try {
    await served.load()
    isLoaded = true
    await served.start()
    edge.started = true
    if (served.failure === undefined) return
    failure = await served.failure
  } catch (error) {
    failure = error
    if (!lifetime.isClosed) logThrown(error, (err) => edge.log.error({ err }, 'the app cannot start'))
  }
  if (lifetime.isClosed) return
  edge.hasFailed = true
  if (isLoaded) warn('The app has failed, and the server must be restarted', failure)
}

/** Reports an error as a process warning, because the server may have no logger. */
function warn(what: string, error: unknown): void {
  if (HeadraceError.is(error)) process.emitWarning(`${what}: ${escapeForDisplay(error.message)}`, { code: error.code })
}

/**
 * Waits for the app's file to load, so that a load error fails the plugin's registration.
 *
 * If loading is slow, for example on a busy machine, this function returns early, because Fastify would fail the whole
 * server after `pluginTimeout`. If the file fails to load later, the server is closed, so that its supervisor can
 * restart it.
 */
async function awaitLoad(served: ServedApp, fastify: FastifyInstance, lifetime: Lifetime): Promise<void> {
  const { pluginTimeout = 0 } = fastify.initialConfig
  const loaded = served.load()
  if (pluginTimeout === 0) return loaded
  if ((await withTimeout(loaded, pluginTimeout / 3)) !== timedOut) return
  // Other plugins may be slow too, so check again when they have finished. A load error by then fails the server's start.
  fastify.addHook('onReady', async () => {
    await withTimeout(loaded, 0)
  })
  const close = async (error: unknown): Promise<void> => {
    if (lifetime.isClosed) return
    warn('The server closes', error)
    await fastify.close()
  }
  fastify.addHook('onListen', async () => {
    loaded.catch(close).catch(() => {})
  })
}

/**
 * A Fastify plugin that registers an app's routes.
 *
 * ```ts
 * const server = Fastify({ return503OnClosing: false })
 * await server.register(headrace, { app: './app.ts', prefix: '/shop' })
 * closeOnSignals(server)
 * await server.listen({ port: 3000 })
 * ```
 *
 * With a path, the app runs in separate processes. With an app object, it runs in the server's process, and you start
 * and stop it yourself. Throws 'option-unknown', 'option-invalid', or the error from starting the app's file.
 *
 * The server parameter has the type `object`, because the types of different Fastify versions are incompatible, and
 * frameworks such as NestJS bring their own version of Fastify.
 */
export const headrace = fastifyPlugin(register, {
  name: 'headrace',
  fastify: '5.x',
  encapsulate: true,
}) as (server: object, options: HeadraceOptions) => Promise<void>
