/**
 * Checks that accepted commands are durable. Every command that was acknowledged or returned a result must be in the
 * database at the end, regardless of crashes.
 */
import type { MakeRule } from './rule.ts'

export const durable: MakeRule = (violated) => {
  const accepted = new Set<string>()
  return {
    accepted: ({ id }) => accepted.add(id),
    resultReturned: ({ id }) => accepted.add(id),
    reportedUnknown: ({ id }, response) => violated(`${id} was accepted, and then unknown: ${response}`),
    lost({ ids, survivingIds }) {
      for (const id of ids) if (!survivingIds.has(id)) accepted.delete(id)
    },
    ended({ steps }) {
      const present = new Set(steps.map(({ id }) => id))
      for (const id of accepted) if (!present.has(id)) violated(`${id} was accepted, and is not there`)
    },
  }
}
