/** Checks that a caller receives the outcome of a command only after every database shows the command's writes. */
import type { MakeRule } from './rule.ts'

export const shown: MakeRule = (violated) => {
  /** False if commits are not reported to the rules in this run. */
  let isReported = false
  const stepIds = new Set<unknown>()
  let counters = new Map<unknown, number>()
  return {
    committed({ changes }) {
      isReported = true
      for (const step of changes.get('step')?.values() ?? []) stepIds.add(step?.['id'])
      for (const [key, row] of changes.get('counter') ?? []) counters.set(key, Number(row?.['n']))
    },
    resultReturned({ id, key }, n) {
      if (!isReported) return
      if (!stepIds.has(id)) violated(`${id} has an outcome, and its step is not committed`)
      const counter = counters.get(key) ?? 0
      if (counter < n) violated(`${id} was reported as number ${n}, and '${key}' is still at ${counter}`)
    },
    lost(loss) {
      counters = new Map(loss.counters)
    },
  }
}
