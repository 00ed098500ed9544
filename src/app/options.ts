/**
 * The options of an app: one definition that gives type, default, bounds,
 * environment variable, flag and documentation.
 */
import { checkNames, checkOrder, type NumberOption, numberOption as number } from '../std/bounds.ts'
import { HeadraceError } from '../std/errors.ts'
import { deprecationsIn, renamed } from '../std/deprecation.ts'
import { type OldLimits, oldLimits, spelled } from '../deprecated/app/options.ts'
import type { Optional } from '../std/optional.ts'

/** Every limit of the write path, with its unit in its name. */
export const limitTable = Object.freeze({
  inFlightMax: number(20_000, 1, 10_000_000, 'Commands that callers wait for at once; past it 429 overloaded.'),
  waitingCommandsMax: number(2_000_000, 1, 1_000_000_000, 'Commands that wait in home; past it 503 queue-full.'),
  waitingBytesMax: number(4 * 1024 ** 3, 1024, 2 ** 53 - 1, 'Bytes of input that wait in home; past it 503 queue-full.'),
  expectedWaitMsMax: number(60_000, 1, 86_400_000, 'Longest expected wait of a command; past it 503 queue-slow.'),
  memoryCommandsMax: number(8192, 16, 1_000_000, 'Waiting commands kept in memory; the rest wait in home.'),
  memoryBytesMax: number(32 * 1024 ** 2, 1024, 2 ** 40, 'Bytes of waiting commands kept in memory.'),
  batchCommandsMax: number(512, 1, 10_000, 'Commands in one batch.'),
  batchBytesMax: number(4 * 1024 ** 2, 1024, 2 ** 30, 'Bytes of input in one batch.'),
  batchRetriesMax: number(8, 0, 100, 'How often a batch is repeated whole after a failure that passes by itself.'),
  retryBaseMs: number(50, 1, 60_000, 'First pause before a retry; doubles, with jitter.'),
  retryMaxMs: number(5_000, 1, 3_600_000, 'Longest pause before a retry.'),
  handlerTimeoutMs: number(500, 1, 3_600_000, 'Longest time for load, decide, save or run of one batch or command.'),
  queryTimeoutMs: number(5_000, 1, 3_600_000, 'Longest time for one query, and for the check of identify.'),
  identityMs: number(
    10_000,
    0,
    3_600_000,
    'How long an edge keeps who is calling for the same headers: a session that was ended counts on for so long.',
  ),
  cacheBytesMax: number(64 * 1024 ** 2, 64 * 1024, 2 ** 40, 'Bytes of cached answers of queries, kept in memory.'),
  queriesMax: number(1_000, 1, 1_000_000, 'Queries that run at once; past it 429 overloaded.'),
  inputBytesMax: number(256 * 1024, 64, 64 * 1024 ** 2, 'Bytes of one input, as JSON.'),
  resultBytesMax: number(64 * 1024, 64, 16 * 1024 ** 2, 'Bytes of one result, as JSON.'),
  jsonDepthMax: number(32, 2, 1_000, 'Levels of nesting in one input.'),
  keyParkedMax: number(10_000, 1, 10_000_000, 'Commands that wait behind one blocked key; past it 503 key-blocked.'),
  deadLettersMax: number(
    1_000_000,
    1,
    1_000_000_000,
    'Dead letters in home; past it a command that adds one more is refused from then on with 503 queue-full, and other commands go on.',
  ),
  outcomeRetentionMs: number(86_400_000, 1_000, 2 ** 53 - 1, 'How long an outcome is kept at least, and a repeated id recognised.'),
  outcomesMax: number(200_000_000, 1_000, 2 ** 53 - 1, 'How many outcomes are kept; past it new commands are refused with 503 queue-full.'),
  databaseWaitMs: number(30_000, 0, 3_600_000, 'Longest wait at the start for databases on servers that are away.'),
  statementTimeoutMs: number(5_000, 1, 3_600_000, 'Longest time of one statement in a database on a server.'),
  eventsMax: number(1_000_000, 1, 1_000_000_000, 'Events that wait to be published; past it 503 queue-full.'),
  deadEventsMax: number(
    1_000_000,
    1,
    1_000_000_000,
    'Events that are set aside, since they can never be published; past it 503 queue-full.',
  ),
  queuePartitions: number(64, 1, 4096, 'Partitions of the queue that commands come through. Fixed when its topic is made.'),
  queueTimeoutMs: number(10_000, 100, 600_000, 'Longest wait until a queue on a server has a command; then 503 engine-timeout.'),
  queueLeaseTtlMs: number(3_000, 500, 600_000, 'How long the partitions of a node that died stay taken in a queue on a server.'),
  stopTimeoutMs: number(10_000, 1, 3_600_000, 'Longest time for a graceful stop.'),
  linkPort: number(0, 0, 65_535, 'The port where other nodes on the same home reach this one; 0 takes a free one.'),
})

export type LimitName = keyof typeof limitTable
/** Limits that a release lacked: its programs and its nodes give none. */
type LaterLimit = 'deadLettersMax' | 'deadEventsMax'
export type Limits = { readonly [K in Exclude<LimitName, LaterLimit>]: number } & { readonly [K in LaterLimit]?: number | undefined }

export interface AppOptions extends Optional<Limits>, Optional<OldLimits> {
  /** Where the databases live. Default: ./data */
  readonly dataDir?: string | undefined
  /** What tells this node from others on the same home. Default: the name of its machine, and four letters. */
  readonly nodeName?: string | undefined
  /** The address where other nodes on the same home reach this one. Default: the one by which it reaches home. */
  readonly linkHost?: string | undefined
}

export interface ResolvedOptions extends Limits {
  readonly dataDir: string
  /** Whether nobody has named it. */
  readonly isDataDirDefault: boolean
  readonly nodeName: string | undefined
  readonly linkHost: string | undefined
}

/** What `defineApp` may be given. */
const appNames = [
  ...['name', 'commands', 'queries', 'identify', 'rates', 'home', 'queue', 'events'],
  ...['dataDir', 'nodeName', 'linkHost', ...Object.keys(limitTable)],
]

/** The name of the environment variable of a limit: batchCommandsMax → HEADRACE_BATCH_COMMANDS_MAX. */
export function environmentName(name: string): string {
  return `HEADRACE_${name.replace(/[A-Z]/g, (letter) => `_${letter}`).toUpperCase()}`
}

/** The flag of a limit: batchCommandsMax → --batch-commands-max. */
export function flagName(limit: string): string {
  return `--${limit.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)}`
}

export type Environment = Readonly<Record<string, string | undefined>>

/** The numbers of a table: what the code gives, then the environment, then the default. Throws 'option-invalid'. */
export function resolveNumbers<Table extends Readonly<Record<string, NumberOption>>>(
  table: Table,
  given: object,
  environment: Environment,
): { [K in keyof Table]: number } {
  const values = {} as { [K in keyof Table]: number }
  for (const name of Object.keys(table) as (keyof Table & string)[]) {
    const { default: defaultValue, min, max } = table[name] as NumberOption
    const variable = environmentName(name)
    const fromCode = (given as Record<string, unknown>)[name]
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

/**
 * Options in order of weight: what the code gives, then the environment, then
 * the default. Throws 'option-unknown' and 'option-invalid'.
 */
export function resolveOptions(options: AppOptions, environment: Environment): ResolvedOptions {
  const given = renamed('of the app', options, oldLimits)
  checkNames('The app', given, appNames)
  const limits = resolveNumbers(limitTable, given, renamed('in the environment', environment, oldVariables))
  checkOrder(limits, 'batchCommandsMax', 'memoryCommandsMax')
  checkOrder(limits, 'retryBaseMs', 'retryMaxMs')
  const named = given.dataDir ?? environment['HEADRACE_DATA_DIR']
  const dataDir = named ?? 'data'
  if (typeof dataDir !== 'string' || dataDir === '' || dataDir.includes('\0')) {
    throw new HeadraceError('option-invalid', 'dataDir must be the path of a directory.')
  }
  return Object.freeze({
    ...limits,
    dataDir,
    isDataDirDefault: named === undefined,
    nodeName: nameIn('nodeName', given.nodeName, environment),
    linkHost: addressIn(nameIn('linkHost', given.linkHost, environment)),
  })
}

const oldVariables = spelled(oldLimits, environmentName)

/** A line for each old name among the options of an app. */
export function deprecationsOf(given: AppOptions, environment: Environment): string[] {
  return [...deprecationsIn('of the app', given, oldLimits), ...deprecationsIn('in the environment', environment, oldVariables)]
}

/** Throws 'option-invalid' for what names no machine. */
function addressIn(linkHost: string | undefined): string | undefined {
  if (linkHost !== '0.0.0.0' && linkHost !== '::') return linkHost
  throw new HeadraceError('option-invalid', `linkHost is where other nodes reach this one: ${linkHost} leads them nowhere.`)
}

/** A name that may be left out. Throws 'option-invalid'. */
function nameIn(option: 'nodeName' | 'linkHost', given: unknown, environment: Environment): string | undefined {
  const name = given ?? (environment[environmentName(option)] || undefined)
  if (name === undefined || (typeof name === 'string' && /^[\w.:-]{1,128}$/.test(name))) return name
  throw new HeadraceError('option-invalid', `${option} must have 1 to 128 letters, digits and . : _ -, not ${JSON.stringify(name)}.`)
}
