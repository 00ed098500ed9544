/** The HTTP edge. It provides the routes as a Fastify plugin, and as a standalone server. */
// `createServer` returns these Fastify types, and a project without a Fastify dependency must be able to refer to them.
export type { FastifyBaseLogger, FastifyInstance, FastifyTypeProviderDefault, RawServerDefault } from 'fastify'
export { edgeTable, serverTable } from '../app/http-limits.ts'
export type { EdgeLimits, EdgeOptions, LogLevel, ServerOptions } from './options.ts'
export type { ConsoleOptions } from './console/options.ts'
export type { OperationsOptions } from './server/operator-port.ts'
export { headrace, type HeadraceOptions } from './plugin.ts'
export type { Problem } from './routes/problem-document.ts'
export { createServer, type CreateServerOptions, type RunningServer, serve, type ServeOptions } from './server/serve.ts'
export { closeOnSignals } from './server/shutdown-signals.ts'
export type { NumberOption } from '../std/options/bounds.ts'
export { isAccessCheck } from './watch/route.ts'
