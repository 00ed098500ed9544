/** Checks the guarantees of `perform`, on the calls that the service has received. */
import { callAttempts } from '../follow-ups/commands.ts'
import { endsRejected, hasPerform } from '../follow-ups/tasks.ts'
import { latestOf, type ServiceCall } from '../follow-ups/trace.ts'
import { followUpRule } from './follow-ups.ts'

/** All calls for a follow-up have the id that its `run` gets, and no other follow-up has that id. */
export const sameCallId = followUpRule(({ calls, sent }, violated) => {
  const ids = new Map<string, string>()
  const labels = new Map<string, string>()
  for (const { task, id } of calls) {
    const { label } = task
    const expected = ids.get(label) ?? sent.get(label)?.runs[0]?.id ?? id
    if (id !== expected) violated(`${label} has the ids ${id} and ${expected}`)
    if ((labels.get(id) ?? label) !== label) violated(`${label} and ${labels.get(id)} have the same id`)
    ids.set(label, id)
    labels.set(id, label)
  }
})

/** The service is called only after the command that sent the follow-up has committed, in every database. */
export const callAfterCommit = followUpRule(({ calls }, violated) => {
  for (const { task, isAfterCause } of calls)
    if (!isAfterCause) violated(`the service was called for ${task.label} before its cause committed`)
})

/**
 * The service is not called for a cancelled follow-up. A cancel succeeds until the start of the call has committed.
 * After that, the follow-up must be applied. A failover may lose the record of the start.
 */
export const noCancelledCall = followUpRule(({ calls, sent, lostIds }, violated) => {
  for (const { task, id } of calls) {
    const { label } = task
    const followUp = sent.get(label)
    if (followUp === undefined || followUp.cancelledBy === null || lostIds.has(id)) continue
    const { runs, cancelledBy } = followUp
    if (!cancelledBy.started.has(label) || (runs.length === 0 && !endsRejected(task)))
      violated(`the service was called for ${label}, which ${cancelledBy.task?.label} has cancelled`)
  }
})

/** `run` gets a result that the service has given for the same follow-up. */
export const realResult = followUpRule(({ runs, calls }, violated) => {
  // A receipt is the index of its call.
  for (const { task, performed, error } of runs)
    if (task !== null && hasPerform(task) && error === undefined && !isReceiptFor(calls[Number(performed)], task.label, performed))
      violated(`${task.label} was applied with the result ${performed}, which the service has not given for it`)
})

const isReceiptFor = (call: ServiceCall | undefined, label: string, result: unknown): boolean =>
  call?.task.label === label && call.receipt !== null && call.receipt === result

/** `onPerformFailed` runs only after the last attempt has failed, or after `perform` or the operator has given up. It replaces the dead letter. */
export const fallsBackLast = followUpRule(({ runs, calls, deadLetters, givenUpIds }, violated) => {
  for (const { task, id, error, clockIndex } of runs) {
    if (error === undefined) continue
    const isLast = ({ attempt, failure }: ServiceCall): boolean =>
      attempt === error.attempts &&
      failure !== null &&
      failure.clockIndex <= clockIndex &&
      (attempt === callAttempts || failure.next === 'never' || givenUpIds.has(id))
    if (!calls.some((call) => call.id === id && isLast(call)))
      violated(`onPerformFailed ran for ${task?.label}, and attempt ${error.attempts} had not failed as the last one`)
  }
  for (const { id, command, code } of deadLetters)
    if (command === 'task.fallback' && code === 'perform-failed') violated(`${id} became a dead letter, although it has onPerformFailed`)
})

/**
 * A further attempt follows only a failed attempt: never after `giveUp`, and before the time of `retryLater` only at the
 * operator's request. A crash may lose the end of a call, so it is enough that one call of the previous attempt allows it.
 */
export const retriesAsAsked = followUpRule(({ calls, clock, retriedIds }, violated) => {
  for (const { task, id, attempt, earlier, clockIndex } of calls) {
    const allowsRetry = ({ failure }: ServiceCall): boolean =>
      failure !== null &&
      failure.next !== 'never' &&
      (failure.next === null || retriedIds.has(id) || failure.next <= latestOf(clock.slice(failure.clockIndex, clockIndex + 1)))
    if (attempt > 1 && !earlier.some((call) => call.attempt === attempt - 1 && allowsRetry(call)))
      violated(`attempt ${attempt} of ${task.label} started, and the previous attempt did not allow that then`)
  }
})

/** A stop or a handover repeats no call. Every call ends in time, because its timeout is far below `stopTimeoutMs`. */
export const notRepeated = followUpRule(({ calls }, violated) => {
  for (const { task, earlier, isAfterAbruptFault } of calls)
    if (!isAfterAbruptFault && earlier.at(-1)?.failure === null) violated(`the call for ${task.label} was repeated, and nothing had failed`)
})
