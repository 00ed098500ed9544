/**
 * Prepares the events that commands emit with `accept(result, { emit: [{ topic, message }] })` for storage.
 *
 * Events are stored in the same commit as the outcome of their command, and are published from home. So an event is
 * published if and only if its command has committed, and in commit order, even after a crash. A crash between
 * publishing an event and deleting it causes the event to be published twice, with the same id both times.
 */
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Entry, StoredEvent } from '../../home/contract.ts'
import { messageBytesLimit } from '../../queue/contract.ts'
import { newMessage } from '../../queue/message.ts'
import { digestOf } from '../../std/hash.ts'
import type { EmittedEvent } from '../../app/command.ts'

/** The maximum number of events that one command may emit. */
const eventsPerCommandMax = 100

const eventNames = ['topic', 'message', 'key', 'headers']

/**
 * Validates the events of a command and converts them to their stored form. Throws 'option-unknown', 'topic-unknown',
 * 'message-invalid' or 'message-too-large'.
 */
export function storedEvents(entry: Entry, emitted: readonly EmittedEvent[], topics: ReadonlySet<string>): StoredEvent[] {
  const { command, id: scoped, traceparent } = entry
  if (!Array.isArray(emitted) || emitted.length > eventsPerCommandMax)
    throw new HeadraceError('message-invalid', `Command '${command}' must emit a list of at most ${eventsPerCommandMax} events.`)
  const now = Date.now()
  return emitted.map((event: EmittedEvent, index) => {
    checkNames('An emitted event', event, eventNames)
    const { topic, message, key = entry.key, headers: eventHeaders = {} } = event
    const headers = traceparent === undefined ? eventHeaders : { traceparent, ...eventHeaders }
    if (!topics.has(topic))
      throw new HeadraceError(
        'topic-unknown',
        `Command '${command}' emits to the topic ${JSON.stringify(topic)}, which the app does not declare. Add the topic to events.topics of defineApp.`,
      )
    const id = `${digestOf(scoped)}.${index}`
    const { body } = newMessage(message, { key, id, headers }, { partitions: 1 }, messageBytesLimit, now)
    return { topic, key, id, headers: JSON.stringify(headers), body, at: now }
  })
}
