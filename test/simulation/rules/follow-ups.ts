/** Checks the guarantees of follow-ups and schedules, on the runs of handlers that have committed. */
import { endsRejected, hasPerform } from '../follow-ups/tasks.ts'
import { type FollowUpTrace, latestOf, type SentTask } from '../follow-ups/trace.ts'
import type { MakeRule } from './rule.ts'

/** Creates a rule that checks the trace at the end of a history that has follow-ups. */
export const followUpRule =
  (check: (trace: FollowUpTrace, violated: (what: string) => void) => void): MakeRule =>
  (violated) => ({ ended: ({ followUps }) => (followUps === null ? undefined : check(followUps, violated)) })

/** A follow-up is applied only after the command that sent it has committed. */
export const hasCause = followUpRule(({ runs, sent }, violated) => {
  for (const { task, dueAt, number } of runs) {
    // Only the commands of callers have no due time.
    if (task === null || dueAt === undefined) continue
    const cause = sent.get(task.label)?.cause
    if (cause === undefined || cause.number > number) violated(`${task.label} was applied, and its cause had not committed`)
  }
})

/** A follow-up is applied exactly once, unless it is cancelled, or rejected without a dead letter. `onPerformFailed` counts like `run`. In the end, home has nothing left. */
export const appliedOnce = followUpRule(({ sent, unfinished }, violated) => {
  for (const what of unfinished) violated(what)
  for (const { task, runs, cancelledBy } of sent.values()) {
    if (runs.length > 1) violated(`${task.label} was applied ${runs.length} times`)
    if (runs.length === 0 && cancelledBy === null && !endsRejected(task)) violated(`${task.label} was sent, and never applied`)
  }
})

/** A follow-up is not applied after a command has cancelled or replaced it. A started `perform` cannot be cancelled (see perform.ts). */
export const staysCancelled = followUpRule(({ sent }, violated) => {
  for (const { task, runs, cancelledBy } of sent.values())
    if (cancelledBy !== null && !hasPerform(task) && runs.some(({ number }) => number > cancelledBy.number))
      violated(`${task.label} was applied after ${cancelledBy.task?.label} had cancelled it`)
})

/**
 * A follow-up is not applied before it is due. Clocks jump, and differ between owners. So it is enough that any owner
 * has read the due time from its clock, and that the times which the owners have read are at least the delay apart.
 */
export const notEarly = followUpRule(({ sent, clock }, violated) => {
  for (const { task, cause, runs } of sent.values()) {
    const [run] = runs
    if (run === undefined || !task.afterMs) continue
    const times = clock.slice(cause.clockIndex, run.clockIndex + 1)
    const earliest = times.reduce((a, b) => Math.min(a, b))
    const earlyMs = Math.max(Number(run.dueAt), earliest + task.afterMs) - latestOf(times)
    if (earlyMs > 0) violated(`${task.label} was applied ${earlyMs} ms before it was due`)
  }
})

/**
 * The follow-ups that one partition sends to a key are applied in the order of their sends, if they have no delay and no
 * `perform`. A dead letter loses its place.
 */
export const sentOrder = followUpRule(({ sent, deadIds, partitionOf }, violated) => {
  const last = new Map<string, SentTask>()
  for (const followUp of sent.values()) {
    const { task, cause } = followUp
    const [run] = followUp.runs
    if (run === undefined || task.afterMs || hasPerform(task) || deadIds.has(run.id)) continue
    const route = `${partitionOf(cause.task?.key ?? '')} ${task.key}`
    const before = last.get(route)
    if (before?.runs.some(({ number }) => number > run.number)) violated(`${task.label} overtook ${before.task.label} of '${task.key}'`)
    last.set(route, followUp)
  }
})

/** With `onDeadLetter: 'block'`, no later command of the key is applied before the redriven dead letter. */
export const keepsPlace = followUpRule(({ runs, deadLetters }, violated) => {
  for (const { id, key, position, command } of deadLetters) {
    const own = runs.find((run) => run.id === id)
    if (own === undefined || (command !== 'task.blocking' && command !== 'task.run')) continue
    const later = runs.find((run) => run.key === key && run.position > position && run.number < own.number)
    if (later !== undefined)
      violated(`${later.task?.label ?? 'the schedule'} overtook ${own.task?.label}, whose dead letter blocked '${key}'`)
  }
})

/** Each time of a schedule fires at most once, over all nodes. */
export const firesOnce = followUpRule(({ runs }, violated) => {
  const fired = new Set<number | undefined>()
  for (const { task, dueAt } of runs) {
    if (task !== null) continue
    if (fired.has(dueAt)) violated(`the schedule fired twice for the time ${dueAt}`)
    fired.add(dueAt)
  }
})
