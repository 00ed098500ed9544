/** Observes one owner (`owner/observer.ts`), and connects the history, the costs, the capacity warnings and the doctor to it. */
import type { StoredFollowUp } from '../home/follow-up-contract.ts'
import type { AppDescription } from '../link/contract.ts'
import type { HealthMetrics } from '../link/health-contract.ts'
import type { CommandCost } from '../owner/batch/cost-accounting.ts'
import type { EndedCall, CommittedBatch, ObserverOperations, OwnerObserver } from '../owner/observer.ts'
import { storageFaultOf } from '../owner/health/write-health.ts'
import type { ObservedOwner } from '../owner/owner.ts'
import { singleFlight } from '../std/async/single-flight.ts'
import type { ErrorCode } from '../std/errors/error-table.ts'
import { describeApp } from './app-description.ts'
import { CapacityMonitor } from './capacity/monitor.ts'
import { CostHistory } from './costs/cost-history.ts'
import { type HealthCheckSources, HealthChecks } from './doctor/health-checks.ts'
import { oldestUnparkedMs, ownerHealthMetrics } from './doctor/owner-metrics.ts'
import { ProblemLog } from './doctor/problem-log.ts'
import { StallTracker } from './doctor/stall-tracker.ts'
import { TenantCounts } from './doctor/tenant-counts.ts'
import { HistoryInspection } from './history/inspect.ts'
import { HistoryRecorder } from './history/recorder.ts'

export class OwnerMonitor implements OwnerObserver {
  readonly stalls: StallTracker
  readonly operations: ObserverOperations
  readonly #owner: ObservedOwner
  readonly #recorder: HistoryRecorder
  readonly #costHistory: CostHistory
  readonly #capacity: CapacityMonitor
  readonly #tenants = new TenantCounts()
  readonly #recovered: AppDescription['recovered']

  constructor(owner: ObservedOwner, findMissingIndexes: HealthCheckSources['findMissingIndexes']) {
    const { definition, home, backlog, queues, followUpInspection: followUps } = owner
    this.#owner = owner
    this.stalls = new StallTracker(definition.options.retryMaxMs)
    this.#recorder = new HistoryRecorder(owner.now)
    this.#costHistory = new CostHistory(definition.name)
    this.#capacity = new CapacityMonitor({ limits: definition.options, admission: backlog.admission, home })
    this.#recovered = { waiting: backlog.admission.inHome, redone: home.redone }
    const shared = { home, backlog, followUps, costHistory: this.#costHistory }
    const healthChecks = new HealthChecks({
      ...shared,
      databases: definition.databases,
      homeName: definition.home,
      commands: definition.commands,
      findMissingIndexes,
      stalls: this.stalls,
      tenants: this.#tenants,
      capacity: this.#capacity,
      cancelChecker: owner.cancelChecker,
      writeHealth: owner.writeHealth,
      relay: queues.relay,
      log: queues.log,
    })
    ProblemLog.watch(definition.name, owner.lifetime, () => healthChecks.detect())
    const history = new HistoryInspection({
      ...shared,
      definition,
      recorder: this.#recorder,
      queries: owner.queries.recent,
      loaded: owner.followUps.loaded,
    })
    this.operations = {
      latestCommands: (filter) => history.latest(filter),
      commandStory: (ref) => history.story(ref),
      flowSteps: (search) => history.flowSteps(search),
      rejectedFollowUps: async (filter) => history.rejectedFollowUps(filter),
      activity: async (after) => history.activity(after),
      troubles: singleFlight(() => healthChecks.findings()),
    }
  }

  commandAdmitted(tenant: string): void {
    this.#tenants.recordAdmitted(tenant)
  }

  commandRefused(tenant: string, code: ErrorCode): void {
    this.#recorder.recordRefusals(1)
    this.#tenants.recordRefused(tenant, code)
  }

  waitingRefused(count: number): void {
    this.#recorder.recordRefusals(count)
  }

  iterationBegan(): void {
    this.#recorder.samples.observeRoom(this.#owner.backlog.room)
  }

  attemptEnded(costs: readonly CommandCost[]): void {
    this.#costHistory.add(costs)
  }

  batchCommitted(batch: CommittedBatch): void {
    this.stalls.recordCommit(batch)
    this.stalls.recordCommitTime(batch.times.commitMs)
    this.#recorder.recordBatch(batch)
  }

  commandRedriven(position: number): void {
    this.#recorder.recordRedrive(position)
  }

  followUpsStored(rows: readonly StoredFollowUp[]): void {
    this.#recorder.steps.addStored(rows)
  }

  performEnded(call: EndedCall): void {
    this.#recorder.recordPerform(call)
  }

  tick(): void {
    const { admission, room } = this.#owner.backlog
    const { samples } = this.#recorder
    samples.observeRoom(room)
    samples.take(performance.now(), Date.now(), admission.ready + admission.inHome + admission.inQueue)
    this.#capacity.tick()
  }

  get recentRate(): number {
    return this.#recorder.samples.recentRate
  }

  healthMetrics(hasOwner: boolean): HealthMetrics {
    const { backlog, queues, writeHealth, followUpInspection, now = Date.now } = this.#owner
    const faults = [...writeHealth.faults, queues.commands?.problem?.kind ?? null, storageFaultOf(this.stalls.lastFailure)]
    const troubles = [...new Set(faults)].filter((kind) => kind !== null)
    if (!hasOwner) return { hasOwner, troubles, owner: null, shared: null }
    const unparkedMs = oldestUnparkedMs(backlog, queues.commands?.oldestPublishedAt ?? null, now())
    const owner = {
      ...ownerHealthMetrics(this.stalls, this.#tenants, unparkedMs),
      room: { size: backlog.room.size, oldestMs: backlog.room.oldestMs },
      limits: this.#capacity.healthMetrics,
      followUps: followUpInspection.metrics,
      ...(queues.log && { log: queues.log.healthMetrics }),
    }
    return { hasOwner, troubles, owner, shared: null }
  }

  describeApp(): AppDescription {
    return describeApp(this.#owner.definition, this.#owner.dataDir, this.#recovered, this.#capacity.sustainableRateFinding)
  }
}
