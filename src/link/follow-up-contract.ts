/** What operators see of follow-ups and schedules. */
import type { FollowUpCause, FollowUpFailure, FollowUpFilter } from '../home/follow-up-contract.ts'

/** Identifies a stored follow-up. */
export type FollowUpRef = { readonly number: number } | { readonly name: string }

export interface FollowUpView {
  /** Identifies the follow-up. The number changes when the result of `perform` is stored. */
  readonly number: number
  readonly name: string | null
  readonly command: string
  /** The key at the time of the send. Absent if no key was stored. */
  readonly key?: string
  readonly tenant: string
  readonly id: string
  /** The input as JSON text. */
  readonly input: string
  readonly cause: FollowUpCause
  /**
   * - 'waiting': the follow-up waits for its time or for its turn.
   * - 'performing': `perform` has been called, and has not succeeded yet.
   * - 'performed': the result of `perform` is stored, and `run` is next.
   * - 'accepted': the follow-up has become a waiting command or a dead letter.
   */
  readonly state: 'waiting' | 'performing' | 'performed' | 'accepted'
  /** The time for which the follow-up was sent, in milliseconds since 1970. */
  readonly dueAt: number
  /** The number of failed calls of `perform`. */
  readonly attempts: number
  readonly lastFailure: FollowUpFailure | null
  /** The time of the next call after a failed one, in milliseconds since 1970. Null while a call runs, and after the last call. */
  readonly retryAt: number | null
  /** Present while the follow-up is on its way to another partition. The value is that partition. */
  readonly target?: number
}

export interface ScheduleView {
  readonly name: string
  readonly command: string
  readonly cron: string
  readonly timezone: string
  /** The next scheduled time in milliseconds since 1970, or null if there is none. */
  readonly nextAt: number | null
}

/** Selects follow-ups. A name, a command and a key must match exactly. */
export interface FollowUpSearch extends FollowUpFilter {
  /** If true, a long search returns the matches that it has found so far, possibly none. The caller continues with `next`. */
  readonly isPartial?: boolean | undefined
}

export interface FollowUpList {
  /**
   * One page, in order of number. A page with large inputs may be shorter than its limit. Unless the search is partial,
   * an empty page is the last.
   */
  readonly followUps: readonly FollowUpView[]
  /** The `after` of the next page, or null if this page is the last. */
  readonly next: number | null
  /** The number of all stored follow-ups, regardless of the filter. */
  readonly total: number
  readonly schedules: readonly ScheduleView[]
  /** True if home is a copy, in which `perform` is not called until an operator allows it. */
  readonly isPerformPaused: boolean
}

export interface FollowUpMetrics {
  readonly stored: number
  /** The number of follow-ups that are due, and wait for their turn. The count stops at 100,000 for each lane. */
  readonly due: number
  /** How long the first of these follow-ups has been due, in milliseconds. */
  readonly lateMs: number
  /** The number of running calls, for each command that has `perform`. */
  readonly performing: readonly { readonly command: string; readonly calls: number }[]
  readonly isPerformPaused: boolean
}

export interface Agenda {
  /** The follow-ups in order of the time at which the owner next handles them. */
  readonly followUps: readonly FollowUpView[]
  /** True if further follow-ups are due later. */
  readonly more: boolean
  /** The number of all stored follow-ups. */
  readonly total: number
  /** `times` are the schedule's times in the 24 hours that begin at the given time, at most 288. `nextAt` may be later than these. */
  readonly schedules: readonly (ScheduleView & { readonly times: readonly number[] })[]
  readonly isPerformPaused: boolean
}

/** The latest time at which an agenda can begin, in milliseconds since 1970. */
export const agendaFromMax = Date.UTC(9999, 0)

/** Without `from`, the agenda begins now, and also includes the follow-ups that are overdue. */
export interface AgendaFilter {
  readonly from?: number | undefined
  readonly limit: number
}
