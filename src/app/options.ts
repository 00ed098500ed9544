/**
 * The options of an app. Each option is defined once, and its type, default, bounds, environment variable, flag and
 * documentation are derived from that definition.
 *
 * A value in the options takes precedence over the environment variable, which takes precedence over the default.
 */
import { checkNames, checkOrder, type NumberOption, numberOption as number } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import type { Optional } from '../std/options/optional-members-type.ts'
import { nearestWord } from '../std/text/nearest-word.ts'
import { edgeTable, serverTable } from './http-limits.ts'

/** The name of each limit includes its unit. */
export const limitTable = Object.freeze({
  inFlightMax: number(
    20_000,
    1,
    10_000_000,
    'Maximum number of commands that callers are waiting for at one time. Further commands get 429 overloaded.',
  ),
  waitingRoomMsMax: number(
    5_000,
    1,
    86_400_000,
    'Maximum expected wait of a request that waits for its outcome. A request that would wait longer gets 503 queue-slow.',
  ),
  waitingCommandsMax: number(
    2_000_000,
    1,
    1_000_000_000,
    'Maximum number of waiting commands in home. Further commands get 503 queue-full.',
  ),
  waitingBytesMax: number(
    4 * 1024 ** 3,
    1024,
    2 ** 53 - 1,
    'Maximum total input size of the waiting commands in home. Further commands get 503 queue-full.',
  ),
  expectedWaitMsMax: number(
    60_000,
    1,
    86_400_000,
    'Maximum expected wait of a new command, including one that only needs to be stored. A command that would wait longer gets 503 queue-slow. For a bulk request, the waiting room is not counted.',
  ),
  memoryCommandsMax: number(8192, 16, 1_000_000, 'Maximum number of accepted commands that wait in memory. The rest wait in home.'),
  memoryBytesMax: number(
    32 * 1024 ** 2,
    1024,
    2 ** 40,
    'Maximum total size of the accepted commands that wait in memory, and separately of the waiting room.',
  ),
  batchCommandsMax: number(512, 1, 10_000, 'Maximum number of commands in one batch.'),
  batchBytesMax: number(
    4 * 1024 ** 2,
    1024,
    2 ** 30,
    'Maximum total input size of one batch, and of one write of waiting commands to home.',
  ),
  batchRetriesMax: number(8, 0, 100, 'How many times a whole batch is retried after a transient failure.'),
  retryBaseMs: number(50, 1, 60_000, 'Delay before the first retry. The delay doubles with each retry, with jitter.'),
  retryMaxMs: number(5_000, 1, 3_600_000, 'Maximum delay before a retry.'),
  handlerTimeoutMs: number(500, 1, 3_600_000, 'Timeout for load, decide, save or run of one batch or command.'),
  queryTimeoutMs: number(5_000, 1, 3_600_000, "Timeout for one query, and for identify's check function."),
  identityMs: number(
    10_000,
    0,
    3_600_000,
    "How long an edge caches the caller's identity for the same headers. A revoked session is still accepted for up to this long.",
  ),
  cacheBytesMax: number(64 * 1024 ** 2, 64 * 1024, 2 ** 40, 'Maximum total size of the query results cached in memory.'),
  queriesMax: number(
    1_000,
    1,
    1_000_000,
    'Maximum number of concurrent queries, and separately of calls of identify. Further queries get 429 overloaded, and further calls wait.',
  ),
  watchIdentityMs: number(60_000, 100, 86_400_000, 'A watcher of a live query who loses access gets results for at most this long.'),
  watchLoadsMax: number(4, 1, 1_000, 'Maximum number of concurrent loads of one query for its watchers. Further loads wait.'),
  watchBytesMax: number(
    256 * 1024 ** 2,
    1024,
    2 ** 40,
    'Maximum total size of the results that are being watched. The watchers of a result that does not fit get streams-full.',
  ),
  inputBytesMax: number(256 * 1024, 64, 64 * 1024 ** 2, 'Maximum size of one input, as JSON.'),
  resultBytesMax: number(64 * 1024, 64, 16 * 1024 ** 2, 'Maximum size of one result, as JSON.'),
  jsonDepthMax: number(32, 2, 1_000, 'Maximum nesting depth of one input.'),
  keyParkedMax: number(
    10_000,
    1,
    10_000_000,
    'Maximum number of commands parked behind one blocked key. Further commands for that key get 503 key-blocked.',
  ),
  deadLettersMax: number(
    1_000_000,
    1,
    1_000_000_000,
    'Limit on the dead letters in home. At the limit, once a command adds another dead letter, new commands with the same name get 503 queue-full. Other commands are still accepted.',
  ),
  outcomeRetentionMs: number(
    86_400_000,
    1_000,
    2 ** 53 - 1,
    'Minimum time for which an outcome is stored and a repeated id is recognised.',
  ),
  outcomesMax: number(200_000_000, 1_000, 2 ** 53 - 1, 'Maximum number of stored outcomes. At the limit, new commands get 503 queue-full.'),
  databaseWaitMs: number(30_000, 0, 3_600_000, 'How long the app waits at startup for database servers that are unavailable.'),
  statementTimeoutMs: number(5_000, 1, 3_600_000, 'Timeout for one statement on a database server.'),
  eventsMax: number(
    1_000_000,
    1,
    1_000_000_000,
    'Maximum number of events waiting to be published. At the limit, commands get 503 queue-full.',
  ),
  deadEventsMax: number(
    1_000_000,
    1,
    1_000_000_000,
    'Maximum number of dead events, which are events that can never be published. At the limit, commands get 503 queue-full.',
  ),
  sendBytesMax: number(
    32 * 1024 ** 2,
    1024,
    256 * 1024 ** 2,
    'Maximum total size of the follow-ups, cancelled names and events of one command, and of one batch. A command that sends more becomes a dead letter.',
  ),
  scheduledMax: number(
    10_000_000,
    1,
    1_000_000_000,
    'Limit on the follow-ups in home. At the limit, commands from callers get 503 queue-full. Follow-ups are never refused.',
  ),
  queuePartitions: number(64, 1, 4096, "Number of partitions in the command queue. The number is fixed when the queue's topic is created."),
  queueTimeoutMs: number(
    10_000,
    100,
    600_000,
    'Timeout for publishing a command to a queue on a server. After the timeout, the command gets 503 engine-timeout.',
  ),
  queueLeaseTtlMs: number(3_000, 500, 600_000, 'How long a dead node keeps its partitions of a queue on a server.'),
  stopTimeoutMs: number(
    10_000,
    1,
    3_600_000,
    'Timeout for a whole stop or a handover. Running calls of perform get 80% of it. A stop may always take 2 seconds.',
  ),
  linkPort: number(
    0,
    0,
    65_535,
    'The port on which other nodes that share home connect to this node. Partition N uses this port plus N. 0 picks a free port.',
  ),
})

export type LimitName = keyof typeof limitTable
export type Limits = { readonly [K in LimitName]: number }

export interface AppOptions extends Optional<Limits> {
  /** The directory that contains the database files. Default: ./data */
  readonly dataDir?: string | undefined
  /** Distinguishes this node from the others that share its home. Default: the host name and four random characters. */
  readonly nodeName?: string | undefined
  /**
   * The address at which other nodes that share home can reach this node. Default: the local address of this node's
   * connection to home or, if that is a loopback address, an address on which the node serves HTTP.
   */
  readonly linkHost?: string | undefined
}

export interface ResolvedOptions extends Limits {
  readonly dataDir: string
  /** True if neither the options nor the environment set `dataDir`. */
  readonly isDataDirDefault: boolean
  readonly nodeName: string | undefined
  readonly linkHost: string | undefined
}

const appOptionNames = [
  ...['name', 'commands', 'queries', 'identify', 'rates', 'home', 'queue', 'events', 'schedules', 'partitions', 'partitionBy'],
  ...['dataDir', 'nodeName', 'linkHost', ...Object.keys(limitTable)],
]

/** batchCommandsMax → HEADRACE_BATCH_COMMANDS_MAX */
export function environmentName(name: string): string {
  return `HEADRACE_${name.replace(/[A-Z]/g, (letter) => `_${letter}`).toUpperCase()}`
}

/** batchCommandsMax → --batch-commands-max */
export function flagName(limit: string): string {
  return `--${limit.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)}`
}

export type Environment = Readonly<Record<string, string | undefined>>

const limitVariables = Object.keys({ ...limitTable, ...edgeTable, ...serverTable }).map(environmentName)
/** The endings that the names of limits have, and `MAX_` in front, which is a common way to misspell them. */
const limitPattern = /^HEADRACE_(?:MAX_.+|(?:.+_)?(?:MAX|MS|MS_DEFAULT|BYTES|PARTITIONS))$/
/** Kubernetes builds these variables from the names of services and ports, which can contain any word. */
const serviceLinkPattern = /_(?:SERVICE_HOST|PORT)(?:_|$)/

/** Other unknown variables are accepted, because users and platforms also give their own variables this prefix. */
function refuseUnknownLimits(environment: Environment): void {
  for (const variable of Object.keys(environment)) {
    const looksLikeLimit = limitPattern.test(variable) && !serviceLinkPattern.test(variable)
    if (!looksLikeLimit || limitVariables.includes(variable) || !environment[variable]) continue
    const nearest = nearestWord(variable, limitVariables)
    const suggestion = nearest === null ? '' : ` The most similar name is ${nearest}.`
    throw new HeadraceError(
      'option-unknown',
      `The environment variable ${variable} names no limit, and would have no effect.${suggestion} Rename or remove the variable. To list the limits, run: headrace start --help --all`,
      { details: { option: variable } },
    )
  }
}

/** Throws 'option-invalid', or 'option-unknown' for a variable that looks like a limit but is none. */
export function resolveNumbers<Table extends Readonly<Record<string, NumberOption>>>(
  table: Table,
  options: object,
  environment: Environment,
): { [K in keyof Table]: number } {
  refuseUnknownLimits(environment)
  const values = {} as { [K in keyof Table]: number }
  for (const name of Object.keys(table) as (keyof Table & string)[]) {
    const { default: defaultValue, min, max } = table[name] as NumberOption
    const variable = environmentName(name)
    const fromCode = (options as Record<string, unknown>)[name]
    const fromEnvironment = environment[variable]
    const value = fromCode ?? (fromEnvironment === undefined || fromEnvironment === '' ? defaultValue : Number(fromEnvironment))
    if (typeof value !== 'number' || !Number.isSafeInteger(value) || value < min || value > max) {
      throw new HeadraceError(
        'option-invalid',
        `${name} must be a whole number from ${min} to ${max}, not ${JSON.stringify(fromCode ?? fromEnvironment)}${fromCode === undefined ? ` (from ${variable})` : ''}.`,
        { details: { option: name } },
      )
    }
    values[name] = value
  }
  return values
}

/** Throws 'option-unknown' or 'option-invalid'. */
export function resolveOptions(options: AppOptions, environment: Environment): ResolvedOptions {
  checkNames('The app', options, appOptionNames)
  const limits = resolveNumbers(limitTable, options, environment)
  checkOrder(limits, 'batchCommandsMax', 'memoryCommandsMax')
  checkOrder(limits, 'retryBaseMs', 'retryMaxMs')
  const configuredDir = options.dataDir ?? environment['HEADRACE_DATA_DIR']
  const dataDir = configuredDir ?? 'data'
  if (typeof dataDir !== 'string' || dataDir === '' || dataDir.includes('\0')) {
    throw new HeadraceError('option-invalid', 'dataDir must be the path of a directory.')
  }
  return Object.freeze({
    ...limits,
    dataDir,
    isDataDirDefault: configuredDir === undefined,
    nodeName: resolveNameOption('nodeName', options.nodeName, environment),
    linkHost: checkedLinkHost(resolveNameOption('linkHost', options.linkHost, environment)),
  })
}

/** Refuses a wildcard address, because other nodes cannot connect to such an address. */
function checkedLinkHost(linkHost: string | undefined): string | undefined {
  if (linkHost !== '0.0.0.0' && linkHost !== '::') return linkHost
  throw new HeadraceError(
    'option-invalid',
    `linkHost must be an address at which other nodes can reach this node. They cannot connect to ${linkHost}.`,
  )
}

function resolveNameOption(option: 'nodeName' | 'linkHost', value: unknown, environment: Environment): string | undefined {
  const name = value ?? (environment[environmentName(option)] || undefined)
  if (name === undefined || (typeof name === 'string' && /^[\w.:-]{1,128}$/.test(name))) return name
  throw new HeadraceError('option-invalid', `${option} must have 1 to 128 letters, digits and . : _ -, not ${JSON.stringify(name)}.`)
}
