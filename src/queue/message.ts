/**
 * A message, from what a publisher gives to what a handler gets.
 *
 * Bodies are JSON. Headers are the attributes of CloudEvents 1.0 (`type`,
 * `source`, `subject`, `datacontenttype` …), `traceparent` of W3C Trace Context,
 * and the user's own. https://github.com/cloudevents/spec
 */
import { randomFillSync } from 'node:crypto'
import { checkNames } from '../std/options/bounds.ts'
import { isDate } from '../std/date.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { parseJson } from '../std/json/json-input.ts'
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
import { isStorable } from '../std/text/storable-text.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { asJob } from './job-identity.ts'
import { type Partitioning, partitionOfMessage, priorityHeader, trackHeader } from './partition.ts'

export interface PublishOptions {
  /** What orders it: messages with one key are handled strictly in order. Up to 512 bytes. Default: none, and whoever is free handles it. */
  readonly key?: string | undefined
  /** A message without a key may overtake others, or let them pass. Default: 'normal'. */
  readonly priority?: Priority | undefined
  /** Milliseconds until anybody gets it. Default: 0. */
  readonly delay?: number | undefined
  /** The moment before which nobody gets it: a schedule, on the clock of the engine. */
  readonly at?: Date | undefined
  /** Names the message for good, unless its topic has `reusesIds`: publish it again under the same id after an error. 1 to 128 visible ASCII characters. Default: a new one. */
  readonly id?: string | undefined
  /** Attributes of CloudEvents, `traceparent`, and your own: texts by lower-case name. */
  readonly headers?: MessageHeaders | undefined
  /** Keeps what its handler reports and returns, for `status` of the topic. Default: false. */
  readonly track?: boolean | undefined
  /** Ends the waiting; the message may be kept all the same when it was on its way. */
  readonly signal?: AbortSignal | undefined
  /**
   * A transaction of yours in the database of a queue on PostgreSQL: a client of
   * `pg`, or what Kysely, Drizzle, postgres.js, Prisma, TypeORM, Sequelize or Knex gives. The
   * message is published if and only if it commits. 'option-invalid' when no transaction is open.
   */
  readonly transaction?: unknown
}

/** A message in the hands of a handler. */
export interface Delivery<T = unknown> {
  readonly topic: string
  readonly group: string
  readonly partition: number
  readonly position: number
  /** Of the lease under which it was taken: what the database of the handler is fenced by. */
  readonly epoch: number
  readonly id: string
  readonly key: string
  readonly headers: MessageHeaders
  /** The message as it was published. */
  readonly value: T
  /** The same as text. */
  readonly body: string
  /** Milliseconds since 1970. */
  readonly publishedAt: number
  /** From 1; tries that died with their process count, too. */
  readonly attempt: number
  /** How often it came back from the dead letters. */
  readonly redriven: number
  /** Aborts when the handler has run out of time, or the partition is lost. */
  readonly signal: AbortSignal
  /** Tells those who follow the message how far its handler is: plain data, as often as you like, until this try is over. Without `track` nobody does. */
  readonly progress: (value: unknown) => void
}

const publishOptionNames = ['key', 'priority', 'delay', 'at', 'id', 'headers', 'track', 'signal', 'transaction']
const idPattern = /^[\x21-\x7e]+$/
const headerPattern = /^[a-z][a-z0-9_.-]{0,63}$/
/** Farthest schedule, in milliseconds from now: ten years. A date beyond it is a mistake of units. */
const delayMsMax = 10 * 366 * 86_400_000

const noHeaders: MessageHeaders = Object.freeze({})

const invalidMessage = (message: string): HeadraceError => new HeadraceError('message-invalid', message)

/** Checks everything before anything is kept. Throws 'message-invalid', 'message-too-large' and 'option-unknown'. */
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
  // A copy: the publisher may change its own while the message waits.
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

/** A message as its topic gets it: a job where ids are reused, by default a new one. */
export const withJobIdentity = (message: NewMessage, { reusesIds }: Pick<QueueTopic, 'reusesIds'>, job?: string): NewMessage =>
  reusesIds === true ? asJob(message, job ?? newId(message.publishedAt)) : message

/** The message of the user, or why its body is none. */
export function parseMessageBody(message: QueueMessage): { readonly value: unknown } | { readonly malformed: string } {
  if (message.malformed !== null) return { malformed: message.malformed }
  try {
    return { value: parseJson(message.body, { name: 'The body' }) }
  } catch (error) {
    return { malformed: errorMessage(error) }
  }
}

/** Throws 'message-invalid' and 'message-too-large'. `optionName` names the option that sets the bound. */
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

/** The moment that a user gives, in milliseconds since 1970. Throws 'message-invalid'. */
export function timeOf(at: unknown): number {
  const time = isDate(at) ? at.getTime() : Number.NaN
  if (Number.isNaN(time)) throw invalidMessage('The time at which a message is due must be a valid Date.')
  return time
}

const idRandomBytes = 10
/** Random bytes for many ids: asking the system for each of them costs more than all else that is done for a message. */
const randomPool = Buffer.alloc(idRandomBytes * 400)
let randomUsed = randomPool.length

/** Ids that grow with time, so that an index over them is written at its end: milliseconds, then 80 random bits. */
function newId(now: number): string {
  if (randomUsed === randomPool.length) {
    randomFillSync(randomPool)
    randomUsed = 0
  }
  const from = randomUsed
  randomUsed += idRandomBytes
  return now.toString(36).padStart(9, '0') + randomPool.toString('base64url', from, randomUsed)
}
