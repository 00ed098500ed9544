/** The rules for watchers. A counter only rises, so a lower count is an older result, unless a failover has lost commits. */
import type { MakeRule } from './rule.ts'

/** The maximum wait for the last result, in milliseconds. The network retransmits delayed packets within 20 seconds. */
const lastResultMsMax = 22_000

/** Checks that a watcher never gets an older result after a newer one, also on another node. It may only give up a count that was lost. */
export const neverBack: MakeRule = (violated) => {
  const last = new Map<string, number>()
  let stored = new Map<string, number>()
  const losses: { readonly key: string; readonly from: number; readonly backTo: number }[] = []
  return {
    watched({ name, key }, n) {
      const before = last.get(name) ?? 0
      last.set(name, n)
      const wasLost = losses.some((loss) => loss.key === key && before > loss.backTo && before <= loss.from)
      if (n < before && !wasLost) violated(`${name} gets ${n} for '${key}' after ${before}`)
    },
    committed({ changes }) {
      for (const [key, row] of changes.get('counter') ?? []) stored.set(String(key), Number(row?.['n'] ?? 0))
    },
    lost({ counters }) {
      for (const [key, from] of stored) losses.push({ key, from, backTo: counters.get(key) ?? 0 })
      stored = new Map(counters)
    },
  }
}

/**
 * Checks that each watcher has the database's count soon after the last change. A failover of a server other than home
 * invalidates nothing, so a lost count may stay until the result expires.
 */
export const endsAtTruth: MakeRule = (violated) => {
  let mayWaitForExpiry = false
  return {
    lost({ server }) {
      mayWaitForExpiry ||= server !== 'home'
    },
    watchEnded({ name, key }, { last, stored, waitedMs }) {
      if (last !== stored) violated(`${name} ends with ${last} for '${key}', and the database has ${stored}`)
      else if (waitedMs > lastResultMsMax && !mayWaitForExpiry)
        violated(`${name} gets the last count of '${key}' only after ${Math.round(waitedMs / 1_000)} s`)
    },
  }
}
