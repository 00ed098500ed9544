/**
 * A message as it travels: a JSON body, AMQP's own properties, and headers.
 *
 * | AMQP | message |
 * |---|---|
 * | property `message_id`; else header `id`, or `id` of the body | id |
 * | header `headrace:key` | key; '' when absent |
 * | header `headrace:published-at`, or property `timestamp` | publishedAt |
 * | header `headrace:priority` | a header of the message, too: where it goes without a key |
 * | headers `headrace:track`, `headrace:job` | headers of the message, too (`queue/job-identity.ts`) |
 * | header `headrace:available-at` | availableAt, when there is one |
 * | header `headrace:redriven` | redriven |
 * | headers `headrace:attempts`, `headrace:crashes` | how often it was tried |
 * | property `type`, where no header has that name | header `type` |
 * | every other header that is a text, a number or a boolean | header, as text |
 *
 * Names with a colon cannot be headers of a user. Anything may arrive here, from
 * any client: what cannot be a message gets a reason in `malformed`, never an
 * error.
 */
import type { Message, Options } from 'amqplib'
import { headerBytesMax, messageIdCharactersMax, messageKeyBytesMax, type NewMessage, type QueueMessage } from '../contract.ts'
import { utf8Of } from '../../std/json/encoding.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { checkUtf8, parseJson } from '../../std/json/json-input.ts'
import { isStorable } from '../../std/text/storable-text.ts'
import { jobHeader, jobOf, dedupeKey } from '../job-identity.ts'
import { type Partitioning, partitionOfKey, partitionOfMessage, priorityHeader, trackHeader } from '../partition.ts'

export type Properties = Options.Publish & { readonly messageId: string }

const headerPrefix = 'headrace:'
const keyHeader = `${headerPrefix}key`
const publishedHeader = `${headerPrefix}published-at`
const availableHeader = `${headerPrefix}available-at`
export const redrivenHeader = `${headerPrefix}redriven`
export const attemptsHeader = `${headerPrefix}attempts`
export const crashesHeader = `${headerPrefix}crashes`
/** The position under which a message was delivered first, before it was redriven. */
export const firstPositionHeader = `${headerPrefix}first`

const idPattern = /^[\x21-\x7e]+$/
const headerPattern = /^[a-z][a-z0-9_.-]{0,63}$/
/** Headers of ours that are those of the message, too. */
const consumerVisibleHeaders = new Set([priorityHeader, trackHeader, jobHeader])
/** What the broker itself adds. */
const brokerPattern = /^x-(death|first-death-.*|last-death-.*|delivery-count|acquired-count|opt-.*|routing-.*)$/

/** The properties of a message of ours. */
export function propertiesOf({ id, key, headers, publishedAt, availableAt }: NewMessage): Properties {
  const all: Record<string, string> = { ...headers, [keyHeader]: key, [publishedHeader]: String(publishedAt) }
  if (availableAt !== null) all[availableHeader] = String(availableAt)
  return {
    persistent: true,
    mandatory: true,
    messageId: id,
    contentType: 'application/json',
    timestamp: Math.floor(publishedAt / 1_000),
    headers: all,
  }
}

/** Bytes of headers that can be sent on: `amqplib` reads more than the 64 KiB that it writes. */
const sentHeaderBytesMax = 64_000

/**
 * The properties of a message that came, to send it on as it is; headers of ours may
 * be set or (undefined) taken away. What cannot be sent for its headers gets others, for
 * which its consumer refuses it.
 */
export function republishProperties({ properties }: Message, changes: Readonly<Record<string, string | undefined>>): Properties {
  const headers: Record<string, unknown> = {}
  for (const [name, value] of Object.entries({ ...properties.headers, ...changes }))
    if (value !== undefined && !brokerPattern.test(name)) headers[name] = value
  return {
    messageId: typeof properties.messageId === 'string' ? properties.messageId : '',
    ...(properties.contentType === undefined ? {} : { contentType: properties.contentType as string }),
    ...(properties.contentEncoding === undefined ? {} : { contentEncoding: properties.contentEncoding as string }),
    ...(properties.type === undefined ? {} : { type: properties.type as string }),
    ...(properties.timestamp === undefined ? {} : { timestamp: properties.timestamp as number }),
    headers: bytesOf(headers) > sentHeaderBytesMax ? truncateHeaders(headers, changes) : headers,
  }
}

/** Tables in tables, of which each costs a call. */
const depthMax = 100

/** What AMQP needs for a value, at most. */
function bytesOf(value: unknown, depth = 0): number {
  if (typeof value === 'string') return 5 + Buffer.byteLength(value)
  if (typeof value !== 'object' || value === null) return 9
  if (Buffer.isBuffer(value)) return 5 + value.length
  if (depth > depthMax) return Number.POSITIVE_INFINITY
  return Object.entries(value).reduce((sum, [name, each]) => sum + 1 + Buffer.byteLength(name) + bytesOf(each, depth + 1), 5)
}

/** Without what is no header of a message; and without all others when that is not enough. */
function truncateHeaders(
  headers: Readonly<Record<string, unknown>>,
  changes: Readonly<Record<string, string | undefined>>,
): Record<string, unknown> {
  const read = Object.fromEntries(
    Object.entries(headers).filter(
      ([name, value]) => typeof value !== 'object' && (name.startsWith(headerPrefix) || headerPattern.test(name)),
    ),
  )
  if (bytesOf(read) <= sentHeaderBytesMax) return read
  const left: Record<string, unknown> = { cut: '.'.repeat(headerBytesMax) }
  for (const [name, value] of Object.entries(changes)) if (value !== undefined) left[name] = value
  if (read[keyHeader] !== undefined) left[keyHeader] = String(read[keyHeader]).slice(0, messageKeyBytesMax + 1)
  if (read['id'] !== undefined) left['id'] = String(read['id']).slice(0, messageIdCharactersMax + 1)
  return left
}

/** A text of the header, whatever its type there. */
export function headerText({ properties }: Message, name: string): string | undefined {
  const value: unknown = properties.headers?.[name]
  return typeof value === 'string' || typeof value === 'number' || typeof value === 'boolean' ? String(value) : undefined
}

/** A whole number of a header, from 0. */
export function headerNumber(message: Message, name: string): number | undefined {
  const text = headerText(message, name)
  const value = text === undefined ? Number.NaN : Number(text)
  return Number.isSafeInteger(value) && value >= 0 ? value : undefined
}

/** The key of a message that came, when it has a usable one. */
function keyOf(message: Message): string | null {
  const key = message.properties.headers?.[keyHeader] as unknown
  if (key === undefined) return ''
  return typeof key === 'string' && Buffer.byteLength(key) <= messageKeyBytesMax && isStorable(key) ? key : null
}

/** Where a message belongs. */
export const partitionFor = (message: Message, topic: Partitioning): number =>
  partitionOfMessage(keyOf(message) ?? '', topic, { [priorityHeader]: headerText(message, priorityHeader) ?? '' })

/** The message that came, with what is wrong with it. */
export function messageFrom(raw: Message, partition: number, topic: Partitioning, position: number): QueueMessage {
  const { properties, content } = raw
  const key = keyOf(raw)
  const { body, problem } = bodyFrom(content, properties.contentEncoding)
  const id = idOf(raw, body)
  const headers = headersFrom(raw)
  const malformed =
    id === null
      ? `The message needs a unique id, so that duplicates can be detected. Set message_id, a header 'id', or 'id' in the body, with 1 to ${messageIdCharactersMax} visible ASCII characters.`
      : key === null
        ? `The header ${headerPrefix}key must be a string of up to ${messageKeyBytesMax} bytes, without NUL characters.`
        : key !== '' && partitionOfKey(key, topic) !== partition
          ? `The key ${JSON.stringify(key)} belongs to partition ${partitionOfKey(key, topic)}, not ${partition}.`
          : (problem ?? (headers === null ? `The headers have more than ${headerBytesMax} bytes.` : null))
  const seconds: unknown = properties.timestamp
  return {
    partition,
    position,
    id: id ?? `malformed-${partition}-${position}`,
    key: key ?? '',
    headers: headers ?? {},
    body,
    publishedAt: headerNumber(raw, publishedHeader) ?? (typeof seconds === 'number' && seconds > 0 ? seconds * 1_000 : Date.now()),
    availableAt: headerNumber(raw, availableHeader) ?? null,
    attempts: headerNumber(raw, attemptsHeader) ?? 0,
    crashes: headerNumber(raw, crashesHeader) ?? 0,
    interrupted: raw.fields.redelivered,
    redriven: headerNumber(raw, redrivenHeader) ?? 0,
    malformed,
  }
}

/** Tools on a command line set no message_id. */
export function idOf(raw: Message, body?: string): string | null {
  const { messageId } = raw.properties as { readonly messageId?: unknown }
  const id =
    typeof messageId === 'string' && messageId !== '' ? messageId : (headerText(raw, 'id') ?? idIn(body ?? utf8Of(raw.content).toString()))
  return id !== undefined && id.length <= messageIdCharactersMax && idPattern.test(id) ? id : null
}

/** Its id and its job. */
export const dedupeKeyOf = (raw: Message): string =>
  dedupeKey(idOf(raw) ?? '', jobOf({ headers: { [jobHeader]: headerText(raw, jobHeader) ?? '' } }))

function idIn(body: string): string | undefined {
  try {
    const { id } = JSON.parse(body) as { readonly id?: unknown }
    return typeof id === 'string' || typeof id === 'number' ? String(id) : undefined
  } catch {
    return undefined
  }
}

function bodyFrom(content: Buffer, encoding: unknown): { readonly body: string; readonly problem: string | null } {
  if (encoding !== undefined && encoding !== '' && !/^(utf-?8|identity)$/i.test(String(encoding)))
    return { body: '', problem: `content_encoding must be utf-8 or absent, not ${JSON.stringify(String(encoding).slice(0, 40))}.` }
  const bytes = utf8Of(content)
  const body = bytes.toString('utf8')
  try {
    checkUtf8(bytes, { name: 'The body' })
    // No JSON has a zero character, so this throws, and says where it is.
    if (body.includes('\0')) parseJson(body, { name: 'The body' })
  } catch (error) {
    return { body: body.replaceAll('\0', '\ufffd'), problem: errorMessage(error) }
  }
  return { body, problem: null }
}

function headersFrom(raw: Message): Record<string, string> | null {
  const { type } = raw.properties as { readonly type?: unknown }
  const headers: Record<string, string> = typeof type === 'string' && type !== '' && isStorable(type) ? { type } : {}
  let bytes = 0
  for (const name of Object.keys(raw.properties.headers ?? {})) {
    if (!consumerVisibleHeaders.has(name) && (!headerPattern.test(name) || brokerPattern.test(name))) continue
    const text = headerText(raw, name)
    if (text === undefined || !isStorable(text)) continue
    bytes += name.length + Buffer.byteLength(text)
    headers[name] = text
  }
  return bytes > headerBytesMax ? null : headers
}
