/**
 * Checks that commands with the same key are applied in the order in which they were accepted. If a command was
 * acknowledged before its caller sent the next command, the acknowledged command must be applied first.
 */
import type { Command, MakeRule } from './rule.ts'

export const order: MakeRule = (violated) => {
  let accepted: Command[] = []
  return {
    accepted: (command) => accepted.push(command),
    lost({ ids }) {
      accepted = accepted.filter(({ id }) => !ids.has(id))
    },
    ended({ steps }) {
      const numbers = new Map(steps.map(({ id, n }) => [id, n]))
      const last = new Map<string, { readonly id: string; readonly n: number }>()
      for (const { id, caller, key } of accepted) {
        const n = numbers.get(id)
        if (n === undefined) continue
        const callerKey = `${caller}/${key}`
        const before = last.get(callerKey)
        if (before !== undefined && n < before.n)
          violated(`${id} is ${n}, and ${before.id}, which was accepted before it was sent, is ${before.n}`)
        last.set(callerKey, { id, n })
      }
    },
  }
}
