/** Converts a message from a log into a command, or into a dead event if the message is not a valid command. */
import { isUtf8 } from 'node:buffer'
import type { Limits } from '../../app/options.ts'
import type { SetAsideEvent } from '../../home/contract.ts'
import type { CommandMessage } from '../../link/contract.ts'
import type { LogMessage } from '../../components/log/contract.ts'
import { reasonCharactersMax } from '../../components/queue/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { bodyText } from '../../std/json/json-body.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { commandFromHeaders } from '../command-queue/message.ts'

/** The maximum number of characters of the key, and of each header, that a dead event stores. */
const storedCharactersMax = 8_192

/**
 * The body is parsed like the body of an HTTP request. Throws 'message-invalid', 'body-not-json', 'body-too-deep' or
 * 'body-forbidden-key'.
 */
export function commandOf(message: LogMessage, { jsonDepthMax }: Pick<Limits, 'jsonDepthMax'>): CommandMessage {
  const { body, undecodable } = message
  if (undecodable !== undefined) throw new HeadraceError('message-invalid', undecodable)
  if (body === null) throw new HeadraceError('message-invalid', 'The message has no body. Send the input as JSON.')
  if (body.length > 5 && body[0] === 0 && body[1] === 0)
    throw new HeadraceError('body-not-json', 'The body begins with zero bytes, as the id of a schema registry does. Send plain JSON.')
  return commandFromHeaders(message, () => bodyText(body, jsonDepthMax))
}

/**
 * A redrive publishes the dead event to its topic again. A body that is not text, or is too large for an input, is not
 * stored and remains only in the log.
 */
export function deadEventOf(message: LogMessage, reason: HeadraceError, { inputBytesMax }: Pick<Limits, 'inputBytesMax'>): SetAsideEvent {
  const { topic, id, place, key, headers, body } = message
  const at = Date.now()
  const storedHeaders = Object.entries({ id, ...headers }).map(([name, value]) => [name, value.slice(0, storedCharactersMax)])
  return {
    refusal: { code: reason.code, message: `At ${place}: ${errorMessage(reason, reasonCharactersMax)}`, diedAt: at },
    topic,
    key: key.slice(0, storedCharactersMax),
    id,
    headers: JSON.stringify(Object.fromEntries(storedHeaders)),
    body: body === null || body.length > inputBytesMax || !isUtf8(body) ? '' : new TextDecoder().decode(body),
    at,
  }
}
