/** The engine of a message queue that a url names, and what a command of the command line opens there. */
import { HeadraceError } from '../../std/errors.ts'
import type { LogEngine } from '../../log/contract.ts'
import type { QueueEngine, QueueTopic } from '../../queue/contract.ts'
import { CliError, exitCodes } from '../exit.ts'
import { loaded } from '../participants.ts'
import { placeOf, requireTables } from '../place.ts'

export interface QueueFlags {
  readonly url?: string
  readonly schema?: string
}

export interface QueueUrlOptions {
  /** PostgreSQL: the schema of its tables. Default: 'public'. */
  readonly schema?: string
  /** Makes the tables or the file where they are missing. Default: true. */
  readonly make?: boolean
  /** Longest time for one call, in milliseconds. Default: that of the engine. */
  readonly timeoutMs?: number
  /** RabbitMQ: messages of a partition in memory. Default: that of the engine. */
  readonly prefetch?: number
}

/** Longest time for one call of a command, in milliseconds: what a person does may move many messages at once. */
const callTimeoutMs = 10_000

/**
 * The engine that a url names. Its client is loaded when it is asked for. Throws
 * 'usage' for a place that has no queues, 'engine-refused' when the package of a
 * client is missing, and 'option-invalid' for a url that is none; never with a
 * password.
 */
export async function queueEngineFromUrl(given: string | undefined, options: QueueUrlOptions = {}): Promise<QueueEngine> {
  const { schema, make = true, timeoutMs, prefetch } = options
  const { engine, url, file } = placeOf(given, 'queues', ['postgres', 'rabbitmq', 'sqlite'])
  const bounds = timeoutMs === undefined ? {} : { timeoutMs }
  if (engine === 'postgres') {
    const { postgresQueue } = await loaded('pg', () => import('../../entries/postgres.ts'))
    return postgresQueue({ url, setUp: make, ...bounds, ...(schema === undefined ? {} : { schema }) })
  }
  if (engine === 'rabbitmq') {
    const { rabbitmqQueue } = await loaded('amqplib', () => import('../../entries/rabbitmq.ts'))
    return rabbitmqQueue({ url, ...(prefetch === undefined ? {} : { prefetch }), ...bounds })
  }
  if (!make) await requireTables(file, ['topic', 'place', 'message'], 'queues', 'sqliteQueue({ file })')
  if (!make && (await import('../../queue/sqlite/file.ts')).needsUpgrade(file))
    throw new HeadraceError(
      'tables-outdated',
      `The queue in ${file} was created by an earlier release, which could no longer open the file if this command upgraded it. Open the queue once with your program: see docs/operate/upgrading.md.`,
    )
  const { sqliteQueue } = await import('../../queue/sqlite/engine.ts')
  return sqliteQueue({ file, ...bounds })
}

/** The log that a url names; null when it names none. Throws as `queueEngineFromUrl` does. */
export async function logFromUrl(url: string): Promise<LogEngine | null> {
  if (/^\s*kafka:/i.test(url)) return (await import('../../entries/kafka.ts')).kafkaLog({ url })
  if (/^\s*rocketmq:/i.test(url))
    return (await loaded('rocketmq-client-nodejs', () => import('../../entries/rocketmq.ts'))).rocketmqLog({ url })
  return null
}

/** Opens the engine that the flags name, where it is there already, and closes it afterwards. */
export async function withQueues(flags: QueueFlags, run: (engine: QueueEngine) => Promise<number>): Promise<number> {
  const { url, schema } = flags
  const engine = await queueEngineFromUrl(url, { make: false, timeoutMs: callTimeoutMs, ...(schema === undefined ? {} : { schema }) })
  try {
    return await run(engine)
  } catch (error) {
    throw asCliError(error, schema ?? 'public')
  } finally {
    await engine.close()
  }
}

/** Answers that are a no and not a failure: exit code 1. */
function asCliError(error: unknown, schema: string): unknown {
  if (!HeadraceError.is(error)) return error
  switch (error.code) {
    case 'tables-missing':
      return new CliError(
        exitCodes.failed,
        'queues-missing',
        `There are no queues in the schema ${schema} of this database: no topic was ever declared there.`,
        'Check the database in --url, or specify another schema with --schema.',
      )
    case 'topic-invalid':
      return new CliError(exitCodes.usage, error.code, error.message)
    case 'topic-unknown':
      return new CliError(
        exitCodes.failed,
        error.code,
        error.message,
        'headrace queue ls shows the topics and groups of PostgreSQL and SQLite.',
      )
    case 'queue-unsupported':
      return new CliError(exitCodes.failed, error.code, error.message)
    default:
      return error
  }
}

/** A topic and one of its groups: the one named, the only one, or 'default'. */
export async function openGroup(
  engine: QueueEngine,
  name: string,
  given: string | undefined,
): Promise<{ readonly topic: QueueTopic; readonly group: string }> {
  const [topic] = await openTopics(engine, name, given === undefined ? [] : [given])
  const groups = await (topic as QueueTopic).groups()
  const group = given ?? (groups.length === 1 ? (groups[0] as string) : 'default')
  if (groups.includes(group)) return { topic: topic as QueueTopic, group }
  throw new CliError(
    exitCodes.failed,
    'topic-unknown',
    `The topic '${name}' has no group '${group}'.`,
    groups.length === 0
      ? 'The topic has no groups, because it has never been consumed.'
      : `Its groups are ${groups.join(', ')}. Specify one: --group ${groups[0]}`,
  )
}

/** The topic of that name, or all. Nothing is made. */
export async function openTopics(engine: QueueEngine, name: string | undefined, groups: readonly string[]): Promise<QueueTopic[]> {
  if (engine.find !== undefined) {
    if (name === undefined)
      throw new CliError(
        exitCodes.usage,
        'usage',
        'RabbitMQ does not list topics.',
        "Specify a topic, and its groups unless they are 'default': headrace queue ls orders --group billing --group mail",
      )
    return [await engine.find(name, groups.length === 0 ? ['default'] : groups)]
  }
  const names = name === undefined ? await engine.topics() : [name]
  const topics: QueueTopic[] = []
  for (const each of names) topics.push(await engine.open(each))
  return topics
}
