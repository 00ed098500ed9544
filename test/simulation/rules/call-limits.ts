/**
 * Checks the limits on the calls of `perform`. A limit holds within the term of one owner, because a new owner cannot
 * know the calls that a replaced owner still runs.
 */
import { performOptions } from '../follow-ups/commands.ts'
import type { ServiceCall } from '../follow-ups/trace.ts'
import { followUpRule } from './follow-ups.ts'

/** Returns the calls of one command, in one list for each term. */
const callsByTerm = (calls: readonly ServiceCall[], kind: string): Iterable<ServiceCall[]> =>
  Map.groupBy(
    calls.filter(({ task }) => task.kind === kind),
    ({ term }) => term,
  ).values()

/** No more calls run than `concurrency` and `tenantConcurrency` allow. A call that has timed out counts until it returns. */
export const withinConcurrency = followUpRule(({ calls }, violated) => {
  for (const [kind, { concurrency = Infinity, tenantConcurrency = Infinity }] of Object.entries(performOptions))
    for (const ofTerm of callsByTerm(calls, kind)) {
      let running: ServiceCall[] = []
      for (const call of ofTerm) {
        running = [...running.filter(({ endedAt }) => endedAt > call.startedAt), call]
        const ofTenant = running.filter(({ tenant }) => tenant === call.tenant).length
        if (running.length > concurrency || ofTenant > tenantConcurrency)
          violated(`with ${call.task.label}, ${running.length} calls of task.${kind} ran, and ${ofTenant} of them for ${call.tenant}`)
      }
    }
})

/** No period has more calls than `rate` allows. The owner's wall clock measures the period, unless that clock has jumped. */
export const withinRate = followUpRule(({ calls, clock }, violated) => {
  for (const [kind, { rate }] of Object.entries(performOptions)) {
    if (rate === undefined) continue
    for (const ofTerm of callsByTerm(calls, kind))
      for (const [index, last] of ofTerm.entries()) {
        const first = ofTerm[index - rate.calls]
        if (first?.skewMs !== last.skewMs) continue
        const ms = Number(clock[last.clockIndex]) - Number(clock[first.clockIndex])
        if (ms < rate.seconds * 1_000) violated(`${rate.calls + 1} calls of task.${kind} started in ${ms} ms, up to ${last.task.label}`)
      }
  }
})
