/**
 * The options of the HTTP edge. Their limits are defined in `app/http-limits.ts`.
 *
 * A value that is passed in takes precedence over the environment variable, which takes precedence over the default.
 */
import { checkNames, checkOrder } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { edgeTable, serverTable } from '../app/http-limits.ts'
import { type Environment, resolveNumbers } from '../app/options.ts'
import type { Optional } from '../std/options/optional-members-type.ts'

export type EdgeLimits = { readonly [K in keyof typeof edgeTable]: number }
export type EdgeOptions = Optional<EdgeLimits>

type ServerLimits = EdgeLimits & { readonly [K in keyof typeof serverTable]: number }

const logLevels = ['fatal', 'error', 'warn', 'info', 'debug', 'trace', 'silent'] as const
export type LogLevel = (typeof logLevels)[number]

export interface ServerOptions extends Optional<ServerLimits> {
  /** The address to listen on. Default: '127.0.0.1', which is reachable only from this machine. */
  readonly host?: string | undefined
  /** The minimum level of the messages that are logged. Default: 'info'. */
  readonly logLevel?: LogLevel | undefined
}

export interface ResolvedServerOptions extends ServerLimits {
  readonly host: string
  readonly logLevel: LogLevel
}

/** Throws 'option-unknown' or 'option-invalid'. */
export function resolveEdgeOptions(options: EdgeOptions, environment: Environment): EdgeLimits {
  checkNames('The plugin', options, Object.keys(edgeTable))
  const limits = resolveNumbers(edgeTable, options, environment)
  checkEdgeLimits(limits)
  return Object.freeze(limits)
}

function checkEdgeLimits(limits: EdgeLimits): void {
  checkOrder(limits, 'waitMsDefault', 'waitMsMax')
  checkOrder(limits, 'lineBytesMax', 'bulkBytesMax')
  checkOrder(limits, 'lineBytesMax', 'bulkInFlightBytesMax')
}

/** Throws 'option-unknown' or 'option-invalid'. */
export function resolveServerOptions(options: ServerOptions, environment: Environment): ResolvedServerOptions {
  const known = [...Object.keys(edgeTable), ...Object.keys(serverTable), 'host', 'logLevel']
  checkNames('The server', options, known)
  const limits = { ...resolveNumbers(edgeTable, options, environment), ...resolveNumbers(serverTable, options, environment) }
  checkEdgeLimits(limits)
  checkOrder(limits, 'headersTimeoutMs', 'requestTimeoutMs')
  // The socket timeout must not close a connection that waits for an outcome or for the next heartbeat.
  checkOrder(limits, 'waitMsMax', 'socketTimeoutMs')
  checkOrder(limits, 'heartbeatMs', 'socketTimeoutMs')
  const host = options.host ?? (environment['HEADRACE_HOST'] || '127.0.0.1')
  if (typeof host !== 'string' || host === '')
    throw new HeadraceError('option-invalid', 'host must be an address or a name.', { details: { option: 'host' } })
  const logLevel = options.logLevel ?? (environment['HEADRACE_LOG_LEVEL'] || 'info')
  if (!(logLevels as readonly string[]).includes(logLevel)) {
    throw new HeadraceError('option-invalid', `logLevel must be one of ${logLevels.join(', ')}, not ${JSON.stringify(logLevel)}.`, {
      details: { option: 'logLevel' },
    })
  }
  return Object.freeze({ ...limits, host, logLevel: logLevel as LogLevel })
}
