/**
 * Combines all rules of the simulation into one rule. To add a rule, create a file for it and list the rule here. The
 * rule `no-surprise` has no file: it is reported wherever an unexpected error occurs.
 */
import type { World } from '../world.ts'
import { allOrNone } from './all-or-none.ts'
import { withinConcurrency, withinRate } from './call-limits.ts'
import { caughtUp } from './caught-up.ts'
import { durable } from './durable.ts'
import { ends } from './ends.ts'
import { final } from './final.ts'
import { appliedOnce, firesOnce, hasCause, keepsPlace, notEarly, sentOrder, staysCancelled } from './follow-ups.ts'
import { fresh } from './fresh.ts'
import { lossReport } from './loss-report.ts'
import { once } from './once.ts'
import { oneOwner } from './one-owner.ts'
import { order } from './order.ts'
import { placementSettles, uniquePosition } from './partitions.ts'
import { callAfterCommit, fallsBackLast, noCancelledCall, notRepeated, realResult, retriesAsAsked, sameCallId } from './perform.ts'
import { boundedWait } from './bounded-wait.ts'
import type { Command, MakeRule, Rule } from './rule.ts'
import { sameResponse } from './same-response.ts'
import { shown } from './shown.ts'
import { eventsDelivered } from './events-delivered.ts'
import { sagaAtomicity } from './saga-atomicity.ts'
import { endsAtTruth, neverBack } from './watchers.ts'

export const rules: Readonly<Record<string, MakeRule>> = {
  'durable': durable,
  'once': once,
  'all-or-none': allOrNone,
  'same-answer': sameResponse,
  'order': order,
  'fresh': fresh,
  'watch-order': neverBack,
  'watch-end': endsAtTruth,
  'shown': shown,
  'caught-up': caughtUp,
  'one-owner': oneOwner,
  'loss-report': lossReport,
  'ends': ends,
  'patience': boundedWait,
  'final': final,
  'told': eventsDelivered,
  'whole': sagaAtomicity,
  'cause': hasCause,
  'call-after-commit': callAfterCommit,
  'sent': appliedOnce,
  'cancelled': staysCancelled,
  'due': notEarly,
  'sent-order': sentOrder,
  'blocked-order': keepsPlace,
  'schedule': firesOnce,
  'call-id': sameCallId,
  'call-cancelled': noCancelledCall,
  'call-result': realResult,
  'call-failed': fallsBackLast,
  'call-retry': retriesAsAsked,
  'call-repeated': notRepeated,
  'call-concurrency': withinConcurrency,
  'call-rate': withinRate,
  'position': uniquePosition,
  'placement': placementSettles,
}

export function rulesOf(world: World): Required<Rule> {
  const instances = Object.entries(rules).map(([name, make]) => make((what) => world.reportViolation(name, what)))
  const notifyAll = (notify: (rule: Rule) => void): void => {
    for (const rule of instances) notify(rule)
  }
  const lostIds = new Set<string>()
  const unlessLost = ({ id }: Command, notify: (rule: Rule) => void): void => (lostIds.has(id) ? undefined : notifyAll(notify))
  return {
    accepted: (command) => unlessLost(command, (rule) => rule.accepted?.(command)),
    resultReturned: (command, n) => unlessLost(command, (rule) => rule.resultReturned?.(command, n)),
    reportedUnknown: (command, response) => unlessLost(command, (rule) => rule.reportedUnknown?.(command, response)),
    refused: (command, code) => unlessLost(command, (rule) => rule.refused?.(command, code)),
    readStarted: (read) => notifyAll((rule) => rule.readStarted?.(read)),
    readFinished: (read, n) => notifyAll((rule) => rule.readFinished?.(read, n)),
    watched: (watch, n) => notifyAll((rule) => rule.watched?.(watch, n)),
    watchEnded: (watch, end) => notifyAll((rule) => rule.watchEnded?.(watch, end)),
    eventReceived: (event) => notifyAll((rule) => rule.eventReceived?.(event)),
    waited: (what, faultFreeMs) => notifyAll((rule) => rule.waited?.(what, faultFreeMs)),
    waitedDuringOutage: (what, ms, outage) => notifyAll((rule) => rule.waitedDuringOutage?.(what, ms, outage)),
    committed: (commit) => notifyAll((rule) => rule.committed?.(commit)),
    lost: (lost) => {
      for (const id of lost.ids) lostIds.add(id)
      notifyAll((rule) => rule.lost?.(lost))
    },
    lossReported: (report) => notifyAll((rule) => rule.lossReported?.(report)),
    ended: (final) => notifyAll((rule) => rule.ended?.(final)),
  }
}
