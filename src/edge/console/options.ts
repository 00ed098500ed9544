/** The option `console` of the plugin and of the server, which decides where the console is served. */
import type { FastifyInstance } from 'fastify'
import { checkNames } from '../../std/options/bounds.ts'
import type { Edge } from '../edge.ts'
import type { OperationsOptions } from '../server/operator-port.ts'
import { consoleRoutes } from './routes.ts'

export interface ConsoleOptions {
  /**
   * The token with which operators sign in to the console on the clients' port, from any machine. Must have at least 16
   * characters. Default: the token of `operations`. Without a token, only the user who runs the node has access.
   */
  readonly token?: string | undefined
}

/** Throws 'option-unknown' or 'option-invalid'. */
export function checkConsoleOptions(options: boolean | ConsoleOptions | undefined): void {
  if (options !== undefined && typeof options !== 'boolean') checkNames('console', options, ['token'])
}

/** Registers the console next to the clients' routes. If operators have their own port, this happens only on request. */
export function registerConsoleBesideCallers(
  fastify: FastifyInstance,
  edge: Edge,
  options: boolean | ConsoleOptions | undefined,
  operations: OperationsOptions | undefined,
  { isUsersServer = false } = {},
): void {
  if (!(options ?? operations === undefined)) return
  const token = (typeof options === 'object' ? options.token : undefined) ?? operations?.token
  fastify.register(consoleRoutes, { edge, callers: fastify, token, isUsersServer })
}
