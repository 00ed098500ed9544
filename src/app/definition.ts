/** The definition of an app: what `defineApp` is given, checked as a whole. */
import type { DatabaseHandle } from '../databases/contract.ts'
import { isLog, type LogEngine } from '../command-log/contract.ts'
import { checkQueueName, checkTopic, type QueueEngine } from '../queue/contract.ts'
import { checkNames } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { type AnyCommand, checkName } from './command.ts'
import { checkedIdentify, type IdentifyOptions } from './identify.ts'
import { type AppOptions, deprecationsOf, type ResolvedOptions, resolveOptions } from './options.ts'
import type { AnyQuery } from './query.ts'
import { checkRates, type Rates } from './rate-limits.ts'
import { databasesIn } from './table.ts'

/** How a topic is made that commands emit to. */
export interface EventTopic {
  readonly partitions?: number | undefined
  readonly groups?: readonly string[] | undefined
  readonly messagesMax?: number | undefined
}

export interface EventOptions {
  readonly topics: Readonly<Record<string, EventTopic>>
  /** Default: `queue` of the app. */
  readonly queue?: QueueEngine | undefined
}

/** Events that may go to a log, such as `kafkaLog({ url })`. */
export interface LogEventOptions extends Pick<EventOptions, 'topics'> {
  readonly queue: QueueEngine | LogEngine
}

export interface AppDefinition<
  Commands extends readonly AnyCommand[] = readonly AnyCommand[],
  Queries extends readonly AnyQuery[] = readonly AnyQuery[],
> extends AppOptions {
  /** Names the app in logs and metrics. */
  readonly name: string
  readonly commands: Commands
  readonly queries?: Queries | undefined
  /** Tells who is calling. Without it every caller is the same to the app. */
  readonly identify?: IdentifyOptions | undefined
  /** How often commands may come, for each tenant and for each key, all commands of the app together. */
  readonly rates?: Rates | undefined
  /**
   * The database that remembers ids, outcomes and waiting commands. Default: the one that the data of the app has;
   * for a new app its only SQLite file or its only PostgreSQL database, or else `home.sqlite` in the data directory.
   */
  readonly home?: DatabaseHandle | undefined
  /**
   * The queue that all commands go through, such as `rabbitmqQueue({ url })`; without it they wait in home.
   * Or a log from which other programs send commands, such as `kafkaLog({ url })`. The app closes it.
   */
  readonly queue?: QueueEngine | LogEngine | undefined
  /** Topics that commands emit to, and the queue that has them. */
  readonly events?: EventOptions | LogEventOptions | undefined
}

export interface Definition {
  readonly name: string
  readonly options: ResolvedOptions
  /** Warnings for the start: several processes define the app, and one of them starts it. */
  readonly deprecations: readonly string[]
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly queries: ReadonlyMap<string, AnyQuery>
  readonly identify: IdentifyOptions | null
  readonly rates: Rates | null
  readonly databases: readonly DatabaseHandle[]
  /** The name of the database that is home; null when none is: then home is a file of its own. */
  readonly home: string | null
  /** False when the app leaves the choice: then `home` is that of a new app, and data that has another one keeps it. */
  readonly namesHome?: boolean
  readonly queue: QueueEngine | null
  /** In place of `queue`. */
  readonly log?: LogEngine | null
  readonly events: EventOptions | null
  /** In place of `events.queue`. */
  readonly eventLog?: LogEngine | null
}

/** Throws 'app-invalid', 'option-unknown', 'option-invalid' and 'topic-invalid'. */
export function checkedDefinition(appDefinition: AppDefinition, environment: Readonly<Record<string, string | undefined>>): Definition {
  const options = resolveOptions(appDefinition, environment)
  const { name, identify, rates, home, queue, events } = appDefinition
  checkName('app', name)
  const commands = uniqueByName('command', appDefinition.commands)
  const queries = uniqueByName('query', appDefinition.queries ?? [])
  const databases = databasesOf([
    ...[...commands.values()].flatMap(({ options }) => databasesIn(options)),
    ...[...queries.values()].flatMap(({ definition }) => databasesIn(definition)),
  ])
  checkRates('the app', rates)
  return Object.freeze({
    name,
    options,
    deprecations: deprecationsOf(appDefinition, environment),
    commands,
    queries,
    identify: identify === undefined ? null : checkedIdentify(identify),
    rates: rates ?? null,
    databases,
    home: homeOf(databases, home),
    namesHome: home !== undefined,
    ...commandSourceOf(queue === undefined ? 'none' : queue),
    ...(events === undefined ? { events: null } : checkedEvents(events)),
  })
}

function homeOf(databases: readonly DatabaseHandle[], home: DatabaseHandle | undefined): string | null {
  const candidates = (isOnePostgres(databases) ? databases : databases.filter(({ engine }) => engine === 'sqlite')).map(({ name }) => name)
  if (isOnePostgres(databases) && new Set(databases.map(({ options }) => options['headraceSchema'])).size > 1)
    throw new HeadraceError(
      'app-invalid',
      `${candidates.join(' and ')} are the same PostgreSQL database. Give them the same headraceSchema.`,
    )
  if (home === undefined) return candidates.length === 1 || isOnePostgres(databases) ? (candidates[0] ?? null) : null
  if (candidates.includes(home.name)) return home.name
  throw new HeadraceError(
    'app-invalid',
    `home must be one of the app's SQLite databases, or its only PostgreSQL database${candidates.length === 0 ? '. The app has neither, so omit home' : ` (${candidates.join(', ')})`}.`,
  )
}

/** Whether the app has one PostgreSQL database and no other, under however many names. */
function isOnePostgres(databases: readonly DatabaseHandle[]): boolean {
  const servers = new Set(databases.map(({ options }) => options['url'] ?? options['pool']))
  return servers.size === 1 && databases.every(({ engine }) => engine === 'postgres')
}

/** Where commands come from, as a definition has it. Throws 'option-invalid'. */
export function commandSourceOf(engine: QueueEngine | LogEngine | 'none'): Required<Pick<Definition, 'queue' | 'log'>> {
  if (engine === 'none') return { queue: null, log: null }
  checkEngine(engine)
  return isLog(engine) ? { queue: null, log: engine } : { queue: engine, log: null }
}

function checkEngine(engine: QueueEngine | LogEngine): void {
  if (isLog(engine) || typeof engine?.declare === 'function') return
  throw new HeadraceError('option-invalid', "The queue of an app must be an engine, such as rabbitmqQueue({ url }), or 'none'.")
}

function checkedEvents(events: EventOptions | LogEventOptions): Pick<Definition, 'events' | 'eventLog'> {
  checkNames('events', events, ['topics', 'queue'])
  if (events.queue !== undefined) checkEngine(events.queue)
  for (const [name, topic] of Object.entries(events.topics ?? {})) {
    checkQueueName('topic', name)
    checkNames(`The topic '${name}' of events`, topic, ['partitions', 'groups', 'messagesMax'])
    const { partitions = 1, groups = ['default'], messagesMax = 1 } = topic
    checkTopic({ name, partitions, groups, messagesMax })
  }
  const { topics, queue } = events
  if (Object.keys(topics ?? {}).length === 0) throw new HeadraceError('option-invalid', "events needs topics: { 'order.placed': {} }.")
  return isLog(queue) ? { events: { topics }, eventLog: queue } : { events: { topics, queue } }
}

function uniqueByName<T extends { readonly kind: string; readonly name: string }>(
  kind: 'command' | 'query',
  items: readonly T[],
): ReadonlyMap<string, T> {
  const plural = kind === 'query' ? 'queries' : 'commands'
  if (!Array.isArray(items)) throw new HeadraceError('app-invalid', `The app needs a list of ${plural}: ${plural}: [ … ].`)
  const byName = new Map<string, T>()
  for (const item of items) {
    if (item?.kind !== kind)
      throw new HeadraceError('app-invalid', `The app's list of ${plural} contains a value that was not created by ${kind}('…', { … }).`)
    if (byName.has(item.name)) throw new HeadraceError('app-invalid', `Two ${plural} are named '${item.name}'. Give each a unique name.`)
    byName.set(item.name, item)
  }
  return byName
}

/** Every database of the commands and queries, once. */
function databasesOf(handles: readonly DatabaseHandle[]): DatabaseHandle[] {
  const byName = new Map<string, DatabaseHandle>()
  for (const handle of handles) {
    const existing = byName.get(handle.name)
    if (existing !== undefined && existing !== handle)
      throw new HeadraceError('app-invalid', `Two databases are named '${handle.name}'. Define it once and use that handle everywhere.`)
    byName.set(handle.name, handle)
  }
  return [...byName.values()]
}
