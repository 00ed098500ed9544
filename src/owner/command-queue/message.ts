/**
 * A command as a message of the queue in front of the path.
 *
 * | message | command |
 * |---|---|
 * | topic | `<app>.commands` |
 * | header `type` | name of the command |
 * | header `tenant` | tenant; 'default' when absent |
 * | header `caller` | who sent it, as JSON; nobody when absent |
 * | header `id` | id of the caller; the id of the message when absent |
 * | header `traceparent` | the trace that it belongs to; none when absent |
 * | body | input, as JSON |
 * | key | key of the command; another one is corrected on arrival |
 *
 * So anybody who can write to the broker can send a command, and is trusted to
 * say for whom. Headrace's own
 * messages have an id made of the caller's id and the input, since engines drop
 * a message whose id waits already: the same command, never another one.
 */
import type { Limits } from '../../app/options.ts'
import type { CommandMessage } from '../../link/contract.ts'
import type { NewMessage, QueueMessage } from '../../queue/contract.ts'
import { type Partitioning, partitionOfKey } from '../../queue/partition.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOf } from '../../std/hash.ts'
import { jsonDepth, jsonText } from '../../std/json/json-checks.ts'
import { parseJson } from '../../std/json/json-input.ts'
import { parseTraceparent } from '../../std/net/traceparent.ts'
import { digestOfJson } from '../../std/json/json-digest.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import type { AcceptedCommand, ValidatedCommand } from '../admission/validate.ts'
import { scopedId } from '../outcome.ts'

/** The group that applies commands. */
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

/** The command of a message that Headrace has made, when it had accepted the command; null for those of others, whose key nobody has checked. */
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

/** What a message says, before the schema has seen it. Throws 'message-invalid', 'body-not-json' and 'body-too-deep' for what cannot be a command. */
export function parseCommand(message: QueueMessage, { jsonDepthMax }: Pick<Limits, 'jsonDepthMax'>): CommandMessage {
  const { body, malformed } = message
  if (malformed !== null) throw new HeadraceError('message-invalid', malformed)
  return commandFromHeaders(message, () => {
    const value = parseJson(body, { name: 'The body' })
    if (jsonDepth(value, jsonDepthMax) > jsonDepthMax)
      throw new HeadraceError('body-too-deep', `The input is nested more than ${jsonDepthMax} levels deep.`)
    return jsonText(value)
  })
}

/** The command that the headers of a message name. Throws 'message-invalid', and then what `input` throws. */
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

/** The scoped id of the command that the headers of a message name. */
export function scopedIdOfMessage(message: Pick<QueueMessage, 'id' | 'headers'>): string {
  const { type = '', tenant = 'default', id = message.id } = message.headers
  return scopedId(type, tenant, id)
}

function checkCaller(text: string): void {
  try {
    parseJson(text, { name: "The header 'caller'" })
  } catch (error) {
    throw new HeadraceError('message-invalid', errorMessage(error))
  }
}
