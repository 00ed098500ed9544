/** Checks that either all writes of a command are committed or none. Each counter must equal the number of its rows in the `step` table. */
import type { MakeRule } from './rule.ts'

export const allOrNone: MakeRule = (violated) => ({
  ended({ steps, counters }) {
    const keys = new Set([...counters.keys(), ...steps.map(({ key }) => key)])
    for (const key of keys) {
      const n = counters.get(key) ?? 0
      const count = steps.filter((step) => step.key === key).length
      if (n !== count) violated(`'${key}' is at ${n}, and has ${count} steps`)
    }
  },
})
