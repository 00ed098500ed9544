/** The HTTP edge: the routes as a Fastify plugin, and a server of our own around them. */
// What `createServer` returns: a project that does not depend on Fastify names the types by this entry.
export type { FastifyBaseLogger, FastifyInstance, FastifyTypeProviderDefault, RawServerDefault } from 'fastify'
export { edgeTable, type EdgeLimits, type EdgeOptions, type LogLevel, type ServerOptions, serverTable } from './options.ts'
export type { OperationsOptions } from './server/operator-port.ts'
export { headrace, type HeadraceOptions } from './plugin.ts'
export type { Problem } from './routes/problem-document.ts'
export { createServer, type CreateServerOptions, type RunningServer, serve, type ServeOptions } from './server/serve.ts'
export { closeOnSignals } from './server/signals.ts'
export type { NumberOption } from '../std/options/bounds.ts'
