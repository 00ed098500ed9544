/**
 * Defines how a command is represented as a message in the command queue.
 *
 * | message | command |
 * |---|---|
 * | topic | `<app>.commands` |
 * | header `type` | name of the command |
 * | header `tenant` | tenant; 'default' when absent |
 * | header `caller` | identity of the caller, as JSON; no caller when absent |
 * | header `id` | id that the caller chose; the message id when absent |
 * | header `traceparent` | trace that the command belongs to; no trace when absent |
 * | body | input, as JSON |
 * | key | key of the command; a wrong key is corrected on arrival |
 *
 * Any program that can write to the broker can therefore send commands, and is trusted to name their tenant and caller.
 *
 * Engines drop a message whose id is already in the queue. Headrace derives the ids of its own messages from both the
 * caller's id and the input, so only an identical command is ever dropped.
 */
import type { Limits } from '../../app/options.ts'
import type { CommandMessage } from '../../link/contract.ts'
import type { NewMessage, QueueMessage } from '../../components/queue/contract.ts'
import { type Partitioning, partitionOfKey } from '../../components/queue/partition.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOf } from '../../std/hash.ts'
import { jsonDepth, jsonText } from '../../std/json/json-checks.ts'
import { parseJson } from '../../std/json/parse-json.ts'
import { parseTraceparent } from '../../std/net/traceparent.ts'
import { digestOfJson } from '../../std/json/json-digest.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import type { AcceptedCommand, ValidatedCommand } from '../admission/validate.ts'
import { scopedId } from '../outcome.ts'

export const commandGroup = 'apply'

export function messageOf({ key, id, digest }: ValidatedCommand, message: CommandMessage, topic: Partitioning): NewMessage {
  const { command, tenant, caller, input, traceparent } = message
  return {
    partition: partitionOfKey(key, topic),
    key,
    id: messageIdOf(id, digest),
    headers: {
      type: command,
      tenant,
      id: message.id,
      ...(caller === '' ? {} : { caller }),
      ...(traceparent === undefined ? {} : { traceparent }),
    },
    body: input,
    publishedAt: Date.now(),
    availableAt: null,
  }
}

/**
 * Returns the accepted command if Headrace itself published this message after accepting the command. Returns null for
 * a message from another program, because its key has not been validated.
 */
export function acceptedCommandOf(
  message: QueueMessage,
  { command, tenant, id, input }: CommandMessage,
): Omit<AcceptedCommand, 'command'> | null {
  const scoped = scopedId(command, tenant, id)
  const digest = digestOfJson(JSON.parse(input))
  if (message.partition < 0 || message.id !== messageIdOf(scoped, digest)) return null
  return { key: message.key, id: scoped, digest, acceptedAt: message.publishedAt }
}

const messageIdOf = (id: string, digest: string): string => digestOf(`${id}\n${digest}`)

/** Does not run the schema. Throws 'message-invalid', 'body-not-json' or 'body-too-deep'. */
export function parseCommand(message: QueueMessage, { jsonDepthMax }: Pick<Limits, 'jsonDepthMax'>): CommandMessage {
  const { body, malformed } = message
  if (malformed !== null) throw new HeadraceError('message-invalid', malformed)
  return commandFromHeaders(message, () => {
    const value = parseJson(body, 'The body')
    if (jsonDepth(value, jsonDepthMax) > jsonDepthMax)
      throw new HeadraceError('body-too-deep', `The input is nested more than ${jsonDepthMax} levels deep.`)
    return jsonText(value)
  })
}

/** Throws 'message-invalid' if the headers are invalid. `input` is called after that check, and may also throw. */
export function commandFromHeaders({ id: messageId, headers }: Pick<QueueMessage, 'id' | 'headers'>, input: () => string): CommandMessage {
  const { type, tenant = 'default', id = messageId, caller = '' } = headers
  if (type === undefined) throw new HeadraceError('message-invalid', "The header 'type' must be the name of a command.")
  if (caller !== '') checkCaller(caller)
  const traceparent = parseTraceparent(headers['traceparent'])
  return {
    command: type,
    tenant,
    id,
    caller: caller.trim(),
    input: input(),
    traceparent,
    patient: false,
    prompt: false,
    again: false,
    suspect: false,
  }
}

export function scopedIdOfMessage(message: Pick<QueueMessage, 'id' | 'headers'>): string {
  const { type = '', tenant = 'default', id = message.id } = message.headers
  return scopedId(type, tenant, id)
}

function checkCaller(text: string): void {
  try {
    parseJson(text, "The header 'caller'")
  } catch (error) {
    throw new HeadraceError('message-invalid', errorMessage(error))
  }
}
