/** Checks that a command is applied only once, no matter how often it is sent. */
import type { MakeRule } from './rule.ts'

export const once: MakeRule = (violated) => {
  const numbers = new Map<unknown, unknown>()
  return {
    committed({ changes }) {
      for (const step of changes.get('step')?.values() ?? []) {
        if (step === null) continue
        const { id, n } = step
        if (numbers.has(id)) violated(`${id} was applied as number ${numbers.get(id)}, and as ${n}`)
        numbers.set(id, n)
      }
    },
    lost({ ids }) {
      for (const id of ids) numbers.delete(id)
    },
    ended({ steps }) {
      const seen = new Set<string>()
      for (const { id } of steps) {
        if (seen.has(id)) violated(`${id} was applied twice`)
        seen.add(id)
      }
    },
  }
}
