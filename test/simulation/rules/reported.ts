/** What a command emits arrives if and only if it was committed, in order per key. After a fault it may come again, under its id. */
import type { Heard, MakeRule } from './rule.ts'

/** How long after a fault it may still be the reason, in milliseconds. */
const faultMs = 25_000

export const told: MakeRule = (violated) => {
  const heard = new Map<string, Heard>()
  const last = new Map<string, Heard>()
  return {
    heard(event) {
      const { key, command, n } = event
      const before = heard.get(command)
      if (before !== undefined) {
        if (before.event !== event.event || before.n !== n) violated(`${command} has the events ${before.event} and ${event.event}`)
        if (event.lastFaultAt < before.atMs - faultMs) violated(`the event of ${command} came twice, and nothing had failed`)
        return
      }
      heard.set(command, event)
      const previous = last.get(key)
      if (previous !== undefined && previous.n > n)
        violated(`the event of ${command}, number ${n} of '${key}', comes after that of ${previous.command}, number ${previous.n}`)
      last.set(key, event)
    },
    ended({ steps, emits }) {
      if (!emits) return
      for (const { id, n } of steps) if (!heard.has(id)) violated(`nobody heard that ${id} is number ${n}`)
      const there = new Set(steps.map(({ id }) => id))
      for (const { command, n } of heard.values())
        if (!there.has(command)) violated(`an event says that ${command} is number ${n}, and it is not there`)
    },
  }
}
