/**
 * Calls the user's `decode` and `encode`. A hook that throws is retried without a limit, because its schema registry may
 * be unavailable. Only a result of `undefined` gives a message up.
 */
import { withTimeout } from '../../../std/async/timeout.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import type { LogEvent, LogMessage } from '../contract.ts'

export interface KafkaMessageInfo {
  readonly topic: string
  /** The message key, or '' if the message has no key. */
  readonly key: string
  readonly headers: Readonly<Record<string, string>>
}

export type Decode = (body: Buffer, info: KafkaMessageInfo) => unknown
export type Encode = (message: unknown, info: KafkaMessageInfo) => Encoded | Promise<Encoded>
type Encoded = Uint8Array | string | undefined

/** Returns the message with a JSON body. `headers` are all headers of its record. */
export async function decodeMessage(
  decode: Decode,
  message: LogMessage,
  headers: KafkaMessageInfo['headers'],
  timeoutMs: number,
): Promise<LogMessage> {
  const { topic, key, body, place } = message
  if (body === null) return message
  const json = await callHook(`decode of kafkaLog failed at ${place}`, timeoutMs, async (): Promise<string | undefined> => {
    return JSON.stringify(await decode(body, { topic, key, headers }))
  })
  if (json !== undefined) return { ...message, body: Buffer.from(json) }
  return { ...message, body: null, undecodable: 'decode of kafkaLog returned undefined for this message.' }
}

/** Throws 'message-invalid' with the event's id if the event must become a dead event. */
export async function encodeEvent(encode: Encode, topic: string, { key, id, headers, body }: LogEvent, timeoutMs: number): Promise<Buffer> {
  const invalid = (why: string): HeadraceError => new HeadraceError('message-invalid', why, { details: { id } })
  let message: unknown
  try {
    message = JSON.parse(body)
  } catch {
    throw invalid('The message cannot be encoded, because it was not stored as JSON. Send it again from its source.')
  }
  const bytes = await callHook(`encode of kafkaLog failed for the event '${id}'`, timeoutMs, async () => {
    const encoded = await encode(message, { topic, key, headers })
    return encoded === undefined ? undefined : Buffer.from(encoded)
  })
  if (bytes === undefined) throw invalid(`The topic '${topic}' needs encode of kafkaLog, which is missing or returned undefined.`)
  return bytes
}

async function callHook<T>(failure: string, timeoutMs: number, call: () => Promise<T>): Promise<T> {
  try {
    return await withTimeout(call(), timeoutMs, (): never => {
      throw new Error(`It did not return within ${timeoutMs} ms`)
    })
  } catch (error) {
    const reason = errorMessage(error, 300).replace(/\.$/, '')
    throw new HeadraceError('engine-unavailable', `${failure}, and is retried: ${reason}. To make a dead event instead, return undefined.`)
  }
}
