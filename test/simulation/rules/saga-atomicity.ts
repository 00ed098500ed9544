/**
 * Checks that every saga or TCC transaction finishes atomically. Either every service executed its step exactly once,
 * or every executed step was undone.
 */
import type { MakeRule } from './rule.ts'

/** For each final status of a run, the sequences of operations that a service may have executed. */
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
