/**
 * Determines the server databases that a subcommand works on. They come from an app file, from URLs on the command
 * line, or from both.
 *
 * A URL may contain a password. URLs are therefore parsed here and not by the argument parser, whose error messages
 * quote their input.
 */
import { Option } from 'commander'
import { withMysqlPassword } from '../../../connections/mysql/url.ts'
import { urlMistake } from '../../../std/net/url-mistakes.ts'
import type { DatabaseHandle } from '../../../databases/contract.ts'
import type { DecisionLog, ParticipantHandle } from '../../../databases/participant-contract.ts'
import type { App } from '../../../process/app-contract.ts'
import { appOf, importFile } from '../../../process/app-file.ts'
import type { EtcdDecisions } from '../../../components/transaction/etcd/decisions.ts'
import { engineOf } from '../../../components/engines/engine-url.ts'
import { loadDriver } from '../../../components/engines/load-driver.ts'
import { CliError, exitCodes, usageError } from './exit-codes.ts'

export interface DatabaseFlags {
  readonly app?: string
  readonly url?: readonly string[]
  /** Overrides the data directory that the app configures. */
  readonly data?: string
  /** The key prefix of an etcd decision log in --url. Default: the prefix of the app file's log with the same name. */
  readonly prefix?: string
}

/** A log of commit decisions that is stored outside the databases. The log connects on its first call. */
export type SpecifiedLog = DecisionLog & Partial<Pick<EtcdDecisions, 'prefix' | 'wasUsedBy' | 'close'>>

export interface SpecifiedDatabases {
  /** The exported app. Null if the file exports only databases, or if no file was specified. */
  readonly app: App | null
  /** The databases that take part in transactions across several databases. */
  readonly participants: readonly ParticipantHandle[]
  /** The databases that are not participants: the app's SQLite files, which belong to the node that opens them. */
  readonly others: readonly DatabaseHandle[]
  readonly logs: readonly SpecifiedLog[]
}

/** The option only collects its values, and `resolveDatabases` parses them. */
export function urlOption(): Option {
  return new Option(
    '--url <name=url>',
    "a database's name and URL, such as stock=postgres://… or stock=env:VARIABLE; overrides the app's database of that name",
  ).argParser(collectValues)
}

export function collectValues(value: string, previous: readonly string[] = []): readonly string[] {
  return [...previous, value]
}

/** The database options that are still taken from the app's definition when --url overrides the database's URL. */
const tableOptionNames: ReadonlySet<string> = new Set(['schema', 'headraceSchema'])

/**
 * If `logFlags` is passed, a URL may also specify a decision log. Throws 'usage' if neither a file nor a URL is
 * specified. Also throws if the file or a URL is invalid. The message never contains the URL.
 */
export async function resolveDatabases(
  file: string | undefined,
  urls: readonly string[] = [],
  logFlags?: Pick<DatabaseFlags, 'prefix'>,
): Promise<SpecifiedDatabases> {
  if (file === undefined && urls.length === 0)
    throw usageError('No databases were specified.', 'Pass an app file, or --url NAME=postgres://… for each database.')
  if (file?.includes('://'))
    throw usageError('Expected an app file, but got a URL.', "Pass the URL with the database's name: --url stock=postgres://…")
  const { app, handles, logs } = file === undefined ? { app: null, handles: [], logs: [] } : await loadHandles(file)
  const logsByName = new Map(logs.map((log) => [log.name, log]))
  const byName = new Map(handles.map((handle) => [handle.name, handle]))
  const given = urls.map(splitUrl)
  for (const { name, url } of given) {
    if (logFlags !== undefined && /^\s*etcd:/i.test(url)) {
      const prefix = logFlags.prefix ?? logsByName.get(name)?.prefix
      logsByName.set(name, (await import('../../../components/transaction/etcd/decisions.ts')).etcdDecisions(name, { url, prefix }))
      continue
    }
    const tableOptions = Object.entries(byName.get(name)?.options ?? {}).filter(
      ([option, value]) => tableOptionNames.has(option) && typeof value === 'string',
    )
    const shards = (byName.get(name) as ParticipantHandle | undefined)?.shards
    const shardUrls = given.flatMap((each) => (each.name === name ? [each.url] : []))
    if (shards !== undefined && shardUrls.length !== shards.length)
      throw usageError(
        `The database '${name}' has ${shards.length} shards, but --url gives ${shardUrls.length}.`,
        `Repeat --url ${name}=… for each shard, in the order of urls.`,
      )
    const location = shards === undefined ? {} : { url: undefined, urls: shardUrls }
    byName.set(name, await createHandle(name, url, { ...Object.fromEntries(tableOptions), ...location }))
  }
  const all = [...byName.values()]
  const participates = (handle: DatabaseHandle): handle is ParticipantHandle => isParticipant(handle, app !== null)
  return {
    app,
    participants: all.filter(participates),
    others: all.filter((handle) => !participates(handle)),
    logs: [...logsByName.values()],
  }
}

export function selectParticipants(
  participants: readonly ParticipantHandle[],
  only: readonly string[] | undefined,
): readonly ParticipantHandle[] {
  if (only === undefined) return participants
  const known = participants.map(({ name }) => name)
  const unknown = only.find((name) => !known.includes(name))
  if (unknown !== undefined)
    throw usageError(
      `There is no server database named '${unknown}'.`,
      known.length === 0 ? 'There are no server databases at all.' : `The server databases are: ${known.join(', ')}.`,
    )
  return participants.filter(({ name }) => only.includes(name))
}

/** Returns the address of a database, without credentials. Returns null if only the database's connection pool knows the address. */
export function addressOf({ options: { url, address } }: DatabaseHandle): string | null {
  if (typeof address === 'string') return address
  if (typeof url !== 'string' || !URL.canParse(url)) return null
  const { host, pathname, searchParams } = new URL(url)
  return `${searchParams.get('host') || host}${pathname}`
}

/**
 * Returns the databases of the file's app, or else those that the file exports directly. Also returns the exported
 * decision logs.
 */
async function loadHandles(
  file: string,
): Promise<Pick<SpecifiedDatabases, 'app' | 'logs'> & { readonly handles: readonly DatabaseHandle[] }> {
  const exported = await importFile(file)
  const app = appOf(exported)
  const handles = app === null ? Object.values(exported).filter(isHandle) : app.definition.databases
  if (app !== null || handles.length > 0) return { app, handles, logs: Object.values(exported).filter(isLog) }
  throw new CliError(
    exitCodes.usage,
    'app-missing',
    `${file} exports no app and no database.`,
    'Add export default defineApp({ … }), or export the databases that postgres(…) and mysql(…) return.',
  )
}

function splitUrl(argument: string): { readonly name: string; readonly url: string } {
  const separatorIndex = argument.indexOf('=')
  const name = argument.slice(0, separatorIndex)
  if (separatorIndex < 1 || name.includes(':'))
    throw usageError(
      "--url needs the database's name before the URL.",
      'Use the same name as the app: --url stock=postgres://user:password@host:port/database',
    )
  return { name, url: fromEnvironment(name, argument.slice(separatorIndex + 1)) }
}

/** Resolves `env:VARIABLE`. Other users of the machine can read a password on a command line, but not in the environment. */
function fromEnvironment(name: string, argument: string): string {
  const variable = /^env:(\w+)$/.exec(argument)?.[1]
  const url = variable === undefined ? argument : (process.env[variable] ?? '')
  if (variable === undefined || url !== '') return url
  throw usageError(`The variable ${variable} is not set.`, `Set it to the url of '${name}'.`)
}

async function createHandle(name: string, url: string, otherOptions: object): Promise<ParticipantHandle> {
  const engine = url.startsWith('/') ? 'postgres' : engineOf(url)
  if (engine !== 'postgres' && engine !== 'mysql')
    throw usageError(
      `The url of '${name}' ${(url.includes('://') && urlMistake(url)) || 'is not the URL of a database server'}.`,
      'It must begin with postgres:// or mysql:// (mariadb:// is the same).',
    )
  const options = { url: engine === 'mysql' ? withMysqlPassword(url) : url, ...otherOptions }
  if (engine === 'mysql') return (await loadDriver('mysql2', () => import('../../../databases/mysql/database.ts'))).mysql(name, options)
  return (await loadDriver('pg', () => import('../../../databases/postgres/database.ts'))).postgres(name, options)
}

function isHandle(value: unknown): value is DatabaseHandle {
  return typeof value === 'object' && value !== null && (value as { kind?: unknown }).kind === 'database'
}

function isLog(value: unknown): value is SpecifiedLog {
  return typeof value === 'object' && value !== null && typeof (value as Partial<DecisionLog>).beginDecision === 'function'
}

/** An app's SQLite files are no participants, because home manages them. SQLite files that are exported without an app are. */
function isParticipant(handle: DatabaseHandle & Partial<ParticipantHandle>, belongsToApp: boolean): boolean {
  if (typeof handle.connect !== 'function') return false
  return handle.embedded !== true || (!belongsToApp && typeof handle.options['file'] === 'string')
}
