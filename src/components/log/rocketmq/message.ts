/** Converts names and messages between RocketMQ's format and the types in `log/contract.ts`. */
import { hash } from 'node:crypto'
import * as client from 'rocketmq-client-nodejs/dist/util/index.js'
import definition from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb.js'
import { digestOf } from '../../../std/hash.ts'
import { commandHeaders, type LogEvent, type LogMessage } from '../contract.ts'
import { decompress } from './compression.ts'

/** A proxy's default limit for the name of a message group, which is RocketMQ's ordering key. */
const groupBytesMax = 63

/** RocketMQ does not allow dots in the names of topics and groups. */
export const nameInRocketmq = (name: string): string => name.replaceAll('.', '_')

/** `topic` is the name that the app uses. `queue` is a human-readable name. */
export function toLogMessage(topic: string, queue: string, message: definition.Message): LogMessage {
  const system = message.getSystemProperties() ?? new definition.SystemProperties()
  const messageId = system.getMessageId()
  // The producer can choose any message id, so replace an invalid id with its digest.
  const id = /^[!-~]{1,128}$/.test(messageId) ? messageId : digestOf(messageId)
  const headers: Record<string, string> = {}
  for (const name of commandHeaders) {
    const value: string | undefined = message.getUserPropertiesMap().get(name)
    if (value !== undefined) headers[name] = value
  }
  const bytes = Buffer.from(message.getBody_asU8())
  const content = system.getBodyEncoding() === definition.Encoding.GZIP ? decompress(bytes) : { body: bytes.length === 0 ? null : bytes }
  const place = `message ${id}, offset ${system.getQueueOffset()} of ${queue}`
  return { topic, id, place, key: system.getMessageGroup() ?? '', headers, ...content }
}

/**
 * Returns the event's key if RocketMQ accepts it as a group, and otherwise its digest. Each event without a key gets a
 * separate group.
 */
export function groupOf({ key, id }: LogEvent): string {
  const fits = Buffer.byteLength(key) <= groupBytesMax && key.trim() !== '' && !/[\p{Cc}\p{Cs}]/u.test(key)
  return fits ? key : digestOf(key === '' ? id : key)
}

export function toRocketmqMessage(topic: string, event: LogEvent): definition.Message {
  const group = groupOf(event)
  const { 'rocketmq-tag': tag = '', 'rocketmq-keys': keys = '', ...headers } = event.headers
  const system = new definition.SystemProperties()
    .setMessageId(hash('sha256', event.id).slice(0, 32).toUpperCase())
    .setMessageType(definition.MessageType.FIFO)
    .setMessageGroup(group)
    .setBodyEncoding(definition.Encoding.IDENTITY)
    // RocketMQ stores the keys of a message as one text, separated by spaces.
    .setKeysList(wellFormed(`${headers['id'] ?? event.id} ${keys}`).match(/\S+/g) ?? [])
  if (tag !== '') system.setTag(wellFormed(tag))
  const message = new definition.Message()
    .setTopic(client.createResource(topic))
    .setSystemProperties(system)
    .setBody(Buffer.from(event.body))
  const key = group === event.key || event.key === '' ? {} : { key: encodeURIComponent(wellFormed(event.key)) }
  for (const [name, value] of Object.entries({ id: event.id, ...key, ...headers }))
    message.getUserPropertiesMap().set(wellFormed(name), wellFormed(value))
  return message
}

/**
 * Replaces unpaired surrogates in a text. The proxy refuses a request that contains one, and does not report which
 * message was the cause.
 */
const wellFormed = (text: string): string => Buffer.from(text).toString()
