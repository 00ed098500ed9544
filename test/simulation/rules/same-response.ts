/** Whoever asks again hears the same outcome, and it is what the database has. */
import type { MakeRule } from './rule.ts'

export const sameAnswer: MakeRule = (violated) => {
  const told = new Map<string, number>()
  return {
    answered({ id }, n) {
      const before = told.get(id)
      if (before !== undefined && before !== n) violated(`${id} was ${before}, and then ${n}`)
      told.set(id, n)
    },
    lost({ ids }) {
      for (const id of ids) told.delete(id)
    },
    ended({ steps }) {
      for (const { id, n } of steps) {
        const before = told.get(id)
        if (before !== undefined && before !== n) violated(`${id} was told to be ${before}, and is ${n}`)
      }
    },
  }
}
