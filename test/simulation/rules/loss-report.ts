/**
 * Checks the reports of lost batches. No node reports a loss unless a failover has lost commits. If a server has its part
 * of a batch that another server has lost, a report names the database on that server as ahead.
 */
import type { MakeRule } from './rule.ts'

export const lossReport: MakeRule = (violated) => {
  let hasLost = false
  const named = new Set<string>()
  return {
    lost() {
      hasLost = true
    },
    lossReported({ message, ahead }) {
      if (!hasLost) violated(`a false alarm: ${message}`)
      for (const server of ahead) named.add(server)
    },
    ended({ serversAhead }) {
      for (const server of serversAhead) if (!named.has(server)) violated(`the database on '${server}' is ahead, and no node has said so`)
    },
  }
}
