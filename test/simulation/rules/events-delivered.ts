/**
 * Checks that a command's event is delivered if and only if the command was committed, and in order per key. After a
 * fault, an event may be redelivered with the same id.
 */
import type { ReceivedEvent, MakeRule } from './rule.ts'

/** How long after its end a fault may still explain a duplicate event, in milliseconds. */
const faultWindowMs = 25_000

export const eventsDelivered: MakeRule = (violated) => {
  const received = new Map<string, ReceivedEvent>()
  const last = new Map<string, ReceivedEvent>()
  return {
    eventReceived(event) {
      const { key, command, n } = event
      const before = received.get(command)
      if (before !== undefined) {
        if (before.event !== event.event || before.n !== n) violated(`${command} has the events ${before.event} and ${event.event}`)
        if (event.lastFaultAt < before.atMs - faultWindowMs) violated(`the event of ${command} came twice, and nothing had failed`)
        return
      }
      received.set(command, event)
      const previous = last.get(key)
      if (previous !== undefined && previous.n > n)
        violated(`the event of ${command}, number ${n} of '${key}', comes after that of ${previous.command}, number ${previous.n}`)
      last.set(key, event)
    },
    ended({ steps, emits }) {
      if (!emits) return
      for (const { id, n } of steps) if (!received.has(id)) violated(`no listener received the event that ${id} is number ${n}`)
      const present = new Set(steps.map(({ id }) => id))
      for (const { command, n } of received.values())
        if (!present.has(command)) violated(`an event says that ${command} is number ${n}, and it is not there`)
    },
  }
}
