/** Checks the guarantees of `perform`, on the calls that the service has received. */
import { followUpRule } from './follow-ups.ts'

/** All calls for a follow-up have the id that its `run` gets, and no other follow-up has that id. */
export const sameCallId = followUpRule(({ calls, sent }, violated) => {
  const ids = new Map<string, string>()
  const labels = new Map<string, string>()
  for (const { label, id } of calls) {
    const expected = ids.get(label) ?? sent.get(label)?.runs[0]?.id ?? id
    if (id !== expected) violated(`${label} has the ids ${id} and ${expected}`)
    if ((labels.get(id) ?? label) !== label) violated(`${label} and ${labels.get(id)} have the same id`)
    ids.set(label, id)
    labels.set(id, label)
  }
})

/** The service is called only after the command that sent the follow-up has committed, in every database. */
export const callAfterCommit = followUpRule(({ calls }, violated) => {
  for (const { label, isAfterCause } of calls) if (!isAfterCause) violated(`the service was called for ${label} before its cause committed`)
})

/**
 * The service is not called for a cancelled follow-up. A cancel succeeds until the start of the call has committed.
 * After that, the follow-up must be applied. A failover may lose the record of the start.
 */
export const noCancelledCall = followUpRule(({ calls, sent, lostIds }, violated) => {
  for (const { label, id } of calls) {
    const followUp = sent.get(label)
    if (followUp === undefined || followUp.cancelledBy === null || lostIds.has(id)) continue
    const { task, runs, cancelledBy } = followUp
    if (!cancelledBy.started.has(label) || (runs.length === 0 && task.rejects !== true))
      violated(`the service was called for ${label}, which ${cancelledBy.task?.label} has cancelled`)
  }
})

/** `run` gets a result that the service has given for the same follow-up. */
export const realResult = followUpRule(({ runs, calls }, violated) => {
  for (const { task, performed } of runs)
    if (task?.kind === 'call' && !calls.some(({ label, receipt }) => label === task.label && receipt !== null && receipt === performed))
      violated(`${task.label} was applied with the result ${performed}, which the service has not given for it`)
})
