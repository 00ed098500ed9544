/**
 * Prepares the events that commands emit with `accept(result, { emit: [{ topic, message }] })` for storage.
 *
 * Events are stored in the same commit as the outcome of their command, and are published from home. So an event is
 * published if and only if its command has committed, and in commit order, even after a crash. A crash between
 * publishing an event and deleting it causes the event to be published twice, with the same id both times.
 */
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { stringifyWithoutLoss } from '../../std/json/lost-values.ts'
import type { Entry, StoredEvent } from '../../home/contract.ts'
import { messageBytesLimit } from '../../components/queue/contract.ts'
import { newMessage } from '../../components/queue/message.ts'
import { derivedIdPrefix } from '../outcome.ts'
import type { EmittedEvent } from '../../app/command.ts'

/** The approximate stored size of an event without its key, its headers and its body. */
const overheadBytes = 100

const eventNames = ['topic', 'message', 'key', 'headers']

/**
 * Ends early once the size of the events exceeds `bytesMax`. Throws 'option-unknown', 'topic-unknown',
 * 'message-invalid' or 'message-too-large'.
 */
export function storedEvents(
  entry: Entry,
  emitted: readonly EmittedEvent[],
  topics: ReadonlySet<string>,
  bytesMax: number,
  partitionBy?: string,
): { readonly events: readonly StoredEvent[]; readonly bytes: number } {
  const { command, traceparent } = entry
  if (!Array.isArray(emitted))
    throw new HeadraceError('message-invalid', `Command '${command}' must emit a list of events: emit: [{ topic, message }].`)
  const now = Date.now()
  const idPrefix = emitted.length === 0 ? '' : derivedIdPrefix(entry, partitionBy)
  const events: StoredEvent[] = []
  let bytes = 0
  for (const [index, event] of (emitted as readonly EmittedEvent[]).entries()) {
    if (bytes > bytesMax) break
    checkNames('An emitted event', event, eventNames)
    const { topic, message, key = entry.key, headers: eventHeaders = {} } = event
    const headers = traceparent === undefined ? eventHeaders : { traceparent, ...eventHeaders }
    if (!topics.has(topic))
      throw new HeadraceError(
        'topic-unknown',
        `Command '${command}' emits to the topic ${JSON.stringify(topic)}, which the app does not declare. Add the topic to events.topics of defineApp.`,
      )
    const id = `${idPrefix}.${index}`
    const { body } = newMessage(message, { key, id, headers }, { partitions: 1 }, messageBytesLimit, now)
    if (body.includes('{}')) refuseLostValues(command, message)
    const stored = { topic, key, id, headers: JSON.stringify(headers), body, at: now }
    bytes += overheadBytes + Buffer.byteLength(key) + Buffer.byteLength(stored.headers) + Buffer.byteLength(body)
    events.push(stored)
  }
  return { events, bytes }
}

function refuseLostValues(command: string, message: unknown): void {
  try {
    stringifyWithoutLoss(message)
  } catch (error) {
    throw new HeadraceError('message-invalid', `An event of command '${command}' cannot be stored as JSON: ${errorMessage(error)}`)
  }
}
