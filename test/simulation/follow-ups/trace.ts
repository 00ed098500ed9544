/**
 * What the rules learn about the follow-ups of a history. Every run of a handler gets a number, and writes that number
 * to the table `effect`. At the end, the table shows which runs have committed, and the numbers give their order.
 */
import type { DeadLetter } from '../../../dist/home/contract.js'
import type { PerformError } from '../../../dist/entries/index.js'
import type { Task } from './tasks.ts'

export interface HandlerRun {
  readonly number: number
  /** Null for the command of the schedule. */
  readonly task: Task | null
  readonly id: string
  readonly key: string
  readonly position: number
  readonly dueAt: number | undefined
  readonly performed: unknown
  /** Present if the handler was `onPerformFailed`. */
  readonly error: PerformError | undefined
  /** The index in `FollowUpTrace.clock` of the time at which the handler ran. */
  readonly clockIndex: number
  /** The labels of the follow-ups whose `perform` had started when the handler ran. Empty if the task cancels and replaces nothing. */
  readonly started: ReadonlySet<string>
}

export interface ServiceCall {
  readonly task: Task
  readonly id: string
  readonly tenant: string
  readonly attempt: number
  /** Identifies the term of the owner that made the call. A process can be the owner several times. */
  readonly term: AbortSignal
  /** The earlier calls for the same task, in order. */
  readonly earlier: readonly ServiceCall[]
  /** True if the command that sent the follow-up had committed when `perform` was called. */
  readonly isAfterCause: boolean
  readonly isAfterAbruptFault: boolean
  /** The service's response, which differs for every call. Null if the service responds with an error. */
  readonly receipt: number | null
  /** The index in `FollowUpTrace.clock` of the start, and how far the owner's wall clock was ahead then. */
  readonly clockIndex: number
  readonly skewMs: number
  /** The simulated times at which `perform` was called, and at which it returned. */
  readonly startedAt: number
  endedAt: number
  /** Null unless the call threw or timed out during its term. `next` is the time that it asked for, if any. */
  failure: { readonly clockIndex: number; readonly next: number | 'never' | null } | null
}

export type SeenDeadLetter = Pick<DeadLetter, 'id' | 'key' | 'position' | 'command' | 'code'>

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
  /** The dead letters that the operator has seen, and that no failover has lost. Each has the id that its handler gets. */
  readonly deadLetters: readonly SeenDeadLetter[]
  /** The ids of the follow-ups for which the operator has asked for a retry, or has asked to give up. */
  readonly retriedIds: ReadonlySet<string>
  readonly givenUpIds: ReadonlySet<string>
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
    if (cause.task?.followsCancelOf !== undefined) cancel(cause.task.followsCancelOf)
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
