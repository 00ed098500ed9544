/** Checks that repeated requests for a command return the same outcome, and that this outcome matches the database. */
import type { MakeRule } from './rule.ts'

export const sameResponse: MakeRule = (violated) => {
  const results = new Map<string, number>()
  return {
    resultReturned({ id }, n) {
      const before = results.get(id)
      if (before !== undefined && before !== n) violated(`${id} was ${before}, and then ${n}`)
      results.set(id, n)
    },
    lost({ ids }) {
      for (const id of ids) results.delete(id)
    },
    ended({ steps }) {
      for (const { id, n } of steps) {
        const before = results.get(id)
        if (before !== undefined && before !== n) violated(`${id} was reported as ${before}, and is ${n}`)
      }
    },
  }
}
