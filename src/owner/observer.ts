/**
 * Defines the *observer*, through which the owner reports what it does. `operate/owner-monitor.ts` implements it, and
 * builds the history, the doctor's findings and the capacity warnings from the reports.
 *
 * Reports are synchronous, and happen on the write path.
 */
import type { StoredOutcome } from '../home/contract.ts'
import type { FollowUpFailure, StoredFollowUp } from '../home/follow-up-contract.ts'
import type { AppDescription, Operations } from '../link/contract.ts'
import type { HealthMetrics } from '../link/health-contract.ts'
import type { ErrorCode } from '../std/errors/error-table.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import type { CommandCost } from './batch/cost-accounting.ts'
import type { Command } from './command-state.ts'
import type { RetryDecision } from './failures/retry-policy.ts'

/** A call of `perform` that has returned or failed. */
export interface EndedCall {
  readonly command: string
  readonly tenant: string
  readonly id: string
  readonly attempt: number
  readonly ms: number
  readonly failure: FollowUpFailure | null
}

export interface CommittedBatch {
  readonly outcomes: ReadonlyMap<Command, StoredOutcome>
  readonly repeated: ReadonlySet<Command>
  readonly retryDecisions: readonly RetryDecision[]
  readonly times: { readonly commitMs: number }
}

/** 'keep' writes waiting commands to home, and 'read' reads them back. 'begin', 'handlers' and 'commit' are the phases of a batch. */
export type BatchPhase = 'keep' | 'read' | 'begin' | 'handlers' | 'commit'

/** Learns what the batch loop is waiting for. */
export interface StallObserver {
  workStarted(phase: BatchPhase, commands: number): void
  enterPhase(phase: BatchPhase): void
  recordFailure(error: HeadraceError): void
  /** `table` is the table of the failed statement, and is used if the server names no table. */
  recordLockConflict(conflict: HeadraceError, table: string | null, commands: readonly Command[]): void
  workEnded(): void
}

/** The operator requests that change nothing, and that the observer can serve. */
export type ObserverOperations = Required<
  Pick<Operations, 'latestCommands' | 'commandStory' | 'flowSteps' | 'rejectedFollowUps' | 'activity' | 'troubles'>
>

export interface OwnerObserver {
  readonly stalls: StallObserver
  commandAdmitted(tenant: string): void
  commandRefused(tenant: string, code: ErrorCode): void
  /** Requests that had entered the waiting room were refused, because writes are failing. */
  waitingRefused(count: number): void
  iterationBegan(): void
  /** Also called for an attempt that failed. */
  attemptEnded(costs: readonly CommandCost[]): void
  batchCommitted(batch: CommittedBatch): void
  commandRedriven(position: number): void
  followUpsStored(rows: readonly StoredFollowUp[]): void
  performEnded(call: EndedCall): void
  /** Called once a second. */
  tick(): void

  readonly operations: ObserverOperations
  /** The number of finished commands per second in the last few seconds. */
  readonly recentRate: number
  healthMetrics(hasOwner: boolean): HealthMetrics
  describeApp(): AppDescription
}
