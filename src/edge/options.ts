/**
 * The options of the HTTP edge: one definition that gives type, default,
 * bounds, environment variable and documentation.
 *
 * `edgeTable` holds what the routes need, wherever they live; `serverTable`
 * adds what only a server of our own can set.
 */
import { checkNames, checkOrder, numberOption as number } from '../std/bounds.ts'
import { HeadraceError } from '../std/errors.ts'
import { type Environment, resolveNumbers } from '../app/options.ts'
import { type OldEdgeOptions, oldEdgeOptions } from '../deprecated/edge/options.ts'
import { renamedWithWarning } from '../std/deprecation.ts'
import type { Optional } from '../std/optional.ts'

const KiB = 1024
const MiB = 1024 * KiB
const GiB = 1024 * MiB
/** Longest delay that a Node timer can hold. */
const timerMsMax = 2 ** 31 - 1

/** Limits of the routes. */
export const edgeTable = Object.freeze({
  bodyBytesMax: number(MiB, 64, GiB, 'Bytes of the body of a single command; past it 413 body-too-large.'),
  lineBytesMax: number(MiB, 64, GiB, 'Bytes of one line of a bulk request; past it that line fails with line-too-long.'),
  bulkBytesMax: number(GiB, KiB, 2 ** 53 - 1, 'Bytes of a whole bulk request; what lies past it is not read.'),
  bulkInFlightMax: number(1024, 1, 1_000_000, 'Lines of one bulk request that are taken and not yet answered; past it reading stops.'),
  bulkInFlightBytesMax: number(
    4 * MiB,
    KiB,
    GiB,
    'Bytes of those lines and of the answers that the client has not read; past it reading stops.',
  ),
  bulkRequestsMax: number(64, 1, 100_000, 'Bulk requests at once, shared among tenants; past it 429 streams-full.'),
  bulkIdleMs: number(30_000, 10, timerMsMax, 'Longest time in which the client of a bulk request neither sends nor reads a byte.'),
  bulkMsMax: number(3_600_000, 10, timerMsMax, 'Longest time that one bulk request is read.'),
  waitMsDefault: number(30_000, 0, timerMsMax, 'How long a command waits for its outcome when the client does not say; then 202.'),
  waitMsMax: number(60_000, 0, timerMsMax, 'Longest wait that a client may ask for; longer ones are cut to it.'),
  keepMsMax: number(
    10_000,
    10,
    timerMsMax,
    'How long a command that waits no more for its outcome may take to be kept; then 503 outcome-unknown.',
  ),
  eventStreamsMax: number(1_000, 1, 1_000_000, 'Event streams open at once, shared among tenants; past it 429 streams-full.'),
  eventStreamMsMax: number(600_000, 10, timerMsMax, 'Longest life of one event stream; the client may open it again.'),
  heartbeatMs: number(15_000, 10, timerMsMax, 'Pause between the comments that keep an event stream open.'),
  statusTimeoutMs: number(
    1_000,
    10,
    timerMsMax,
    'How long /readyz and /metrics wait for the state of the app. An owner in a process of its own may be silent for this long, and at least for 2 seconds, before the node is not ready.',
  ),
})

/** Limits of a server of our own. */
export const serverTable = Object.freeze({
  port: number(8080, 0, 65_535, 'The TCP port; 0 takes a free one.'),
  headerBytesMax: number(16 * KiB, KiB, MiB, 'Bytes of the address and the header fields of a request; past it 431 headers-too-large.'),
  connectionsMax: number(10_000, 1, 1_000_000, 'Connections at once; past it new ones are closed.'),
  headersTimeoutMs: number(10_000, 10, timerMsMax, 'Longest time for the header fields to arrive; past it 408 request-timeout.'),
  requestTimeoutMs: number(
    30_000,
    10,
    timerMsMax,
    'Longest time for a whole request to arrive, bulk requests excepted; past it 408 request-timeout.',
  ),
  idleTimeoutMs: number(
    75_000,
    10,
    timerMsMax,
    'How long a kept-alive connection may rest; longer than the timeout of a balancer before it.',
  ),
  drainDelayMs: number(
    0,
    0,
    timerMsMax,
    'How long a closing server still takes commands after /readyz said 503, so that a balancer sees it.',
  ),
  socketTimeoutMs: number(
    120_000,
    10,
    timerMsMax,
    'Longest time without a byte on a connection while a request is served, such as a client that does not read.',
  ),
})

export type EdgeLimits = { readonly [K in keyof typeof edgeTable]: number }
export type EdgeOptions = Optional<EdgeLimits> & OldEdgeOptions

type ServerLimits = EdgeLimits & { readonly [K in keyof typeof serverTable]: number }

const logLevels = ['fatal', 'error', 'warn', 'info', 'debug', 'trace', 'silent'] as const
export type LogLevel = (typeof logLevels)[number]

export interface ServerOptions extends Optional<ServerLimits>, OldEdgeOptions {
  /** The address to listen on. Default: '127.0.0.1', this machine only. */
  readonly host?: string | undefined
  /** What the log holds. Default: 'info'. */
  readonly logLevel?: LogLevel | undefined
}

export interface ResolvedServerOptions extends ServerLimits {
  readonly host: string
  readonly logLevel: LogLevel
}

/** The limits of the routes: what the code gives, then the environment, then the default. Throws 'option-unknown' and 'option-invalid'. */
export function resolveEdgeOptions(given: EdgeOptions, environment: Environment): EdgeLimits {
  checkNames('The plugin', renamedWithWarning('of the plugin', given, oldEdgeOptions), Object.keys(edgeTable))
  const limits = resolveNumbers(edgeTable, given, environment)
  checkEdge(limits)
  return Object.freeze(limits)
}

function checkEdge(limits: EdgeLimits): void {
  checkOrder(limits, 'waitMsDefault', 'waitMsMax')
  checkOrder(limits, 'lineBytesMax', 'bulkBytesMax')
  checkOrder(limits, 'lineBytesMax', 'bulkInFlightBytesMax')
}

/** The options of a server of our own, in the same order of weight. Throws 'option-unknown' and 'option-invalid'. */
export function resolveServerOptions(given: ServerOptions, environment: Environment): ResolvedServerOptions {
  const known = [...Object.keys(edgeTable), ...Object.keys(serverTable), 'host', 'logLevel']
  checkNames('The server', renamedWithWarning('of the server', given, oldEdgeOptions), known)
  const limits = { ...resolveNumbers(edgeTable, given, environment), ...resolveNumbers(serverTable, given, environment) }
  checkEdge(limits)
  checkOrder(limits, 'headersTimeoutMs', 'requestTimeoutMs')
  // A connection that waits for an outcome, or between two heartbeats, is silent: it must not be taken for a dead one.
  checkOrder(limits, 'waitMsMax', 'socketTimeoutMs')
  checkOrder(limits, 'heartbeatMs', 'socketTimeoutMs')
  const host = given.host ?? (environment['HEADRACE_HOST'] || '127.0.0.1')
  if (typeof host !== 'string' || host === '')
    throw new HeadraceError('option-invalid', 'host must be an address or a name.', { details: { option: 'host' } })
  const logLevel = given.logLevel ?? (environment['HEADRACE_LOG_LEVEL'] || 'info')
  if (!(logLevels as readonly string[]).includes(logLevel)) {
    throw new HeadraceError('option-invalid', `logLevel must be one of ${logLevels.join(', ')}, not ${JSON.stringify(logLevel)}.`, {
      details: { option: 'logLevel' },
    })
  }
  return Object.freeze({ ...limits, host, logLevel: logLevel as LogLevel })
}
