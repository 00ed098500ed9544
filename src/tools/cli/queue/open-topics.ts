/** Opens the engine, the topics and the groups that a subcommand of `headrace queue` works on. Nothing is created. */
import { parseEngineUrl } from '../../../components/engines/engine-url.ts'
import { queueEngineFromUrl, queueEngines } from '../../../components/engines/open-engine.ts'
import type { QueueEngine, QueueTopic } from '../../../components/queue/contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { requireTables } from '../shell/require-tables.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'

export interface QueueFlags {
  readonly url?: string
  readonly schema?: string
}

/** The timeout is long, because an operator's action may move many messages at once. */
const callTimeoutMs = 10_000

export async function withQueues(flags: QueueFlags, run: (engine: QueueEngine) => Promise<number>): Promise<number> {
  const { url, schema } = flags
  const { engine: kind, file } = parseEngineUrl(url, 'queues', queueEngines)
  // Opening a SQLite queue would create its tables.
  if (kind === 'sqlite') await requireTables(file, ['topic', 'place', 'message'], 'queues', 'sqliteQueue({ file })')
  const engine = await queueEngineFromUrl(url, { make: false, timeoutMs: callTimeoutMs, ...(schema === undefined ? {} : { schema }) })
  try {
    return await run(engine)
  } catch (error) {
    throw asCliError(error, schema ?? 'public')
  } finally {
    await engine.close()
  }
}

/** "Not found" and "not supported" are no failures of the engine, so they get exit code 1. An invalid topic is a usage error. */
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

/** If no group is requested, selects the topic's only group, or else 'default'. */
export async function openGroup(
  engine: QueueEngine,
  name: string,
  requestedGroup: string | undefined,
): Promise<{ readonly topic: QueueTopic; readonly group: string }> {
  const [topic] = await openTopics(engine, name, requestedGroup === undefined ? [] : [requestedGroup])
  const groups = await (topic as QueueTopic).groups()
  const group = requestedGroup ?? (groups.length === 1 ? (groups[0] as string) : 'default')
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

/** Opens all topics if `name` is undefined. */
export async function openTopics(engine: QueueEngine, name: string | undefined, groups: readonly string[]): Promise<QueueTopic[]> {
  if (engine.find !== undefined) {
    if (name === undefined)
      throw usageError(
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
