/**
 * Defines how a message is represented in AMQP: as a JSON body, standard AMQP properties, and headers.
 *
 * | AMQP | message |
 * |---|---|
 * | property `message_id`; else header `id`, or `id` of the body | id |
 * | header `headrace:key` | key; '' when absent |
 * | header `headrace:published-at`, or property `timestamp` | publishedAt |
 * | header `headrace:priority` | also a message header; selects the partition of a message without a key |
 * | headers `headrace:track`, `headrace:job` | also message headers (`queue/reused-message-ids.ts`) |
 * | header `headrace:available-at` | availableAt, if set |
 * | header `headrace:redriven` | redriven |
 * | headers `headrace:attempts`, `headrace:crashes` | attempts, crashes |
 * | property `type`, if no header has that name | header `type` |
 * | any other header that is a string, a number or a boolean | header, converted to a string |
 *
 * The names of user headers cannot contain a colon. Any client can publish arbitrary data to these queues, so reading
 * an invalid message never throws. Instead, the message's `malformed` field explains the problem.
 */
import type { Message, Options } from 'amqplib'
import { headerBytesMax, messageIdCharactersMax, messageKeyBytesMax, type NewMessage, type QueueMessage } from '../contract.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { decodeUtf8, parseJson } from '../../../std/json/parse-json.ts'
import { isStorable } from '../../../std/text/storable-text.ts'
import { jobHeader, jobOf, dedupeKey } from '../reused-message-ids.ts'
import { type Partitioning, partitionOfKey, partitionOfMessage, priorityHeader, trackHeader } from '../partition.ts'

export type Properties = Options.Publish & { readonly messageId: string }

const headerPrefix = 'headrace:'
const keyHeader = `${headerPrefix}key`
const publishedHeader = `${headerPrefix}published-at`
const availableHeader = `${headerPrefix}available-at`
export const redrivenHeader = `${headerPrefix}redriven`
export const attemptsHeader = `${headerPrefix}attempts`
export const crashesHeader = `${headerPrefix}crashes`
/** The header that stores the position at which a message was first delivered, before it was redriven. */
export const firstPositionHeader = `${headerPrefix}first`

const idPattern = /^[\x21-\x7e]+$/
const headerPattern = /^[a-z][a-z0-9_.-]{0,63}$/
const consumerVisibleHeaders = new Set([priorityHeader, trackHeader, jobHeader])
/** Matches the names of the headers that the broker adds. */
const brokerPattern = /^x-(death|first-death-.*|last-death-.*|delivery-count|acquired-count|opt-.*|routing-.*)$/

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

/** `amqplib` can write only 64 KiB of headers, although it can read more. */
const sentHeaderBytesMax = 64_000

/**
 * `changes` sets Headrace headers, or removes them if the value is undefined. Headers that are too large to send are
 * reduced by `truncateHeaders`.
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

/** Each level of nested header tables costs a recursive call. */
const depthMax = 100

/** Returns an upper bound for the size of a value in AMQP encoding, in bytes. */
function bytesOf(value: unknown, depth = 0): number {
  if (typeof value === 'string') return 5 + Buffer.byteLength(value)
  if (typeof value !== 'object' || value === null) return 9
  if (Buffer.isBuffer(value)) return 5 + value.length
  if (depth > depthMax) return Number.POSITIVE_INFINITY
  return Object.entries(value).reduce((sum, [name, each]) => sum + 1 + Buffer.byteLength(name) + bytesOf(each, depth + 1), 5)
}

/**
 * Removes the headers that Headrace never reads. If the rest is still too large, keeps only the message's key, its id
 * and the headers in `changes`. In that case, it also adds a deliberately oversized header, so that the truncated
 * message is treated as malformed.
 */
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

export function headerText({ properties }: Message, name: string): string | undefined {
  const value: unknown = properties.headers?.[name]
  return typeof value === 'string' || typeof value === 'number' || typeof value === 'boolean' ? String(value) : undefined
}

/** Returns the value of a header if it is a non-negative integer, and undefined otherwise. */
export function headerNumber(message: Message, name: string): number | undefined {
  const text = headerText(message, name)
  const value = text === undefined ? Number.NaN : Number(text)
  return Number.isSafeInteger(value) && value >= 0 ? value : undefined
}

/** Returns '' if the message has no key, and null if the key is invalid. */
function keyOf(message: Message): string | null {
  const key = message.properties.headers?.[keyHeader] as unknown
  if (key === undefined) return ''
  return typeof key === 'string' && Buffer.byteLength(key) <= messageKeyBytesMax && isStorable(key) ? key : null
}

export const partitionFor = (message: Message, topic: Partitioning): number =>
  partitionOfMessage(keyOf(message) ?? '', topic, { [priorityHeader]: headerText(message, priorityHeader) ?? '' })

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

/**
 * Command-line tools do not set `message_id`, so the id can also come from the `id` header or from the body. Returns
 * null if there is no valid id.
 */
export function idOf(raw: Message, body?: string): string | null {
  const { messageId } = raw.properties as { readonly messageId?: unknown }
  const id =
    typeof messageId === 'string' && messageId !== ''
      ? messageId
      : (headerText(raw, 'id') ?? idIn(body ?? new TextDecoder().decode(raw.content)))
  return id !== undefined && id.length <= messageIdCharactersMax && idPattern.test(id) ? id : null
}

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
  try {
    const body = decodeUtf8(content, 'The body')
    // A database cannot store a NUL character. Valid JSON has none, so parsing throws an error with its position.
    if (body.includes('\0')) parseJson(body, 'The body')
    return { body, problem: null }
  } catch (error) {
    return { body: content.toString().replaceAll('\0', '\ufffd'), problem: errorMessage(error) }
  }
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
