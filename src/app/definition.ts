/** The types of the app definition that is passed to `defineApp`, and the validation of the definition as a whole. */
import type { DatabaseHandle } from '../databases/contract.ts'
import { serverDatabaseOf } from '../databases/server-database.ts'
import { isLog, type LogEngine } from '../components/log/contract.ts'
import type { Partition } from '../home/partition-contract.ts'
import { checkQueueName, checkTopic, type QueueEngine } from '../components/queue/contract.ts'
import { checkNames } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { type AnyCommand, checkName } from './command.ts'
import { checkedIdentify, type IdentifyOptions } from './identify-caller.ts'
import { type AppOptions, type ResolvedOptions, resolveOptions } from './options.ts'
import { checkPartitionable, partitionCountOf, requirePartitionBy } from './partitioning.ts'
import type { AnyQuery } from './query.ts'
import { checkRates, type Rates } from './rate-limits.ts'
import { checkPartitionBy } from './routing.ts'
import { checkedSchedules, type Schedule } from './schedule.ts'
import { databasesIn } from './table.ts'

/** The settings with which an event topic is created. */
export interface EventTopic {
  readonly partitions?: number | undefined
  readonly groups?: readonly string[] | undefined
  readonly messagesMax?: number | undefined
}

export interface EventOptions {
  readonly topics: Readonly<Record<string, EventTopic>>
  /** The queue that events are published to. Default: the app's `queue`. */
  readonly queue?: QueueEngine | undefined
}

/** Like `EventOptions`, but the events can also be published to a log, such as `kafkaLog({ url })`. */
export interface LogEventOptions extends Pick<EventOptions, 'topics'> {
  readonly queue: QueueEngine | LogEngine
}

export interface AppDefinition<
  Commands extends readonly AnyCommand[] = readonly AnyCommand[],
  Queries extends readonly AnyQuery[] = readonly AnyQuery[],
> extends AppOptions {
  /** The app's name, which appears in logs and metrics. */
  readonly name: string
  readonly commands: Commands
  readonly queries?: Queries | undefined
  /**
   * Authenticates callers.
   *
   * ```ts
   * identify: {
   *   headers: ['authorization'],
   *   async check({ headers }) {
   *     const user = await findUser(headers['authorization'])
   *     return user === null ? null : { tenant: user.id, caller: { id: user.id } }
   *   },
   * },
   * ```
   *
   * Without this option, the app treats all callers as the same caller.
   */
  readonly identify?: IdentifyOptions | undefined
  /** Rate limits per tenant and per key. All commands of the app count toward the same limits. */
  readonly rates?: Rates | undefined
  /**
   * The database that stores command ids, outcomes and waiting commands. It is one of the app's SQLite files, or a
   * PostgreSQL database if the app has no SQLite file. With a home in PostgreSQL, any number of nodes can run the app.
   * No command needs to use that database.
   *
   * Default: an app that already has data keeps its current home. A new app uses its only SQLite file or its only
   * PostgreSQL database, or otherwise `home.sqlite` in the data directory.
   */
  readonly home?: DatabaseHandle | undefined
  /**
   * A queue that all commands pass through, such as `rabbitmqQueue({ url })`, or a log through which other programs
   * send commands, such as `kafkaLog({ url })`.
   *
   * Without a queue, commands wait in home. The app closes the engine when it stops.
   */
  readonly queue?: QueueEngine | LogEngine | undefined
  /** The topics that commands emit events to, and the queue that hosts these topics. */
  readonly events?: EventOptions | LogEventOptions | undefined
  /** The commands to send at recurring times, by the name of the schedule. Each time fires once, over all nodes. */
  readonly schedules?: Readonly<Record<string, NoInfer<Schedule<Commands[number]>>>> | undefined
  /**
   * The number of partitions, from 1 to 256. Each partition has its own owner, in its own process. It needs
   * `partitionBy`. Use `headrace partitions set` to change the number once the app has data. Default: 1, or the number of shards.
   */
  readonly partitions?: number | undefined
  /** The default `partitionBy` of all commands and queries: 'tenant', or the name of a top-level field of their inputs. */
  readonly partitionBy?: string | undefined
}

export interface Definition {
  readonly name: string
  readonly options: ResolvedOptions
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly queries: ReadonlyMap<string, AnyQuery>
  readonly identify: IdentifyOptions | null
  readonly rates: Rates | null
  readonly databases: readonly DatabaseHandle[]
  /** The name of the app's database that serves as home. Null if home is a separate file. */
  readonly home: string | null
  /** If false, `home` is only the default for a new app, and an app that already has data keeps its current home. */
  readonly namesHome?: boolean
  readonly queue: QueueEngine | null
  /** The log from which the app reads commands. At most one of `queue` and `log` is set. */
  readonly log?: LogEngine | null
  readonly events: EventOptions | null
  /** The log to which the app publishes events. At most one of `events.queue` and `eventLog` is set. */
  readonly eventLog?: LogEngine | null
  readonly schedules?: ReadonlyMap<string, Schedule>
  readonly partitions?: number
  /** Present if this definition is the part of the app that one partition runs. */
  readonly partition?: Partition
}

/** Also resolves the defaults. Throws 'app-invalid', 'option-unknown', 'option-invalid' or 'topic-invalid'. */
export function checkedDefinition(appDefinition: AppDefinition, environment: Readonly<Record<string, string | undefined>>): Definition {
  const options = resolveOptions(appDefinition, environment)
  const { name, identify, rates, home, queue, events, schedules = {}, partitionBy } = appDefinition
  checkName('app', name)
  checkPartitionBy('the app', partitionBy)
  const commands = uniqueByName('command', appDefinition.commands)
  const queries = uniqueByName('query', appDefinition.queries ?? [])
  if (partitionBy !== undefined) {
    for (const each of commands.values())
      commands.set(each.name, { ...each, options: { ...each.options, partitionBy: each.options.partitionBy ?? partitionBy } })
    for (const each of queries.values())
      queries.set(each.name, { ...each, definition: { ...each.definition, partitionBy: each.definition.partitionBy ?? partitionBy } })
  }
  const used = databasesOf([
    ...[...commands.values()].flatMap(({ options }) => databasesIn(options)),
    ...[...queries.values()].flatMap(({ definition }) => databasesIn(definition)),
  ])
  const databases = home?.engine === 'postgres' && !used.some((each) => each.name === home.name) ? [...used, home] : used
  checkRates('the app', rates)
  if (appDefinition.partitions !== undefined && partitionBy === undefined) requirePartitionBy(commands)
  const partitions = partitionCountOf(appDefinition.partitions, databases)
  const definition: Definition = Object.freeze({
    name,
    options,
    partitions,
    commands,
    queries,
    identify: identify === undefined ? null : checkedIdentify(identify),
    rates: rates ?? null,
    databases,
    home: homeOf(databases, home),
    namesHome: home !== undefined,
    schedules: checkedSchedules(schedules, commands),
    ...commandSourceOf(queue === undefined ? 'none' : queue),
    ...(events === undefined ? { events: null } : checkedEvents(events)),
  })
  if (partitions > 1) checkPartitionable(definition)
  return definition
}

function homeOf(databases: readonly DatabaseHandle[], home: DatabaseHandle | undefined): string | null {
  const files = databases.filter(({ engine }) => engine === 'sqlite')
  const candidates = files.length > 0 ? files : databases.filter(({ engine }) => engine === 'postgres')
  const hasDefault = files.length === 1 || new Set(databases.map(serverDatabaseOf)).size === 1
  const chosen = home === undefined ? (hasDefault ? candidates[0] : undefined) : candidates.find(({ name }) => name === home?.name)
  if (chosen?.engine === 'postgres') checkSameSchema(databases.filter((each) => serverDatabaseOf(each) === serverDatabaseOf(chosen)))
  if (chosen !== undefined || home === undefined) return chosen?.name ?? null
  const names = candidates.map(({ name }) => name).join(', ')
  throw new HeadraceError(
    'app-invalid',
    files.length > 0
      ? `home must be one of the app's SQLite databases (${names}), because an app with a SQLite file runs on one machine.`
      : `home must be a PostgreSQL database${names === '' ? '. Add one for this purpose, or omit home' : ` (${names})`}.`,
  )
}

/** Throws unless the handles, which refer to one PostgreSQL database, expect Headrace's tables in the same schema. */
function checkSameSchema(handles: readonly DatabaseHandle[]): void {
  if (new Set(handles.map(({ options }) => options['headraceSchema'])).size === 1) return
  const names = handles.map(({ name }) => name).join(' and ')
  throw new HeadraceError('app-invalid', `${names} are the same PostgreSQL database. Give them the same headraceSchema.`)
}

/** Throws 'option-invalid'. */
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
): Map<string, T> {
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

/** Removes duplicates. Throws 'app-invalid' if two different handles have the same name. */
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
