/**
 * What the rules learn about the follow-ups of a history. Every run of a handler gets a number, and writes that number
 * to the table `effect`. At the end, the table shows which runs have committed, and the numbers give their order.
 */
import type { Task } from './tasks.ts'

export interface HandlerRun {
  readonly number: number
  /** Null for the command of the schedule. */
  readonly task: Task | null
  readonly id: string
  readonly dueAt: number | undefined
  readonly performed: unknown
  /** The index in `FollowUpTrace.clock` of the time at which the handler ran. */
  readonly clockIndex: number
  /** The labels of the follow-ups whose `perform` had started when the handler ran. Empty if the task cancels and replaces nothing. */
  readonly started: ReadonlySet<string>
}

export interface ServiceCall {
  readonly label: string
  readonly id: string
  /** True if the command that sent the follow-up had committed when `perform` was called. */
  readonly isAfterCause: boolean
  /** The service's response, which differs for every call. Null if the call failed. */
  readonly receipt: number | null
}

/** A follow-up that a committed run has sent. */
export interface SentTask {
  readonly task: Task
  readonly cause: HandlerRun
  /** The committed runs of the follow-up. */
  readonly runs: readonly HandlerRun[]
  /** The first committed run that has cancelled or replaced the follow-up's name, possibly after the follow-up was applied. */
  cancelledBy: HandlerRun | null
}

export interface FollowUpTrace {
  /** The committed runs, in order. */
  readonly runs: readonly HandlerRun[]
  /** The follow-ups by label, in the order in which they were sent. */
  readonly sent: ReadonlyMap<string, SentTask>
  readonly calls: readonly ServiceCall[]
  /** The times that the owners have read from their wall clocks, in order. */
  readonly clock: readonly number[]
  /** The ids of the dead letters that the operator has seen. */
  readonly deadIds: ReadonlySet<string>
  /** The ids of the follow-ups whose rows were written by commits that a failover has lost. */
  readonly lostIds: ReadonlySet<string>
  /** Describes everything that is still unfinished long after the last fault. */
  readonly unfinished: readonly string[]
  /** Returns the partition of a task's key, which is 0 in an app without partitions. */
  readonly partitionOf: (key: string) => number
}

/** Derives from the committed runs what has been sent, and what has been cancelled. */
export function sentBy(runs: readonly HandlerRun[]): Map<string, SentTask> {
  const runsByLabel = new Map<string, HandlerRun[]>()
  for (const run of runs) if (run.task !== null) runsByLabel.set(run.task.label, [...(runsByLabel.get(run.task.label) ?? []), run])
  const sent = new Map<string, SentTask>()
  const byName = new Map<string, SentTask>()
  for (const cause of runs) {
    const cancel = (name: string): void => {
      const named = byName.get(name)
      if (named !== undefined) named.cancelledBy ??= cause
    }
    for (const name of cause.task?.cancel ?? []) cancel(name)
    for (const task of cause.task?.send ?? []) {
      const followUp = { task, cause, runs: runsByLabel.get(task.label) ?? [], cancelledBy: null }
      sent.set(task.label, followUp)
      if (task.name === undefined) continue
      cancel(task.name)
      byName.set(task.name, followUp)
    }
  }
  return sent
}

export const latestOf = (times: readonly number[]): number => times.reduce((a, b) => Math.max(a, b), 0)
