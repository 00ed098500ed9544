/**
 * The deprecated exports of `headrace/transaction`, which exist only for backward compatibility. To replace a
 * deprecated type, derive the type from the signature of the function that uses it.
 */
export {
  /** @deprecated Use `coordinator.doubts()`. */ listDoubts,
  /** @deprecated Use `coordinator.doubts()`. */ showDoubt,
  /** @deprecated Use `coordinator.resolveDoubt()`. */ resolveDoubt,
  /** @deprecated */ type DoubtBranch,
  /** @deprecated */ type DoubtState,
} from '../../components/transaction/coordinator/in-doubt.ts'
export {
  /** @deprecated Use `orchestrator.parked()`, or `headrace saga ls`. */ listRuns,
  /** @deprecated Use `orchestrator.history(id)`, or `headrace saga show`. */ showRun,
  /** @deprecated Use `orchestrator.redrive(id)`. */ redriveRun,
  /** @deprecated */ type RunCall,
  /** @deprecated */ type RunListing,
  /** @deprecated */ type RunStory,
} from '../../components/transaction/orchestrator/inspect.ts'
export {
  /** @deprecated Use `tx.explain()`. */ chooseHome,
  /** @deprecated Use `tx.explain()`. */ planCommit,
  /** @deprecated */ type HomeCandidate,
  /** @deprecated */ type Plan,
  /** @deprecated */ type PlanBranch,
  /** @deprecated */ type PlanInput,
  /** @deprecated */ type Protocol,
} from '../../components/transaction/coordinator/commit-protocol-planner.ts'
export {
  /** @deprecated Use the fields of a `Doubt` (an in-doubt transaction), which contain the parts of its global transaction id. */ homeTag,
  /** @deprecated Use the fields of a `Doubt` (an in-doubt transaction), which contain the parts of its global transaction id. */ parseGid,
  /** @deprecated */ type GidParts,
} from '../../components/transaction/coordinator/global-transaction-id.ts'
export {
  /** @deprecated Use `coordinator.stats()`. */ measuredShare,
  /** @deprecated Use `coordinator.stats()`. */ successOfTry,
  /** @deprecated Use `coordinator.stats()`. */ successWithRetries,
  /** @deprecated */ type Share,
} from '../../components/transaction/success-rate-model.ts'
export {
  /** @deprecated docs/components/transactions.md lists the limits. */ coordinatorLimitTable,
  /** @deprecated */ type CoordinatorLimits,
} from '../../components/transaction/coordinator/options.ts'
export {
  /** @deprecated docs/components/saga.md lists the limits. */ orchestratorLimitTable,
  /** @deprecated */ type OrchestratorLimits,
} from '../../components/transaction/orchestrator/options.ts'
export type {
  /** @deprecated */ Participant,
  /** @deprecated */ ParticipantHandle,
} from '../../databases/participant-contract.ts'
export type {
  /** @deprecated */ TransactionClock,
} from '../../components/transaction/clock.ts'
export type {
  /** @deprecated */ BeginOptions,
  /** @deprecated */ DatabasesGiven,
  /** @deprecated */ OpenedDatabases,
  /** @deprecated */ TransactionOptions,
} from '../../components/transaction/coordinator-contract.ts'
export type {
  /** @deprecated */ CommitOptions,
  /** @deprecated */ PreparedTransaction,
} from '../../components/transaction/global-transaction-contract.ts'
export type {
  /** @deprecated */ RecoveredBranch,
  /** @deprecated */ RecoveryReport,
} from '../../components/transaction/coordinator/recovery.ts'
export type {
  /** @deprecated */ ParticipantStats,
  /** @deprecated */ ProtocolStats,
  /** @deprecated */ SetStats,
  /** @deprecated */ TransactionStats,
} from '../../components/transaction/coordinator/stats-collector.ts'
export type {
  /** @deprecated */ CallHandlers,
  /** @deprecated */ CallOperation,
} from '../../components/transaction/http/idempotency-barrier.ts'
export type {
  /** @deprecated */ HttpFinalStepOptions,
} from '../../components/transaction/http/steps.ts'
export type {
  /** @deprecated */ HttpAnswer,
} from '../../components/transaction/http/response.ts'
export type {
  /** @deprecated */ HttpCall,
  /** @deprecated */ HttpRequest,
} from '../../components/transaction/http/client.ts'
export type {
  /** @deprecated */ CallLimits,
} from '../../components/transaction/orchestrator/call-retry-limits.ts'
export type {
  /** @deprecated */ WaitOptions,
} from '../../components/transaction/orchestrator/orchestrator-contract.ts'
export type {
  /** @deprecated */ RunError,
  /** @deprecated */ RunRecord,
} from '../../components/transaction/orchestrator/journal.ts'
export type {
  /** @deprecated */ CallContext,
} from '../../components/transaction/orchestrator/owned-run.ts'
export type {
  /** @deprecated */ Saga,
  /** @deprecated */ SagaSteps,
} from '../../components/transaction/saga/saga.ts'
export type {
  /** @deprecated */ Tcc,
  /** @deprecated */ TccFinishContext,
  /** @deprecated */ TccParticipants,
  /** @deprecated */ TccTryContext,
} from '../../components/transaction/tcc/tcc.ts'
export type {
  /** @deprecated */ ThreePhase,
  /** @deprecated */ ThreePhaseContext,
} from '../../components/transaction/three-phase/three-phase.ts'
export { retriesFor } from './retries.ts'
export { openSite, type Site, type SiteOptions } from './deployment-aliases.ts'
