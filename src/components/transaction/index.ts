/** `headrace/transaction`: transactions across several databases, and sagas, TCC and three-phase commit across services. */

// Atomic transactions across several databases.
export type { BranchEnd, Decision, DecisionLog } from '../../databases/participant-contract.ts'
export { createCoordinator } from './coordinator/coordinator.ts'
export type { Coordinator, CoordinatorOptions, OpenedDatabases, Transaction } from './coordinator-contract.ts'
export type { Deployment } from './coordinator/deployment-databases.ts'
export type { Doubt, DoubtBranch, DoubtState, DoubtVerdict } from './coordinator/in-doubt.ts'
export type { CommitReceipt, GlobalTransaction, PreparedTransaction } from './global-transaction-contract.ts'
export type { GidParts } from './coordinator/global-transaction-id.ts'
export type { Plan, Protocol } from './coordinator/commit-protocol-planner.ts'
export type { RecoveredBranch, RecoveryReport } from './coordinator/recovery.ts'
export type { ParticipantStats, ProtocolStats, SetStats, TransactionStats } from './coordinator/stats-collector.ts'
export type { Share } from './success-rate-model.ts'

// Sagas, TCC and three-phase commit, and the orchestrator that runs them.
export {
  defineSaga,
  type FinalSagaSteps,
  type FinalStep,
  type Saga,
  type SagaSteps,
  type Step,
  type StepContext,
  type StepGroup,
  type UndoContext,
} from './saga/saga.ts'
export { defineTcc, type Tcc, type TccFinishContext, type TccParticipant, type TccParticipants, type TccTryContext } from './tcc/tcc.ts'
export { defineThreePhase, type ThreePhase, type ThreePhaseContext, type ThreePhaseParticipant } from './three-phase/three-phase.ts'
export { onTimeout, terminate, type ThreePhaseState } from './three-phase/termination.ts'
export type { CallLimits } from './orchestrator/call-retry-limits.ts'
export type { RunDefinition } from './orchestrator/definition.ts'
export type { RunStatus, SagaLog } from './orchestrator/log-contract.ts'
export { type EnqueueOptions, enqueueSaga } from './orchestrator/new-run.ts'
export { createOrchestrator } from './orchestrator/orchestrator.ts'
export type { Orchestrator, OrchestratorOptions, RunEnd, RunView, StartedRun } from './orchestrator/orchestrator-contract.ts'
export { participantSagaLog, type ParticipantSagaLogOptions } from './orchestrator/sql-saga-log.ts'
export { type Decision as RunDecision, type RunError, StepRefused } from './orchestrator/journal.ts'
export { mysqlSagaSql, postgresSagaSql } from './orchestrator/tables.ts'
export type { NumberOption } from '../../std/options/bounds.ts'
export type { Optional } from '../../std/options/optional-members-type.ts'

// Calling participant services over HTTP, and implementing such a service.
export { createHttpClient, type HttpClient, type HttpClientOptions } from './http/client.ts'
export type { HttpAnswer } from './http/response.ts'
export { type HttpFinalStepOptions, httpParticipant, type HttpParticipantOptions, httpStep, type HttpStepOptions } from './http/steps.ts'
export {
  type BarrierEnd,
  barrier,
  type BranchCall,
  branchCall,
  type CallOperation,
  type CallReply,
  mysqlBarrierSql,
  postgresBarrierSql,
  pruneBarrier,
  type ReceiveOptions,
  receiveCall,
  sqliteBarrierSql,
} from './http/idempotency-barrier.ts'
