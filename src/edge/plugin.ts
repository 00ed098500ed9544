/**
 * The routes of an app as a Fastify plugin: the app lives in a server that the
 * user already has.
 *
 *   await fastify.register(headrace, { app, prefix: '/hr' })
 *   await fastify.register(headrace, { app: './app.ts', prefix: '/hr' })
 *
 * An app object is called in this process: the plugin neither starts nor stops
 * it, a handler that hangs holds the whole server, and with SQLite every commit
 * holds the event loop for one fsync. The file of an app gets processes of its
 * own, which start with the plugin and end with the server; /readyz tells when
 * they take commands, and /livez when they have failed for good.
 *
 * The plugin keeps to itself: body parsers, error answers and limits are those
 * of its own routes, and hooks of the server around it (authentication, CORS)
 * run before them. When the server closes, it takes no new commands, brings
 * streams to their end, and closes connections that come to rest. The timeouts of
 * connections are the server's own: its requestTimeout bounds bulk requests too.
 *
 * Probes, `headrace dlq` and `headrace balance` are not to pass the authentication
 * of callers: with `operations` they have a port of their own.
 */
import type { FastifyInstance, FastifyPluginAsync } from 'fastify'
import fastifyPlugin from 'fastify-plugin'
import type { App } from '../app/contract.ts'
import { detach } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { logThrown } from '../std/errors/thrown.ts'
import { timedOut, withTimeout } from '../std/async/timeout.ts'
import { escapeForDisplay } from '../std/text/escape.ts'
import { onListening } from './server/address.ts'
import { createIdleSweeper } from './server/connections.ts'
import type { ServedApp } from './contract.ts'
import type { Edge } from './edge.ts'
import { checkOperationsOptions, openOperatorPort, type OperationsOptions } from './server/operator-port.ts'
import { type EdgeLimits, type EdgeOptions, resolveEdgeOptions } from './options.ts'
import { registerRoutes } from './routes/routes.ts'
import { toServedApp } from './server/served-app.ts'

export interface HeadraceOptions extends EdgeOptions {
  /** The app, or the path of the file that exports it. */
  readonly app: App | string
  /** The path that the routes lie under, such as '/hr'. Default: none. */
  readonly prefix?: string
  /** Answers operators on a port of their own, beside your server: /livez, /readyz, /metrics, /openapi.json, and /admin for `headrace dlq` and `headrace balance`. Default: nowhere. */
  readonly operations?: OperationsOptions | undefined
}

const register: FastifyPluginAsync<HeadraceOptions> = async (fastify, { app, prefix, operations, ...edgeOptions }) => {
  const limits = resolveEdgeOptions(edgeOptions, process.env)
  if (operations !== undefined) checkOperationsOptions(operations)
  const served = toServedApp(app, fastify.log)
  const lifetime = new Lifetime()
  const release = (): Promise<void> => lifetime.close(() => served.release())
  fastify.addHook('onClose', release)
  try {
    await mount(fastify, { served, lifetime, limits, prefix, operations })
  } catch (error) {
    // Nobody closes a server that did not start, and the processes of the app would keep this one alive.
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
}

async function mount(fastify: FastifyInstance, { served, lifetime, limits, prefix, operations }: MountDependencies): Promise<void> {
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
  // Recovery may take longer than Fastify gives a plugin: until then the routes answer 503, and /readyz says why.
  if (served.apart) detach(startAndMonitor(served, edge, lifetime))
  const sweep = createIdleSweeper(fastify.server, lifetime)
  fastify.addHook('preClose', async () => sweep())
  const operatorPort =
    operations === undefined ? null : await openOperatorPort(edge, operations, { pluginPrefix: edge.prefix, callers: fastify.server })
  if (operatorPort !== null) fastify.addHook('onClose', () => operatorPort.close())
  onListening(fastify.server, (url) => served.listens(url + edge.prefix, operatorPort?.url ?? null))
}

/** Tells the edge of the start of the app, and of its failure. The server has routes of its own, so it goes on. */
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

/** The server may have no logger. */
function warn(what: string, error: unknown): void {
  if (HeadraceError.is(error)) process.emitWarning(`${what}: ${escapeForDisplay(error.message)}`, { code: error.code })
}

/**
 * A file that cannot be loaded refuses the registration. One that takes long, as on a
 * busy machine, does not: Fastify would give the whole server up after `pluginTimeout`.
 * When such a file cannot be loaded in the end, the server closes, so that whoever runs
 * it can start it anew.
 */
async function awaitLoad(served: ServedApp, fastify: FastifyInstance, lifetime: Lifetime): Promise<void> {
  const { pluginTimeout = 0 } = fastify.initialConfig
  const loaded = served.load()
  if (pluginTimeout === 0) return loaded
  if ((await withTimeout(loaded, pluginTimeout / 3)) !== timedOut) return
  // Other plugins may take their time, too: the start is still refused when the file has failed by then.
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
 * Fastify plugin: registers the routes of an app. Throws 'option-unknown', 'option-invalid', and what the start of a file throws.
 *
 * Its type asks nothing of the server: the types of two versions of Fastify do not fit each other, and a
 * framework such as NestJS brings a version of its own.
 */
export const headrace = fastifyPlugin(register, {
  name: 'headrace',
  fastify: '5.x',
  encapsulate: true,
}) as (server: object, options: HeadraceOptions) => Promise<void>
