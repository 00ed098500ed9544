/** What operators see of the latest commands, and of the owner's recent activity. Times are in milliseconds since 1970. */
import type { OutcomeStatus } from '../home/contract.ts'
import type { FollowUpCause, FollowUpFailure } from '../home/follow-up-contract.ts'
import type { Flow } from './flow-contract.ts'
import type { FollowUpView } from './follow-up-contract.ts'

/** 'waiting' means that the owner or home has the command, and that the command has no outcome yet. */
export type CommandStatus = OutcomeStatus | 'waiting'

/** Selects commands. A command must match every given member exactly. */
export interface CommandFilter {
  readonly command?: string | undefined
  /** The id that the caller sent. */
  readonly id?: string | undefined
  readonly key?: string | undefined
  readonly tenant?: string | undefined
  readonly status?: CommandStatus | undefined
  /** The `older` of the previous page. */
  readonly before?: string | undefined
  readonly limit: number
}

export interface CommandSummary {
  /** Identifies the command in a request for its story. Treat the text as opaque. */
  readonly ref: string
  readonly position: number
  readonly command: string
  readonly tenant: string
  readonly id: string
  readonly status: CommandStatus
  /** The code of a rejection or a failure. */
  readonly code: string | null
  /** When the outcome was decided, or when a waiting command was accepted. */
  readonly at: number
  /** Null if only the outcome is known, which does not include the key. */
  readonly key: string | null
  /** The time from acceptance, or from the last redrive, to the outcome. Null if it is not known. */
  readonly ms: number | null
}

export interface CommandPage {
  /** The matching commands, newest first. */
  readonly commands: readonly CommandSummary[]
  /** The number of commands that were examined. It is bounded, so a page may be short or empty. */
  readonly scanned: number
  /** Continues the search with older commands. Null if there are none. */
  readonly older: string | null
}

export interface FailedAttempt extends Omit<FollowUpFailure, 'stack'> {
  readonly at: number
  /** 'perform' for a call of `perform`, and 'run' for the handlers of the command. */
  readonly step: 'run' | 'perform'
  /** The thrown error's class, causes and stack frames in the app's code, one per line. Null if nothing was thrown. */
  readonly origin: string | null
  /** Counts the attempts of the step from 1. */
  readonly attempt: number
}

/** Everything that is known about one command. A member is null if it is neither in home nor in the owner's memory. */
export interface CommandStory extends CommandSummary {
  readonly acceptedAt: number | null
  /** The input as JSON text. */
  readonly input: string | null
  /** The caller's identity as JSON text. */
  readonly caller: string | null
  readonly traceparent: string | null
  /** The outcome document as JSON text, exactly as callers receive it. Null while the command waits. */
  readonly outcome: string | null
  /** The result of `perform` as JSON text, cut to 1,000 characters. */
  readonly performed: string | null
  /** What sent the command. `ref` is null if the command that sent it cannot be found any more. */
  readonly cause:
    | { readonly kind: 'caller' }
    | { readonly kind: 'schedule'; readonly schedule: string; readonly dueAt: number }
    | { readonly kind: 'command'; readonly command: string; readonly id: string; readonly ref: string | null; readonly dueAt: number }
    | null
  /** The latest failed attempts that this owner has seen, oldest first. */
  readonly attempts: readonly FailedAttempt[]
  /** Present while the command is a dead letter. `message` is the error of the handler or the database, and `ref` is as in `AttentionItem`. */
  readonly deadLetter:
    | (FollowUpFailure & { readonly ref: string; readonly diedAt: number; readonly attempts: number; readonly blocks: boolean })
    | null
  /** Present if the command waits behind a blocked key. `retryAt` is null if a dead letter blocks the key. */
  readonly blocked: { readonly retryAt: number | null } | null
  /** The follow-ups of the command that have become commands, oldest first. */
  readonly followUps: readonly CommandSummary[]
  /** The follow-ups of the command that still wait. */
  readonly scheduled: readonly FollowUpView[]
  /** The position of the first command of the flow, if this command is a later step and its cause is known. */
  readonly root?: number | undefined
  /** Covers all partitions. Absent unless the command has committed. */
  readonly flow?: Flow | undefined
}

export interface RejectionFilter extends Omit<CommandFilter, 'status' | 'before'> {
  readonly code?: string | undefined
}

export interface RejectedFollowUp extends CommandSummary {
  readonly code: string
  readonly key: string
  /** The detail of the rejection, cut to 500 characters. */
  readonly detail: string | null
  /** The input as JSON text. Null if it has more than 2,000 characters. */
  readonly input: string | null
  readonly cause: FollowUpCause
  readonly dueAt: number
}

/** The follow-ups and scheduled commands that their handlers have rejected. */
export interface RejectionList {
  /** When the owner started. Earlier rejections may be missing. */
  readonly since: number
  /** The number of rejections for each command and code, regardless of the filter. The kind with the latest rejection is first. */
  readonly kinds: readonly { readonly command: string; readonly code: string; readonly count: number; readonly lastAt: number }[]
  /** The matching rejections, newest first. The owner keeps the latest 50 of each kind. */
  readonly followUps: readonly RejectedFollowUp[]
  /** Present if the app has partitions. The list leaves out these partitions, because their owners have not responded. */
  readonly missingPartitions?: readonly number[]
}

/** The owner's work during about one second. */
export interface ActivitySample {
  /** The end of the sample. */
  readonly at: number
  /** Commands per second. Repeated ids are not counted. */
  readonly committed: number
  readonly rejected: number
  readonly failed: number
  readonly refused: number
  /** The time from acceptance to the outcome. Null if no command has finished. */
  readonly p50Ms: number | null
  readonly p99Ms: number | null
  /** The mean number of commands in a batch. Null if no batch has committed. */
  readonly batchSize: number | null
  /** The number of accepted commands that have no outcome, in memory, in home or in the command queue. */
  readonly backlog: number
  /** The most callers in the waiting room, and their longest wait. */
  readonly roomSize: number
  readonly roomMs: number
}

export interface CommandActivity {
  readonly command: string
  readonly perSecond: number
  /** The fraction of the elapsed time that the owner spent in the handlers of this command, from 0 to 1. */
  readonly share: number
  /** The owner's time for one attempt. */
  readonly handlerMs: number
  /** The time from acceptance to the outcome among the latest commands. Null if none of them has this name. */
  readonly p50Ms: number | null
  readonly p99Ms: number | null
  /** The mean duration of the recent calls of `perform`. Null if there were none. */
  readonly performMs: number | null
}

export interface QueryActivity {
  readonly query: string
  readonly perSecond: number
  /** The mean and the longest time to respond. */
  readonly meanMs: number
  readonly maxMs: number
  readonly failed: number
}

export interface Activity {
  /** When this owner started. A different value means that earlier samples came from another owner. */
  readonly startedAt: number
  readonly now: number
  /** The samples that ended after the requested time, oldest first. The owner keeps the last 15 minutes. */
  readonly samples: readonly ActivitySample[]
  /**
   * The ten most frequent keys among the latest commands of the last minute, and their share. Single occurrences are
   * left out.
   */
  readonly hotKeys: readonly { readonly key: string; readonly share: number; readonly perSecond: number }[]
  /** The commands of the last minute, sorted by `share`, highest first. */
  readonly commands: readonly CommandActivity[]
  /** The queries that the owner's node has served in the last minute, sorted by `meanMs`, highest first. */
  readonly queries: readonly QueryActivity[]
  /** Present if the app has partitions. The figures leave out these partitions, because their owners have not responded. */
  readonly missingPartitions?: readonly number[]
}
