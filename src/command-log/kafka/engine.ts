/** The Kafka log engine, which reads commands from Kafka and publishes events to Kafka. */
import { unsupportedNodeReason } from '../../connections/kafka/client.ts'
import { Cluster } from '../../connections/kafka/cluster.ts'
import { kafkaUrl } from '../../connections/kafka/url.ts'
import { checkBounds, checkNames, numberOption } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { commandTopic, type LogCapabilities, type LogEngine } from '../contract.ts'
import { KafkaReader } from './reader.ts'
import { KafkaWriter } from './writer.ts'

export const kafkaLogCapabilities: LogCapabilities = Object.freeze({ positions: true, receipts: true })

export interface KafkaLogOptions {
  /**
   * The URL of the brokers, such as `kafka://user:password@host:9092,other:9092`. It accepts the parameters
   * `mechanism`, `topics` and `passGap`, and the TLS parameters.
   */
  readonly url: string | undefined
  /**
   * The topics that commands are read from. If an entry has `command`, every message in that topic is treated as that
   * command and needs no `type` header. In the URL, write `topics=shop.commands,orders:order.buy`. Default:
   * `<app>.commands`.
   */
  readonly topics?: readonly (string | { readonly name: string; readonly command: string })[] | undefined
  /**
   * Resumes reading after a 'log-gap' error, without the commands that the error reports as missing. Use the value from
   * the error message.
   */
  readonly passGap?: string | undefined
  /** The longest wait for one response from a broker, in milliseconds. Default: 10,000. */
  readonly timeoutMs?: number | undefined
}

const limitTable = { timeoutMs: numberOption(10_000, 1_000, 300_000, 'Longest wait for one response from a broker.') }

/**
 * Creates a log engine that reads commands from Kafka and publishes events to Kafka. Pass it as the `queue` option of
 * an app, or of the app's events. The engine connects when the app starts.
 *
 * Throws 'option-invalid' or 'option-unknown' for bad options, and 'engine-refused' on a Node.js version before 22.22.
 */
export function kafkaLog(options: KafkaLogOptions): LogEngine {
  checkNames('kafkaLog', options, ['url', 'topics', 'passGap', 'timeoutMs'])
  const url = kafkaUrl(options.url, ['topics', 'passGap'])
  const { timeoutMs } = checkBounds(limitTable, options)
  const configuredTopics = validateTopics(options.topics ?? url.parameters.get('topics')?.split(',').map(parseTopic))
  const passGap = options.passGap ?? url.parameters.get('passGap')
  const unsupportedReason = unsupportedNodeReason()
  if (unsupportedReason !== null) throw new HeadraceError('engine-refused', unsupportedReason)
  const cluster = new Cluster(url, timeoutMs)
  const topics = (app: string): ReadonlyMap<string, string | null> => configuredTopics ?? new Map([[commandTopic(app), null]])
  return {
    kind: 'log',
    engine: 'kafka',
    capabilities: kafkaLogCapabilities,
    commandTopics: (app) => [...topics(app).keys()],
    reader: (readerOptions) =>
      cluster.session((session) => KafkaReader.open(session, { ...readerOptions, topics: topics(readerOptions.app), passGap })),
    writer: (writerOptions) => cluster.session((session) => KafkaWriter.open(session, writerOptions)),
    close: async () => cluster.close(),
  }
}

type TopicOption = NonNullable<KafkaLogOptions['topics']>[number]

function parseTopic(text: string): TopicOption {
  const [name = '', ...command] = text.trim().split(':')
  return command.length === 0 ? name : { name, command: command.join(':') }
}

function validateTopics(topicOptions: readonly TopicOption[] | undefined): Map<string, string | null> | null {
  if (topicOptions === undefined) return null
  const invalid = (why: string): HeadraceError =>
    new HeadraceError('option-invalid', `topics of kafkaLog ${why}.`, { details: { option: 'topics' } })
  if (!Array.isArray(topicOptions) || topicOptions.length === 0)
    throw invalid("must be a list, such as ['shop.commands', { name: 'orders', command: 'order.buy' }]")
  const topics = new Map<string, string | null>()
  for (const each of topicOptions as readonly TopicOption[]) {
    const [name, command] = typeof each === 'string' ? [each, null] : [each?.name, each?.command]
    if (typeof name !== 'string' || !/^[\w.-]{1,249}$/.test(name))
      throw invalid('has a name that is not valid: Kafka accepts letters, digits, dots, dashes and _')
    if (command !== null && (typeof command !== 'string' || command === '')) throw invalid(`has no valid command name for '${name}'`)
    if (topics.has(name)) throw invalid(`has '${name}' twice`)
    topics.set(name, command)
  }
  return topics
}
