/** Validates the options of `kafkaLog`. An option in code takes precedence over the URL parameter of the same name. */
import { isDate } from 'node:util/types'
import type { ClusterOptions } from '../../../connections/kafka/cluster.ts'
import { kafkaUrl } from '../../../connections/kafka/url.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { checkBounds, checkNames, numberOption } from '../../../std/options/bounds.ts'
import { type Compression, compressions, type KafkaLogOptions } from './options.ts'
import type { Start } from './start.ts'

const limitTable = { timeoutMs: numberOption(10_000, 1_000, 300_000, 'Longest wait for one response from a broker.') }

const urlOptions = ['topics', 'start', 'group', 'passGap', 'compression', 'clientId'] as const

export interface KafkaSettings extends ClusterOptions, Pick<KafkaLogOptions, 'group' | 'decode' | 'encode'> {
  /** Maps each topic to the command that all of its messages are treated as, or to null. Null selects the default topic. */
  readonly topics: ReadonlyMap<string, string | null> | null
  readonly start: Start
  readonly passGap: readonly string[]
  readonly compression: Compression
}

const invalidOption = (option: string, why: string): HeadraceError =>
  new HeadraceError('option-invalid', `${option} of kafkaLog ${why}.`, { details: { option } })

/** Throws 'option-invalid' or 'option-unknown'. */
export function settingsOf(options: KafkaLogOptions): KafkaSettings {
  checkNames('kafkaLog', options, ['url', ...urlOptions, 'oauth', 'decode', 'encode', 'timeoutMs'])
  const { oauth, decode, encode } = options
  const url = kafkaUrl(options.url, urlOptions, oauth !== undefined)
  const given = (option: (typeof urlOptions)[number]): unknown => options[option] ?? url.parameters.get(option)
  const nameIn = (option: 'group' | 'clientId'): string | undefined => {
    const name = given(option)
    if (name === undefined || (typeof name === 'string' && /^.{1,240}$/.test(name.trim()))) return name?.trim()
    throw invalidOption(option, 'must be a name of 1 to 240 characters')
  }
  for (const [option, hook] of Object.entries({ decode, encode }))
    if (hook !== undefined && typeof hook !== 'function') throw invalidOption(option, 'must be a function')
  if (oauth !== undefined && typeof oauth?.token !== 'function') throw invalidOption('oauth', 'must have the form { token: () => token }')
  const compression = compressions.find((each) => each === String(given('compression') ?? 'none').toLowerCase())
  if (compression === undefined) throw invalidOption('compression', `must be one of ${compressions.join(', ')}`)
  return {
    ...checkBounds(limitTable, options),
    url,
    oauth,
    decode,
    encode,
    compression,
    topics: validateTopics(options.topics ?? url.parameters.get('topics')?.split(',').map(parseTopic)),
    start: parseStart(given('start') ?? 'earliest'),
    group: nameIn('group'),
    clientId: nameIn('clientId'),
    passGap: String(given('passGap') ?? '').split(/[,\s]+/),
  }
}

function parseStart(start: unknown): Start {
  const text = typeof start === 'string' ? start.trim() : ''
  const word = text.toLowerCase()
  if (word === 'earliest' || word === 'latest') return word
  const group = /^group:\s*(.+)$/i.exec(text)?.[1]
  if (group !== undefined) return { group }
  // In a URL, the plus sign of a time zone may have become a space.
  const [, day = '', clock, zone = ''] = /^(\d{4}-\d\d-\d\d)[T ]([\d:.]+)(Z|[-+ ]\d\d:?\d\d)$/i.exec(text) ?? []
  const isRealDay = new Date(day).getUTCDate() === Number(day.slice(-2))
  const time = isDate(start) ? start.getTime() : isRealDay ? Date.parse(`${day}T${clock}${zone.replace(' ', '+')}`) : Number.NaN
  if (time >= 0) return { time }
  throw invalidOption('start', 'must be earliest, latest, group:NAME, or a time with its zone, such as 2026-05-01T08:00:00Z')
}

type TopicOption = NonNullable<KafkaLogOptions['topics']>[number]

function parseTopic(text: string): TopicOption {
  const [name = '', ...command] = text.trim().split(':')
  return command.length === 0 ? name : { name, command: command.join(':') }
}

function validateTopics(topicOptions: readonly TopicOption[] | undefined): Map<string, string | null> | null {
  if (topicOptions === undefined) return null
  const invalid = (why: string): HeadraceError => invalidOption('topics', why)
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
