/** The RocketMQ log engine, which reads commands from RocketMQ and publishes events to RocketMQ. */
import { closedError, Session } from '../../../connections/rocketmq/session.ts'
import { rocketmqUrl } from '../../../connections/rocketmq/url.ts'
import { checkBounds, checkNames, numberOption } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { commandTopic, type LogCapabilities, type LogEngine } from '../contract.ts'
import { nameInRocketmq } from './message.ts'
import { Positions } from './positions.ts'
import { RocketmqReader } from './reader.ts'
import { openWriter } from './writer.ts'

export const rocketmqLogCapabilities: LogCapabilities = Object.freeze({ positions: false, receipts: false })

export interface RocketmqLogOptions {
  /**
   * The URL of the RocketMQ proxies' gRPC ports, such as `rocketmq://key:secret@host:8081,other:8081`. The URL's
   * parameters may contain the other options and the TLS settings.
   */
  readonly url: string | undefined
  /**
   * The topics that commands are read from. A dot in a name becomes `_` in RocketMQ. In the URL, write
   * `topics=shop.commands,orders`. Default: `<app>.commands`.
   */
  readonly topics?: readonly string[] | undefined
  /** The consumer group that reads the command topics. A dot in the name becomes `_` in RocketMQ. Default: the name of the app. */
  readonly group?: string | undefined
  /**
   * The time after which an unacknowledged message is redelivered, in milliseconds. Default: 10,000, which is the
   * lowest value that a proxy accepts by default.
   */
  readonly invisibleMs?: number | undefined
  /**
   * Resumes reading after a 'log-gap' error, without the missing commands. Use the value from the error message. The
   * value skips no later gap.
   */
  readonly passGap?: string | undefined
  /** The longest wait for one response from a proxy, in milliseconds. Default: 10,000. */
  readonly timeoutMs?: number | undefined
}

const limitTable = {
  invisibleMs: numberOption(10_000, 1_000, 3_600_000, 'Time after which an unacknowledged message is redelivered.'),
  timeoutMs: numberOption(10_000, 1_000, 300_000, 'Longest wait for one response from a proxy.'),
}

const optionNames = ['topics', 'group', 'invisibleMs', 'passGap', 'timeoutMs']

/**
 * Creates a log engine that reads commands from RocketMQ 5 and publishes events to it.
 *
 * ```ts
 * const app = defineApp({
 *   name: 'shop',
 *   commands: [buy, charge, expire],
 *   queue: rocketmqLog({ url: 'rocketmq://127.0.0.1:8081' }),
 *   events: { topics: { 'order.placed': {} } },
 * })
 * ```
 *
 * Pass it as the `queue` option of an app, or of the app's events. The engine connects when the app starts.
 *
 * Throws 'option-invalid' or 'option-unknown' for bad options.
 */
export function rocketmqLog(options: RocketmqLogOptions): LogEngine {
  checkNames('rocketmqLog', options, ['url', ...optionNames])
  const url = rocketmqUrl(options.url, optionNames)
  const numberOf = (name: keyof typeof limitTable): number | undefined =>
    options[name] ?? (url.parameters.has(name) ? Number(url.parameters.get(name)) : undefined)
  const { invisibleMs, timeoutMs } = checkBounds(limitTable, { invisibleMs: numberOf('invisibleMs'), timeoutMs: numberOf('timeoutMs') })
  const configuredTopics = options.topics ?? url.parameters.get('topics')?.split(',')
  const group = options.group ?? url.parameters.get('group')
  const passGap = options.passGap ?? url.parameters.get('passGap')
  if (configuredTopics !== undefined) checkTopics(configuredTopics)
  if (group !== undefined) checkName('group', group)
  const commandTopics = (app: string): readonly string[] => configuredTopics ?? [commandTopic(app)]
  const lifetime = new Lifetime(closedError)
  const withSession = async <T>(open: (session: Session) => Promise<T>): Promise<T> => {
    const session = new Session(url, timeoutMs)
    session.lifetime.onClose(lifetime.onClose(() => session.lifetime.end()))
    try {
      return await open(session)
    } catch (error) {
      session.lifetime.end()
      throw error
    }
  }
  return {
    kind: 'log',
    engine: 'rocketmq',
    capabilities: rocketmqLogCapabilities,
    commandTopics,
    reader: ({ app, positions }) =>
      withSession((session) =>
        RocketmqReader.open(session, {
          app,
          topics: commandTopics(app),
          group: nameInRocketmq(group ?? app),
          invisibleMs,
          positions: new Positions({ app, positions, passGap }),
        }),
      ),
    writer: ({ topic }) => withSession((session) => openWriter(session, nameInRocketmq(topic))),
    close: async () => lifetime.end(),
  }
}

const invalid = (option: string, why: string): HeadraceError =>
  new HeadraceError('option-invalid', `${option} of rocketmqLog ${why}.`, { details: { option } })

function checkTopics(topics: readonly string[]): void {
  if (!Array.isArray(topics) || topics.length === 0) throw invalid('topics', "must be a list, such as ['shop.commands', 'orders']")
  for (const name of topics) checkName('topics', name)
  if (new Set(topics.map(nameInRocketmq)).size < topics.length) throw invalid('topics', 'lists a topic twice')
}

function checkName(option: string, name: string): void {
  if (typeof name !== 'string' || !/^[\w.-]{1,120}$/.test(name))
    throw invalid(option, 'has a name that is not valid: use up to 120 letters, digits, dots, dashes and _')
}
