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
import { late, within } from '../std/async/timeout.ts'
import { shown } from '../std/text/escape.ts'
import { onListening } from './server/address.ts'
import { sweeperOf } from './server/connections.ts'
import type { Served } from './contract.ts'
import type { Edge } from './edge.ts'
import { checkOperations, openOperations, type OperationsOptions } from './server/operator-port.ts'
import { type EdgeLimits, type EdgeOptions, resolveEdgeOptions } from './options.ts'
import { registerRoutes } from './routes/routes.ts'
import { servedBy } from './server/served-app.ts'

export interface HeadraceOptions extends EdgeOptions {
  /** The app, or the path of the file that exports it. */
  readonly app: App | string
  /** The path that the routes lie under, such as '/hr'. Default: none. */
  readonly prefix?: string
  /** Answers operators on a port of their own, beside your server: /livez, /readyz, /metrics, /openapi.json, and /admin for `headrace dlq` and `headrace balance`. Default: nowhere. */
  readonly operations?: OperationsOptions | undefined
}

const register: FastifyPluginAsync<HeadraceOptions> = async (fastify, { app, prefix, operations, ...given }) => {
  const limits = resolveEdgeOptions(given, process.env)
  if (operations !== undefined) checkOperations(operations)
  const served = servedBy(app, fastify.log)
  const life = new Lifetime()
  const release = (): Promise<void> => life.close(() => served.release())
  fastify.addHook('onClose', release)
  try {
    await mount(fastify, { served, life, limits, prefix, operations })
  } catch (error) {
    // Nobody closes a server that did not start, and the processes of the app would keep this one alive.
    await release()
    throw error
  }
}

interface Mounted {
  readonly served: Served
  readonly life: Lifetime
  readonly limits: EdgeLimits
  readonly prefix: string | undefined
  readonly operations: OperationsOptions | undefined
}

async function mount(fastify: FastifyInstance, { served, life, limits, prefix, operations }: Mounted): Promise<void> {
  const callersOnly = operations?.exclusive === true
  const ours = prefix !== undefined && prefix !== '' && prefix !== '/'
  if (served.apart) await loadedInTime(served, fastify, life)
  const edge = registerRoutes(fastify, { served, limits, bulkSockets: new WeakSet(), index: ours, callersOnly, notFound: ours })
  // Recovery may take longer than Fastify gives a plugin: until then the routes answer 503, and /readyz says why.
  if (served.apart) detach(follow(served, edge, life))
  const sweep = sweeperOf(fastify.server, life)
  fastify.addHook('preClose', async () => sweep())
  const port =
    operations === undefined ? null : await openOperations(edge, operations, { pluginPrefix: edge.prefix, callers: fastify.server })
  if (port !== null) fastify.addHook('onClose', () => port.close())
  onListening(fastify.server, (url) => served.listens(url + edge.prefix, port?.url ?? null))
}

/** Tells the edge of the start of the app, and of its failure. The server has routes of its own, so it goes on. */
async function follow(served: Served, edge: Edge, life: Lifetime): Promise<void> {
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
    if (!life.isOver) logThrown(error, (err) => edge.log.error({ err }, 'the app cannot start'))
  }
  if (life.isOver) return
  edge.hasFailed = true
  if (isLoaded) warn('The app has failed, and the server must be restarted', failure)
}

/** The server may have no logger. */
function warn(what: string, error: unknown): void {
  if (HeadraceError.is(error)) process.emitWarning(`${what}: ${shown(error.message)}`, { code: error.code })
}

/**
 * A file that cannot be loaded refuses the registration. One that takes long, as on a
 * busy machine, does not: Fastify would give the whole server up after `pluginTimeout`.
 * When such a file cannot be loaded in the end, the server closes, so that whoever runs
 * it can start it anew.
 */
async function loadedInTime(served: Served, fastify: FastifyInstance, life: Lifetime): Promise<void> {
  const { pluginTimeout = 0 } = fastify.initialConfig
  const loaded = served.load()
  if (pluginTimeout === 0) return loaded
  if ((await within(loaded, pluginTimeout / 3)) !== late) return
  // Other plugins may take their time, too: the start is still refused when the file has failed by then.
  fastify.addHook('onReady', async () => {
    await within(loaded, 0)
  })
  const close = async (error: unknown): Promise<void> => {
    if (life.isOver) return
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
