/** Names and messages of RocketMQ, from and to those of the contract. */
import { hash } from 'node:crypto'
import { unzipSync } from 'node:zlib'
import * as client from 'rocketmq-client-nodejs/dist/util/index.js'
import definition from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb.js'
import { digestOf } from '../../std/hash.ts'
import { commandHeaders, type LogEvent, type LogMessage } from '../contract.ts'

/** What a proxy takes as a message group by default. */
const groupBytesMax = 63
/** Of a compressed body, when it is unpacked: what a broker takes by default of one that is not. */
const decompressedBytesMax = 4 * 1024 ** 2

/** RocketMQ takes no dots in the names of topics and groups. */
export const nameInRocketmq = (name: string): string => name.replaceAll('.', '_')

/** `topic` is the name that the app has for it; `queue` tells a person where it is. */
export function toLogMessage(topic: string, queue: string, message: definition.Message): LogMessage {
  const system = message.getSystemProperties() ?? new definition.SystemProperties()
  const messageId = system.getMessageId()
  // Its producer chooses it.
  const id = /^[!-~]{1,128}$/.test(messageId) ? messageId : digestOf(messageId)
  const headers: Record<string, string> = {}
  for (const name of commandHeaders) {
    const value: string | undefined = message.getUserPropertiesMap().get(name)
    if (value !== undefined) headers[name] = value
  }
  const bytes = Buffer.from(message.getBody_asU8())
  const body = system.getBodyEncoding() === definition.Encoding.GZIP ? decompress(bytes) : bytes
  const place = `message ${id}, offset ${system.getQueueOffset()} of ${queue}`
  return { topic, id, place, key: system.getMessageGroup() ?? '', headers, body: body.length === 0 ? null : body }
}

/** The proxy says gzip of what older clients have packed with zlib, too. What cannot be unpacked is no JSON, and is set aside. */
function decompress(bytes: Buffer): Buffer {
  try {
    return unzipSync(bytes, { maxOutputLength: decompressedBytesMax })
  } catch {
    return bytes
  }
}

/** The key where RocketMQ takes it as a message group, else its digest. An event without a key has a group of its own. */
export function groupOf({ key, id }: LogEvent): string {
  const fits = Buffer.byteLength(key) <= groupBytesMax && key.trim() !== '' && !/[\p{Cc}\p{Cs}]/u.test(key)
  return fits ? key : digestOf(key === '' ? id : key)
}

export function toRocketmqMessage(topic: string, event: LogEvent): definition.Message {
  const group = groupOf(event)
  const system = new definition.SystemProperties()
    .setMessageId(hash('sha256', event.id).slice(0, 32).toUpperCase())
    .setMessageType(definition.MessageType.FIFO)
    .setMessageGroup(group)
    .setBodyEncoding(definition.Encoding.IDENTITY)
  const message = new definition.Message()
    .setTopic(client.createResource(topic))
    .setSystemProperties(system)
    .setBody(Buffer.from(event.body))
  const key = group === event.key || event.key === '' ? {} : { key: encodeURIComponent(wellFormed(event.key)) }
  for (const [name, value] of Object.entries({ id: event.id, ...key, ...event.headers }))
    message.getUserPropertiesMap().set(wellFormed(name), wellFormed(value))
  return message
}

/** The proxy refuses a call with half of a surrogate pair, and names no message. */
const wellFormed = (text: string): string => Buffer.from(text).toString()
