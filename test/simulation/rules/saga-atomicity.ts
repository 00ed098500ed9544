/** A saga or TCC ends: done at each service, once, or undone at each that had done something. */
import type { MakeRule } from './rule.ts'

/** What a service may have done, by the end of the run. */
const allowedOperations: Readonly<Record<string, readonly string[]>> = {
  completed: ['do', 'try confirm'],
  undone: ['', 'do undo', 'try cancel'],
}

export const sagaAtomicity: MakeRule = (violated) => ({
  ended({ runs }) {
    for (const { id, name, status, effects } of runs) {
      const allowed = allowedOperations[status]
      if (allowed === undefined) violated(`${name} ${id} is ${status}`)
      for (const { branch, operations } of effects)
        if (allowed?.includes(operations.join(' ')) === false)
          violated(`${name} ${id} is ${status}, and ${branch} did '${operations.join(' ')}'`)
    }
  },
})
