/** Helpers for the RocketMQ tests. They create separate apps on one shared broker, and send commands as an external producer would. */
import { brokerSkipSuffix } from '../../java-brokers.ts'
import { afterTest } from '../../apps.ts'
import { type RocketmqServer, rocketmqArtifacts, rocketmqMissing } from '../../dev-servers/rocketmq.ts'
import type { LogEngine, LogEntry, LogEvent, LogReader } from '../../../../src/components/log/contract.ts'
import { type RocketmqLogOptions, rocketmqLog } from '../../../../src/components/log/rocketmq/engine.ts'
import { readNext } from '../../log-reader.ts'

/** A suffix for test names that explains why the RocketMQ tests are skipped. Empty if the tests can run. */
export const skipped = await brokerSkipSuffix(rocketmqMissing(), rocketmqArtifacts)

const maxElapsedMs = 90_000
let apps = 0

/**
 * Creates the topics and consumer groups for a new app, and returns the app's name. The app gets a command topic and a
 * consumer group. It also gets the topic `<app>.events` with the group `<app>-events`.
 */
export async function newApp(broker: RocketmqServer, queues = 4): Promise<string> {
  const app = `app${++apps}`
  for (const topic of ['commands', 'events']) await broker.makeTopic(`${app}_${topic}`, { queues })
  for (const group of [app, `${app}-events`]) await broker.makeGroup(group)
  return app
}

/** Creates a RocketMQ log engine that is closed automatically after the test. */
export function logAt(url: string, options: Omit<RocketmqLogOptions, 'url'> = {}): LogEngine {
  const log = rocketmqLog({ url, ...options })
  afterTest(() => log.close())
  return log
}

export const urlAt = ({ url }: RocketmqServer, port: number): string => url.replace(/\d+$/, `${port}`)

export const readerOf = (log: LogEngine, app: string): Promise<LogReader> => log.reader({ app, positions: new Map() })

export const eventsReaderOf = (broker: RocketmqServer, app: string): Promise<LogReader> =>
  readerOf(logAt(broker.url, { topics: [`${app}.events`], group: `${app}-events` }), app)

/** Returns the `n`th increment command of the counter `name`. */
export const step = (name: string, n: number): LogEvent => ({
  key: name,
  id: `${name}-${n}`,
  headers: { type: 'counter.add' },
  body: JSON.stringify({ name, n }),
})

/**
 * Returns `count` increment commands that take turns among `counters` counters. The commands of each counter are
 * numbered starting at `from`.
 */
export const steps = (count: number, counters: number, from = 1): LogEvent[] =>
  Array.from({ length: count }, (_, index) => step(`c${index % counters}`, from + Math.floor(index / counters)))

export async function publish(log: LogEngine, topic: string, events: readonly LogEvent[]): Promise<void> {
  const writer = await log.writer({ app: 'other', topic })
  try {
    await writer.publish(events, '')
  } finally {
    await writer.close()
  }
}

export const idOf = ({ message }: LogEntry): string => message?.headers['id'] ?? message?.id ?? ''

/** Reads once, and leaves out the entries that only store a position. */
export const readMessages = async (reader: LogReader): Promise<LogEntry[]> =>
  (await readNext(reader)).filter(({ message }) => message !== null)

/** Reads until `count` distinct message ids have arrived. Acknowledges the messages unless `keeps` is true. */
export async function take(reader: LogReader, count: number, { keeps = false } = {}): Promise<LogEntry[]> {
  const taken: LogEntry[] = []
  for (const until = performance.now() + maxElapsedMs; new Set(taken.map(idOf)).size < count;) {
    if (performance.now() > until) throw new Error(`${taken.length} of ${count} messages arrived; problem: ${reader.trouble?.message}`)
    const entries = await readMessages(reader)
    taken.push(...entries)
    if (!keeps) await reader.acknowledge?.(entries)
  }
  return taken
}

/** Groups command ids by counter name, and preserves their order. */
export function byCounter(ids: Iterable<string>): Record<string, string[]> {
  const counters: Record<string, string[]> = {}
  for (const id of ids) {
    const name = id.replace(/-\d+$/, '')
    counters[name] ??= []
    counters[name].push(id)
  }
  return counters
}
