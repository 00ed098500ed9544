/** For the tests of the bridge: apps of their own on one broker, and commands as other programs send them. */
import { brokerSkipSuffix } from '../../../../test/support/java-brokers.ts'
import { afterTest } from '../../../../test/support/apps.ts'
import { type RocketmqServer, rocketmqArtifacts, rocketmqMissing } from '../../../dev-servers/test-support/rocketmq.ts'
import type { LogEngine, LogEntry, LogEvent, LogReader } from '../../contract.ts'
import { type RocketmqLogOptions, rocketmqLog } from '../engine.ts'

/** For the name of a test. */
export const skipped = await brokerSkipSuffix(rocketmqMissing(), rocketmqArtifacts)

const maxElapsedMs = 90_000
let apps = 0

/** The name of a new app, which has its group, its topic of commands, and the topic `<app>.events` with a group `<app>-events`. */
export async function newApp(broker: RocketmqServer, queues = 4): Promise<string> {
  const app = `app${++apps}`
  for (const topic of ['commands', 'events']) await broker.makeTopic(`${app}_${topic}`, { queues })
  for (const group of [app, `${app}-events`]) await broker.makeGroup(group)
  return app
}

/** It is closed after the test. */
export function logAt(url: string, options: Omit<RocketmqLogOptions, 'url'> = {}): LogEngine {
  const log = rocketmqLog({ url, ...options })
  afterTest(() => log.close())
  return log
}

export const urlAt = ({ url }: RocketmqServer, port: number): string => url.replace(/\d+$/, `${port}`)

export const readerOf = (log: LogEngine, app: string): Promise<LogReader> => log.reader({ app, positions: new Map() })

export const eventsReaderOf = (broker: RocketmqServer, app: string): Promise<LogReader> =>
  readerOf(logAt(broker.url, { topics: [`${app}.events`], group: `${app}-events` }), app)

/** Step `n` of a counter. */
export const step = (name: string, n: number): LogEvent => ({
  key: name,
  id: `${name}-${n}`,
  headers: { type: 'counter.add' },
  body: JSON.stringify({ name, n }),
})

/** So many steps of so many counters, mixed, each counter from step `from` on. */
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

/** Reads until so many different ids have come. Acknowledges them unless it `keeps` them. */
export async function take(reader: LogReader, count: number, { keeps = false } = {}): Promise<LogEntry[]> {
  const taken: LogEntry[] = []
  for (const until = performance.now() + maxElapsedMs; new Set(taken.map(idOf)).size < count; ) {
    if (performance.now() > until) throw new Error(`${taken.length} of ${count} messages have come; trouble: ${reader.trouble?.message}`)
    const entries = await reader.read()
    taken.push(...entries)
    if (!keeps) await reader.acknowledge?.(entries)
  }
  return taken
}

/** Ids of steps by their counter, in the order given. */
export function byCounter(ids: Iterable<string>): Record<string, string[]> {
  const counters: Record<string, string[]> = {}
  for (const id of ids) {
    const name = id.replace(/-\d+$/, '')
    counters[name] ??= []
    counters[name].push(id)
  }
  return counters
}
