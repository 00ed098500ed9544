/**
 * Defines and validates a message, from the publisher's options to the delivery that a handler receives.
 *
 * Bodies are JSON. The headers are the attributes of CloudEvents 1.0 (`type`, `source`, `subject`, `datacontenttype`
 * …), `traceparent` from W3C Trace Context, and the user's custom headers. See https://github.com/cloudevents/spec
 */
import { randomFillSync } from 'node:crypto'
import { isDate } from 'node:util/types'
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseJson } from '../../std/json/parse-json.ts'
import {
  headerBytesMax,
  type MessageHeaders,
  messageIdCharactersMax,
  messageKeyBytesMax,
  type NewMessage,
  type Priority,
  type QueueMessage,
  type QueueTopic,
  sharedPartitions,
} from './contract.ts'
import { isStorable } from '../../std/text/storable-text.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { asJob } from './reused-message-ids.ts'
import { type Partitioning, partitionOfMessage, priorityHeader, trackHeader } from './partition.ts'

export interface PublishOptions {
  /**
   * The ordering key, of up to 512 bytes. Messages with the same key are handled strictly in order. By default, a
   * message has no key, and any free consumer handles it.
   */
  readonly key?: string | undefined
  /**
   * The priority of a message without a key. Messages with a higher priority may overtake messages with a lower
   * priority. Default: 'normal'.
   */
  readonly priority?: Priority | undefined
  /** The delay before the message can be delivered, in milliseconds. Default: 0. */
  readonly delay?: number | undefined
  /** The earliest time at which the message can be delivered, according to the engine's clock. */
  readonly at?: Date | undefined
  /**
   * Identifies the message permanently, unless its topic has `reusesIds`. After an error, publish the message again
   * with the same id. An id has 1 to 128 visible ASCII characters. Default: a newly generated id.
   */
  readonly id?: string | undefined
  /** The message's headers, as strings with lower-case names: CloudEvents attributes, `traceparent`, and your own headers. */
  readonly headers?: MessageHeaders | undefined
  /** If true, the handler's progress reports and result are stored, and can be read with the topic's `status` method. Default: false. */
  readonly track?: boolean | undefined
  /** Aborts the wait for `publish`. A message that was already sent to the engine may still be stored. */
  readonly signal?: AbortSignal | undefined
  /**
   * Your open transaction in the database of a PostgreSQL queue. The message is published if and only if that
   * transaction commits. Pass a `pg` client, or the transaction object of Kysely, Drizzle, postgres.js, Prisma,
   * TypeORM, Sequelize or Knex. `publish` rejects with 'option-invalid' if no transaction is open.
   *
   * Such a publish takes no lock, so `messagesMax` is approximate. If that limit is 10,000 or lower, each publish
   * recounts the messages of its transaction, which is slow for thousands of messages.
   */
  readonly transaction?: unknown
}

/** A message as it is passed to a handler. */
export interface Delivery<T = unknown> {
  readonly topic: string
  readonly group: string
  readonly partition: number
  readonly position: number
  /** The epoch of the lease under which the message was fetched. The handler's database uses it as a fencing token. */
  readonly epoch: number
  readonly id: string
  readonly key: string
  readonly headers: MessageHeaders
  /** The published message, parsed from JSON. */
  readonly value: T
  /** The published message as JSON text. */
  readonly body: string
  /** The time at which the message was published, in milliseconds since 1970. */
  readonly publishedAt: number
  /** The number of this attempt, starting at 1. Earlier attempts during which the process died are also counted. */
  readonly attempt: number
  /** The number of times that the message was redriven from the dead letters. */
  readonly redriven: number
  /** Aborts when the handler times out, or when the consumer loses its lease on the partition. */
  readonly signal: AbortSignal
  /**
   * Reports the handler's progress to callers that are watching the message's status. Pass plain data, as often as you
   * like, until this attempt ends. Has no effect unless the message was published with `track`, or its topic has
   * `reusesIds`.
   */
  readonly progress: (value: unknown) => void
}

const publishOptionNames = ['key', 'priority', 'delay', 'at', 'id', 'headers', 'track', 'signal', 'transaction']
const idPattern = /^[\x21-\x7e]+$/
const headerPattern = /^[a-z][a-z0-9_.-]{0,63}$/
/** Ten years. A longer delay indicates that the caller used the wrong unit. */
const delayMsMax = 10 * 366 * 86_400_000

const noHeaders: MessageHeaders = Object.freeze({})

const invalidMessage = (message: string): HeadraceError => new HeadraceError('message-invalid', message)

/** Throws 'message-invalid', 'message-too-large' or 'option-unknown' before anything is stored. */
export function newMessage(value: unknown, options: PublishOptions, topic: Partitioning, bytesMax: number, now: number): NewMessage {
  checkNames('publish', options, publishOptionNames)
  const { key = '', id = newId(now), headers: userHeaders = noHeaders, priority = 'normal', track = false } = options
  if (typeof key !== 'string' || Buffer.byteLength(key) > messageKeyBytesMax || !isStorable(key))
    throw invalidMessage(`The key of a message must be a string of up to ${messageKeyBytesMax} bytes, without NUL characters.`)
  if (typeof id !== 'string' || id.length > messageIdCharactersMax || !idPattern.test(id))
    throw invalidMessage(`The id of a message must be 1 to ${messageIdCharactersMax} visible ASCII characters.`)
  checkHeaders(userHeaders)
  if (!Object.hasOwn(sharedPartitions, priority))
    throw invalidMessage(
      `The priority of a message is one of ${Object.keys(sharedPartitions).join(', ')}, not ${JSON.stringify(priority)}.`,
    )
  if (priority !== 'normal' && key !== '')
    throw invalidMessage(
      `A message with a key is handled in the order of its key, so it has no priority: leave out the key, or the priority.`,
    )
  // Copy the headers, because the publisher may modify its object while the message is waiting to be sent.
  const headers =
    userHeaders === noHeaders && priority === 'normal' && !track
      ? userHeaders
      : { ...userHeaders, ...(priority === 'normal' ? {} : { [priorityHeader]: priority }), ...(track ? { [trackHeader]: 'true' } : {}) }
  return {
    partition: partitionOfMessage(key, topic, headers),
    key,
    id,
    headers,
    body: serializeBody(value, bytesMax, 'messageBytesMax'),
    publishedAt: now,
    availableAt: dueAt(options, now),
  }
}

/** Adds a job name if the topic reuses message ids. By default, a new name is generated. */
export const withJobIdentity = (message: NewMessage, { reusesIds }: Pick<QueueTopic, 'reusesIds'>, job?: string): NewMessage =>
  reusesIds === true ? asJob(message, job ?? newId(message.publishedAt)) : message

export function parseMessageBody(message: QueueMessage): { readonly value: unknown } | { readonly malformed: string } {
  if (message.malformed !== null) return { malformed: message.malformed }
  try {
    return { value: parseJson(message.body, 'The body') }
  } catch (error) {
    return { malformed: errorMessage(error) }
  }
}

/** Throws 'message-invalid' or 'message-too-large'. `optionName` is the option that sets `bytesMax`. */
export function serializeBody(value: unknown, bytesMax: number, optionName: string): string {
  let body: string | undefined
  try {
    body = JSON.stringify(value)
  } catch (error) {
    throw invalidMessage(`The message cannot be written as JSON: ${errorMessage(error)}`)
  }
  if (body === undefined) throw invalidMessage(`The message cannot be written as JSON: it is ${typeof value}.`)
  const bytes = Buffer.byteLength(body)
  if (bytes > bytesMax)
    throw new HeadraceError(
      'message-too-large',
      `The message has ${bytes} bytes; at most ${bytesMax} are allowed. Send a smaller one, or raise ${optionName}.`,
      {
        details: { bytes, bytesMax },
      },
    )
  return body
}

function checkHeaders(headers: unknown): asserts headers is MessageHeaders {
  if (headers === noHeaders) return
  if (typeof headers !== 'object' || headers === null)
    throw invalidMessage('The headers of a message must be an object with string values.')
  let bytes = 0
  for (const [name, value] of Object.entries(headers)) {
    if (!headerPattern.test(name))
      throw invalidMessage(
        `The header name ${JSON.stringify(name)} is not valid: use lower-case letters, digits, dots, dashes and underscores.`,
      )
    if (typeof value !== 'string' || !isStorable(value))
      throw invalidMessage(`The header '${name}' must be a string without NUL characters.`)
    bytes += name.length + Buffer.byteLength(value)
  }
  if (bytes > headerBytesMax) throw invalidMessage(`The headers have ${bytes} bytes; at most ${headerBytesMax} are allowed.`)
}

function dueAt({ delay, at }: PublishOptions, now: number): number | null {
  if (delay === undefined && at === undefined) return null
  if (delay !== undefined && at !== undefined) throw invalidMessage('Give a delay or a time (at), not both.')
  if (delay !== undefined && (!Number.isSafeInteger(delay) || delay < 0))
    throw invalidMessage('The delay must be a whole number of milliseconds, 0 or more.')
  const due = delay !== undefined ? now + delay : timeOf(at)
  if (due > now + delayMsMax) throw invalidMessage('The message would be due in more than ten years: a delay is in milliseconds.')
  return due <= now ? null : due
}

/** Throws 'message-invalid' if the value is not a valid `Date`. */
export function timeOf(at: unknown): number {
  const time = isDate(at) ? at.getTime() : Number.NaN
  if (Number.isNaN(time)) throw invalidMessage('The time at which a message is due must be a valid Date.')
  return time
}

const idRandomBytes = 10
/** Requesting random bytes from the system for each id would cost more than all other work on a message. */
const randomPool = Buffer.alloc(idRandomBytes * 400)
let randomUsed = randomPool.length

/** An id is the time, followed by 80 random bits. So new entries are written at the end of an index. */
function newId(now: number): string {
  if (randomUsed === randomPool.length) {
    randomFillSync(randomPool)
    randomUsed = 0
  }
  const from = randomUsed
  randomUsed += idRandomBytes
  return now.toString(36).padStart(9, '0') + randomPool.toString('base64url', from, randomUsed)
}
