/**
 * Implements one global transaction, from its first statement to its commit or rollback.
 *
 *   open ──commit()──> committing ─ prepare ─ decide ─┬─> ended: committed, phase 2 continues
 *     │                     │                         ├─> ended: aborted
 *     └──abort()────────────┴── any vote to abort ────┴─> ended: unknown, until home responds
 *
 * Invariants:
 * - The decision is made only after every branch that wrote is prepared. The only exception is the branch whose own
 *   commit stores the decision.
 * - Phase 2 begins only when the decision is durable.
 * - Once the decision may have been sent, only home can determine the result of the transaction.
 * - Calls to different databases run concurrently, and every promise is awaited.
 */
import type { Database } from '../../../databases/contract.ts'
import { checkNames } from '../../../std/options/bounds.ts'
import { publish } from '../../../std/diagnostics.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { BranchEnd, Decision, DecisionLog, PartitionEpoch } from '../../../databases/participant-contract.ts'
import { crashPoint } from '../../../std/crash-point.ts'
import { detach } from '../../../std/async/detach.ts'
import { aborted, withAbort } from '../../../std/async/timeout.ts'
import { Branches } from './branches.ts'
import { withClockTimeout, type TransactionClock } from '../clock.ts'
import type { Cancellation } from './cancellation.ts'
import { abortUnlessDecided, type UnconfirmedCommits } from './unconfirmed-commits.ts'
import type { PhaseTwo } from './phase-two.ts'
import type { DecisionCleaner } from './decision-cleaner.ts'
import type { GidSource } from './global-transaction-id.ts'
import type { CommitOptions, CommitReceipt, GlobalTransaction, PreparedTransaction } from '../global-transaction-contract.ts'
import type { CoordinatorLimits } from './options.ts'
import { type Plan, planCommit, type Protocol } from './commit-protocol-planner.ts'
import type { Registrations } from './registrations.ts'
import type { Deployment } from './deployment-databases.ts'
import type { Failure, StatsCollector } from './stats-collector.ts'

export interface TransactionDependencies {
  readonly deployment: Deployment
  readonly limits: CoordinatorLimits
  readonly clock: TransactionClock
  readonly gids: GidSource
  readonly phaseTwo: PhaseTwo
  readonly decisionCleaner: DecisionCleaner
  readonly unconfirmedCommits: UnconfirmedCommits
  readonly registrations: Registrations
  readonly stats: StatsCollector
  /** The gids of the transactions in progress in this coordinator. Recovery skips these transactions. */
  readonly live: Set<string>
}

export interface TransactionStart {
  readonly names: readonly string[]
  readonly gid: string
  readonly home: string | null
  readonly needsRegistration: boolean
  readonly epochs: readonly PartitionEpoch[]
  readonly statementTimeoutMs: number
  readonly lockTimeoutMs: number | undefined
  /** Fires at the deadline, or when the caller's signal aborts. The transaction then throws its reason. */
  readonly cancellation: Cancellation
  readonly attempt: number
  readonly startedAt: number
  /** Called when the transaction has ended, so that the next queued transaction can start. */
  readonly onEnd: () => void
}

export class OpenTransaction implements GlobalTransaction {
  readonly gid: string
  readonly home: string | null
  readonly names: readonly string[]
  readonly #dependencies: TransactionDependencies
  readonly #start: TransactionStart
  readonly #branches: Branches
  /** Aborts the statements in flight, but never while the decision may be on its way to the database. */
  readonly #statementAbort = new AbortController()
  readonly #startedAt: number
  #state: 'open' | 'committing' | 'ended' = 'open'
  #prepareMs = 0
  #decideMs = 0
  #aborting: Promise<void> | null = null
  /** `Branches.abort` must not roll these branches back. */
  readonly #preparedOrCommitted = new Set<string>()
  /** Set if phase 2 was started while resolving a commit whose response was lost. */
  #finishing: Promise<boolean> | null = null

  constructor(dependencies: TransactionDependencies, start: TransactionStart) {
    this.#dependencies = dependencies
    this.#start = start
    this.gid = start.gid
    this.home = start.home
    this.names = start.names
    this.#startedAt = start.startedAt
    const { gid, epochs, statementTimeoutMs, lockTimeoutMs } = start
    const branchStart = { gid, epochs, statementTimeoutMs, lockTimeoutMs, signal: this.#statementAbort.signal }
    this.#branches = new Branches(dependencies.deployment, branchStart, start.names, (name) =>
      name === start.home ? this.#registerEarly() : null,
    )
    dependencies.live.add(gid)
    start.cancellation.on(this.#onDeadline)
  }

  /** The error of the first failed statement, unless a rollback to a savepoint has undone that statement. */
  get vote(): unknown {
    return this.#branches.vote?.error
  }

  get cancellation(): Cancellation {
    return this.#start.cancellation
  }

  get usedDatabases(): string[] {
    return this.#branches.all().map((branch) => branch.participant)
  }

  database(name: string): Database {
    return this.#branches.database(name)
  }

  client(name: string): Promise<unknown> {
    return this.#branches.client(name)
  }

  async waitForRows(ms: number): Promise<void> {
    this.#assertOpen()
    await this.#branches.waitForRows(ms)
  }

  isBeginning(): boolean {
    return this.#branches.isBeginning
  }

  searchPathsOf(database: string, table: string): string[] {
    return this.#branches.all().flatMap((branch) => (branch.participant === database ? (branch.searchPathsOf?.(table) ?? []) : []))
  }

  get wroteCheckedTable(): boolean {
    return this.#branches.all().some((branch) => branch.wroteCheckedTable === true)
  }

  async keptScopesApart(): Promise<boolean> {
    return !(await Promise.all(this.#branches.all().map(async (branch) => branch.keptScopesApart?.()))).includes(false)
  }

  endScope(waits: boolean): Promise<void> {
    return this.#branches.endScope(waits)
  }

  async savepoint(isOwn?: () => boolean): Promise<void> {
    this.#assertOpen()
    await this.#branches.savepoint(isOwn)
  }

  async rollbackToSavepoint(): Promise<void> {
    this.#assertOpen()
    await this.#branches.rollbackToSavepoint()
  }

  async releaseSavepoint(): Promise<void> {
    this.#assertOpen()
    await this.#branches.releaseSavepoint()
  }

  async check(): Promise<void> {
    this.#assertOpen()
    await this.#branches.check()
  }

  explain(): Plan {
    const { deployment } = this.#dependencies
    const branches = this.#branches.all().map(({ participant, wrote }) => {
      const { name, canPrepare, canDecide } = deployment.participant(participant)
      return { name, wrote, canPrepare, canDecide }
    })
    return planCommit({ branches, home: this.home, externalHome: this.#callerDecides })
  }

  async commit<T = undefined>(options: CommitOptions<T> = {}): Promise<CommitReceipt<T>> {
    checkNames('commit', options, ['decide'])
    const { decide } = options
    this.#assertOpen()
    this.#state = 'committing'
    await this.#branches.close()
    const detecting = this.#branches.detectWrites()
    if (detecting !== null) await detecting
    const plan = this.explain()
    const { vote } = this.#branches
    if (vote !== null) return this.#fail(this.#cancelReasonOr(vote.error), plan, [{ participant: vote.participant, kind: 'statement' }])
    if (plan.protocol === 'unavailable') return this.#fail(new HeadraceError('protocol-unavailable', plan.reasons.join(' ')), plan, [])
    const external = this.#callerDecides
    if (external !== (decide !== undefined)) {
      const message = external
        ? `${this.home} stores the decision outside of the databases: give commit() a decide function.`
        : this.#log?.beginDecision === undefined
          ? 'decide() needs a log outside of the databases as home: begin({ home }).'
          : `${this.home} stores the decision by itself: call commit() without decide.`
      return this.#fail(new HeadraceError('option-invalid', message), plan, [])
    }
    if (plan.prepare.length > 0) await this.#register()?.catch((error: unknown) => this.#fail(error, plan, this.#commitFailures(plan)))
    const isLogged = plan.prepare.length > 0 && this.#log?.beginDecision !== undefined
    const deciding = isLogged ? await this.#beginDecision<T>(plan) : decide
    await this.#prepare(plan)
    const decided = await this.#decide(plan, deciding)
    const { finished, finishing } = await this.#finish(plan)
    return { gid: this.gid, plan, decided, finished, finishing }
  }

  async abort(cause?: unknown): Promise<void> {
    if (this.#state === 'open') {
      this.#state = 'committing'
      const plan = this.explain()
      const vote = this.#branches.vote
      this.#aborting = this.#rollBack(cause, plan, vote === null ? [] : [{ participant: vote.participant, kind: 'statement' }])
    }
    await this.#aborting
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.abort()
  }

  readonly #onDeadline = (): void => {
    const { reason } = this.#start.cancellation
    this.#statementAbort.abort(reason)
    // Roll back here, because a caller that used `begin()` may have abandoned the transaction and may never end it.
    detach(this.abort(reason))
  }

  get #log(): DecisionLog | undefined {
    return this.home === null ? undefined : this.#dependencies.deployment.logs.get(this.home)
  }

  /**
   * True if the decision goes to a log outside the databases, and the caller writes it there with its own `decide`
   * function. That function runs even if no database was written to.
   */
  get #callerDecides(): boolean {
    return this.home !== null && this.#dependencies.deployment.isExternal(this.home) && this.#log?.beginDecision === undefined
  }

  /** Returns null if there is nothing to wait for. */
  #register(): Promise<void> | null {
    const { needsRegistration, home, gid, statementTimeoutMs } = this.#start
    if (!needsRegistration || home === null) return null
    // A branch in home holds SQLite's write lock itself.
    const storing = this.#dependencies.registrations.register(home, gid, this.#branches.get(home) === undefined ? statementTimeoutMs : 1)
    if (storing === null) return null
    const { signal } = this.#statementAbort
    return withAbort(storing, signal).then(() => signal.throwIfAborted())
  }

  /**
   * Registers before the branch in home begins, because that branch may hold the last connection or SQLite's write lock.
   * If home is busy, the branch fails as it would have by itself. After another failure, the transaction can still commit
   * in one phase.
   */
  #registerEarly(): Promise<void> | null {
    const onError = (error: unknown): void => {
      if (HeadraceError.is(error) && error.code === 'sql-busy') throw error
    }
    return this.#register()?.catch(onError) ?? null
  }

  #commitFailures({ commit, home }: Plan): Failure[] {
    const committer = commit ?? home
    return committer !== null && this.#dependencies.deployment.participants.has(committer)
      ? [{ participant: committer, kind: 'commit' }]
      : []
  }

  /** For a log that stores decisions itself, such as etcd. If the log fails, rolls back the transaction and throws. */
  async #beginDecision<T>(plan: Plan): Promise<CommitOptions<T>['decide']> {
    try {
      const commit = await this.cancellation.race(Promise.resolve(this.#log?.beginDecision?.(this.gid)))
      if (commit === aborted || commit === undefined) throw this.cancellation.reason
      return ({ participants }) => commit(participants) as Promise<T>
    } catch (error) {
      return this.#fail(error, plan, [])
    }
  }

  #assertOpen(): void {
    if (this.#state === 'open') return
    if (this.#start.cancellation.isCancelled) throw this.#start.cancellation.reason
    throw new HeadraceError('transaction-closed', `The transaction '${this.gid}' has ended, or is being committed.`)
  }

  /** Phase 1. If a branch fails to prepare, rolls back the whole transaction and throws. */
  async #prepare(plan: Plan): Promise<void> {
    const { clock } = this.#dependencies
    const startedAt = clock.now()
    crashPoint('transaction.before-prepare')
    if (plan.prepare.length === 0 && !this.#start.cancellation.isCancelled) return
    const votes = await Promise.allSettled(
      plan.prepare.map(async (name) => {
        await this.#branches.get(name)?.prepare()
        this.#preparedOrCommitted.add(name)
        crashPoint('transaction.between-prepares')
      }),
    )
    this.#prepareMs = clock.now() - startedAt
    const failures = votes.flatMap((vote, index): Failure[] =>
      vote.status === 'rejected' ? [{ participant: plan.prepare[index] as string, kind: 'prepare' }] : [],
    )
    const rejection = votes.find((vote) => vote.status === 'rejected')
    if (rejection !== undefined) return this.#fail(this.#cancelReasonOr(await this.#explainRefusal(rejection.reason)), plan, failures, true)
    if (this.#start.cancellation.isCancelled) return this.#fail(this.#start.cancellation.reason, plan, [], true)
  }

  /** Stores the decision to commit. Returns only when that decision is durable, and throws otherwise. */
  async #decide<T>(plan: Plan, decide: CommitOptions<T>['decide']): Promise<T | undefined> {
    const { clock } = this.#dependencies
    // From this point on, the deadline no longer aborts the transaction.
    this.#start.cancellation.off(this.#onDeadline)
    const startedAt = clock.now()
    const prepared: PreparedTransaction = { gid: this.gid, participants: plan.prepare }
    const decision: Decision = { ...prepared, verdict: 'commit', decidedAt: Date.now() }
    let decided: T | undefined
    crashPoint('transaction.before-decision')
    try {
      if (decide !== undefined) decided = await this.#awaitDecision(Promise.resolve(decide(prepared)))
      else if (plan.protocol === 'one-phase') await this.#branches.get(plan.commit as string)?.commit()
      else if (plan.home !== null) await (await this.#branches.begin(plan.home)).commit(decision)
      if (decide === undefined) this.#preparedOrCommitted.add(plan.commit ?? plan.home ?? '')
    } catch (error) {
      const failures = this.#commitFailures(plan)
      const unknown = HeadraceError.is(error) && error.code === 'transaction-unknown'
      if (!unknown) return this.#fail(decide === undefined ? await this.#explainRefusal(error) : error, plan, failures, true)
      // No branch is prepared, so home stores no decision that could be queried. Only the caller can check whether its own commit
      // succeeded.
      if (decide !== undefined && plan.prepare.length === 0) {
        detach(this.#dependencies.unconfirmedCommits.start(this.gid, () => Promise.resolve('unknown')))
        return this.#fail(error, plan, [])
      }
      await this.#resolveUnconfirmedCommit(plan, error, failures)
    }
    crashPoint('transaction.after-decision')
    this.#decideMs = clock.now() - startedAt
    return decided
  }

  /** If `decide` is still running `settleWaitMs` after the cancellation, it counts as a commit whose response was lost. */
  async #awaitDecision<T>(deciding: Promise<T>): Promise<T> {
    const { clock, limits, phaseTwo } = this.#dependencies
    let result = await this.cancellation.race(deciding)
    if (result === aborted)
      result = await withClockTimeout<T | typeof aborted, typeof aborted>(
        clock,
        withAbort(deciding, phaseTwo.stopped),
        limits.settleWaitMs,
        aborted,
      )
    if (result !== aborted) return result
    const { gid, home } = this
    throw new HeadraceError('transaction-unknown', `decide() of '${gid}' timed out.`, { details: { gid, home } })
  }

  /** Returns if the transaction committed. Throws if it was rolled back, or if the result is still unknown. */
  async #resolveUnconfirmedCommit(plan: Plan, cause: unknown, failures: readonly Failure[]): Promise<void> {
    const { clock, limits, unconfirmedCommits } = this.#dependencies
    const settling = unconfirmedCommits.start(this.gid, () => this.#queryResult(plan))
    const end = await withClockTimeout(clock, settling, limits.settleWaitMs, 'unknown' as const)
    if (end === 'committed') {
      this.#preparedOrCommitted.add(plan.commit ?? plan.home ?? '')
      return
    }
    await this.#branches.abort(this.#preparedOrCommitted)
    if (end === 'aborted') {
      const lost = new HeadraceError('engine-unavailable', 'The connection was lost during the commit, and nothing was committed.', {
        cause,
      })
      throw this.#recordEnd(lost, plan, 'aborted', failures)
    }
    const unknown = new HeadraceError(
      'transaction-unknown',
      `It is not known yet how '${this.gid}' ended. Recovery determines the result when '${plan.commit ?? plan.home}' is available again.`,
      { details: { gid: this.gid, home: plan.home, participants: plan.prepare }, cause },
    )
    throw this.#recordEnd(unknown, plan, 'unknown', failures)
  }

  /** Retries until the database responds. Then ends the prepared branches to match the result. */
  async #queryResult(plan: Plan): Promise<BranchEnd | 'unknown'> {
    const { phaseTwo, decisionCleaner, gids, deployment } = this.#dependencies
    if (plan.protocol === 'one-phase') {
      const name = plan.commit as string
      const end = await phaseTwo.retryUntilDone(name, () => deployment.participant(name).settle(this.gid))
      if (end === null) return 'unknown'
      if (end === 'committed') decisionCleaner.add({ gid: this.gid, home: null, participants: [name] })
      this.#dependencies.live.delete(this.gid)
      return end
    }
    const log = plan.home === null ? undefined : deployment.logs.get(plan.home)
    const verdict =
      log === undefined ? null : await phaseTwo.retryUntilDone(log.name, () => abortUnlessDecided(log, this.gid, plan.prepare))
    // Recovery takes the branches over, and warns of the log.
    if (verdict === 'wrong-log') this.#dependencies.live.delete(this.gid)
    if (verdict === null || verdict === 'wrong-log') return 'unknown'
    if (verdict === 'lost') gids.renew()
    const ended = phaseTwo.finish({
      gid: this.gid,
      verdict: verdict === 'commit' ? 'commit' : 'abort',
      participants: plan.prepare,
      home: plan.home,
      deleteDecision: verdict === 'commit',
    })
    this.#finishing = ended
    detach(ended.then(() => this.#dependencies.live.delete(this.gid)))
    return verdict === 'commit' ? 'committed' : verdict === 'abort' ? 'aborted' : 'unknown'
  }

  /** Phase 2. After `phase2WaitMs`, it continues in the background. */
  async #finish(plan: Plan): Promise<Pick<CommitReceipt<unknown>, 'finished' | 'finishing'>> {
    const { clock, phaseTwo, decisionCleaner, limits, live } = this.#dependencies
    const skipsPhaseTwo = plan.protocol === 'one-phase' || plan.prepare.length === 0
    if (plan.commit !== null && skipsPhaseTwo) decisionCleaner.add({ gid: this.gid, home: null, participants: [plan.commit] })
    const finishing = skipsPhaseTwo
      ? Promise.resolve(true)
      : (this.#finishing ??
        phaseTwo.finish({ gid: this.gid, verdict: 'commit', participants: plan.prepare, home: plan.home, deleteDecision: true }))
    detach(finishing.then(() => live.delete(this.gid)))
    const [finished] = await Promise.all([
      skipsPhaseTwo ? finishing : withClockTimeout(clock, finishing, limits.phase2WaitMs, false),
      this.#branches.abort(this.#preparedOrCommitted),
    ])
    this.#recordEnd(null, plan, 'committed', [])
    return { finished, finishing }
  }

  /**
   * Rolls back the transaction and throws `error`. The error must never be returned from an async function: user code
   * can throw any value, and the promise would read that value's `then` property.
   */
  async #fail(error: unknown, plan: Plan, failures: readonly Failure[], mayBePrepared = false): Promise<never> {
    await this.#rollBack(error, plan, failures, mayBePrepared)
    throw error
  }

  /** `mayBePrepared` is true if the branches in `plan.prepare` may already be prepared. */
  async #rollBack(error: unknown, plan: Plan, failures: readonly Failure[], mayBePrepared = false): Promise<void> {
    const { clock, phaseTwo, limits, live } = this.#dependencies
    this.#statementAbort.abort(error)
    await this.#branches.abort(this.#preparedOrCommitted)
    // A prepare may have succeeded although its response was lost. A rollback on the branch's connection does not undo a prepared
    // branch, so phase 2 must roll it back.
    const names = mayBePrepared ? plan.prepare : []
    const ending =
      names.length === 0
        ? Promise.resolve(true)
        : phaseTwo.finish({ gid: this.gid, verdict: 'abort', participants: names, home: plan.home, deleteDecision: plan.home !== null })
    detach(ending.then(() => live.delete(this.gid)))
    if (names.length > 0) await withClockTimeout(clock, ending, limits.phase2WaitMs, false)
    this.#recordEnd(error, plan, 'aborted', failures)
  }

  /** The error of an interrupted call does not say why the call was interrupted. */
  #cancelReasonOr(error: unknown): unknown {
    return this.cancellation.isCancelled ? this.cancellation.reason : error
  }

  /**
   * Replaces `error` with 'transaction-aborted' if recovery in another process has already decided to abort the
   * transaction. The database itself reports only a conflict in that case.
   */
  async #explainRefusal(error: unknown): Promise<unknown> {
    const log = this.#log
    const decision = log === undefined ? null : await this.cancellation.race(log.decision(this.gid)).catch(() => null)
    if (decision === aborted || decision?.verdict !== 'abort') return error
    return new HeadraceError('transaction-aborted', undefined, { details: { gid: this.gid }, cause: error })
  }

  #recordEnd<E>(error: E, plan: Plan, end: 'committed' | 'aborted' | 'unknown', failures: readonly Failure[]): E {
    this.#state = 'ended'
    this.#start.cancellation.off(this.#onDeadline)
    const { clock, deployment, stats } = this.#dependencies
    const { usedDatabases } = this
    const protocol: Protocol | null = plan.protocol === 'unavailable' ? null : plan.protocol
    stats.recordAttempt(usedDatabases, protocol, end, failures, end === 'aborted' && failures.length === 0)
    publish('headrace:transaction', () => ({
      deployment: deployment.name,
      gid: this.gid,
      protocol: plan.protocol,
      end,
      branches: plan.prepare.length + (plan.commit === null ? 0 : 1),
      databases: usedDatabases,
      attempt: this.#start.attempt,
      failures: failures.map(({ participant, kind }) => ({ database: participant, kind })),
      prepareMs: this.#prepareMs,
      decideMs: this.#decideMs,
      ms: clock.now() - this.#startedAt,
      code: HeadraceError.is(error) ? error.code : error === null || error === undefined ? null : 'handler-failed',
    }))
    this.#start.onEnd()
    return error
  }
}
