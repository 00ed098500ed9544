/**
 * One global transaction, from its first statement to its end.
 *
 *   open ──commit()──> committing ─ prepare ─ decide ─┬─> ended: committed, phase 2 goes on
 *     │                     │                         ├─> ended: aborted
 *     └──abort()────────────┴── any vote to abort ────┴─> ended: unknown, until home answers
 *
 * What must hold:
 * - nothing is decided before every branch that wrote is prepared, but for the
 *   one whose commit carries the decision;
 * - phase 2 begins only when the decision is durable;
 * - once the decision may be on its way nothing but home tells how it ended;
 * - every wait is side by side, and every promise is waited for.
 */
import type { Database } from '../../databases/contract.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BranchEnd, Decision, DecisionLog, PartitionEpoch } from '../../databases/participant-contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { aborted, unless } from '../../std/async/timeout.ts'
import { Branches } from './branches.ts'
import { inTime, type TransactionClock } from '../clock.ts'
import type { Cutoff } from './cancellation.ts'
import { decideOwn } from './unconfirmed-commits.ts'
import type { PhaseTwo } from './phase-two.ts'
import type { Forgetter } from './decision-cleaner.ts'
import type { GidSource } from './gid.ts'
import type { CommitOptions, CommitReceipt, GlobalTransaction, PreparedTransaction } from '../global-transaction-contract.ts'
import type { CoordinatorLimits } from './options.ts'
import { type Plan, planCommit, type Protocol } from './planner.ts'
import type { LostCommits } from './unconfirmed-commits.ts'
import type { Deployment } from './deployment.ts'
import type { Failure, StatsBook } from './stats.ts'

/** What the coordinator shares with its transactions. */
export interface TransactionParts {
  readonly deployment: Deployment
  readonly limits: CoordinatorLimits
  readonly clock: TransactionClock
  readonly gids: GidSource
  readonly phaseTwo: PhaseTwo
  readonly forgetter: Forgetter
  readonly lostCommits: LostCommits
  readonly stats: StatsBook
  /** Gids of transactions under way here: recovery leaves them alone. */
  readonly live: Set<string>
}

export interface TransactionStart {
  readonly names: readonly string[]
  readonly gid: string
  readonly home: string | null
  readonly epochs: readonly PartitionEpoch[]
  readonly statementTimeoutMs: number
  readonly lockTimeoutMs: number | undefined
  /** Cut at the deadline, or when the caller gives up; its reason is thrown. */
  readonly cutoff: Cutoff
  readonly attempt: number
  readonly startedAt: number
  /** Called when the transaction has ended: the next one may run. */
  readonly onEnd: () => void
}

export class OpenTransaction implements GlobalTransaction {
  readonly gid: string
  readonly home: string | null
  readonly names: readonly string[]
  readonly #parts: TransactionParts
  readonly #start: TransactionStart
  readonly #branches: Branches
  /** Ends statements under way. Never fired once a decision may be on its way. */
  readonly #breaker = new AbortController()
  readonly #startedAt: number
  #state: 'open' | 'committing' | 'ended' = 'open'
  #prepareMs = 0
  #decideMs = 0
  #ending: Promise<void> | null = null
  /** Branches that are prepared or committed: `abort` does not undo them any more. */
  readonly #beyond = new Set<string>()
  /** Phase 2, if it began when home told how a lost commit had ended. */
  #finishing: Promise<boolean> | null = null

  constructor(parts: TransactionParts, start: TransactionStart) {
    this.#parts = parts
    this.#start = start
    this.gid = start.gid
    this.home = start.home
    this.names = start.names
    this.#startedAt = start.startedAt
    const { gid, epochs, statementTimeoutMs, lockTimeoutMs } = start
    const branchStart = { gid, epochs, statementTimeoutMs, lockTimeoutMs, signal: this.#breaker.signal }
    this.#branches = new Branches(parts.deployment, branchStart, start.names)
    parts.live.add(gid)
    start.cutoff.on(this.#onDeadline)
  }

  /** The first statement that failed, and has not been undone by a savepoint. */
  get vote(): unknown {
    return this.#branches.vote?.error
  }

  /** Cut at the deadline, or when the caller gives up. */
  get cutoff(): Cutoff {
    return this.#start.cutoff
  }

  /** The databases that were used so far. */
  get used(): string[] {
    return this.#branches.all().map((branch) => branch.participant)
  }

  database(name: string): Database {
    return this.#branches.database(name)
  }

  client(name: string): Promise<unknown> {
    return this.#branches.client(name)
  }

  async waitForRows(ms: number): Promise<void> {
    this.#mustBeOpen()
    await this.#branches.waitForRows(ms)
  }

  isBeginning(): boolean {
    return this.#branches.isBeginning
  }

  async savepoint(isOwn?: () => boolean): Promise<void> {
    this.#mustBeOpen()
    await this.#branches.savepoint(isOwn)
  }

  async rollbackToSavepoint(): Promise<void> {
    this.#mustBeOpen()
    await this.#branches.rollbackToSavepoint()
  }

  async releaseSavepoint(): Promise<void> {
    this.#mustBeOpen()
    await this.#branches.releaseSavepoint()
  }

  async check(): Promise<void> {
    this.#mustBeOpen()
    await this.#branches.check()
  }

  explain(): Plan {
    const { deployment } = this.#parts
    const branches = this.#branches.all().map(({ participant, wrote }) => {
      const { name, canPrepare, canDecide } = deployment.participant(participant)
      return { name, wrote, canPrepare, canDecide }
    })
    return planCommit({ branches, home: this.home, externalHome: this.#callerDecides })
  }

  async commit<T = undefined>(options: CommitOptions<T> = {}): Promise<CommitReceipt<T>> {
    checkNames('commit', options, ['decide'])
    const { decide } = options
    this.#mustBeOpen()
    this.#state = 'committing'
    await this.#branches.close()
    const plan = this.explain()
    const { vote } = this.#branches
    if (vote !== null) return this.#fail(this.#why(vote.error), plan, [{ participant: vote.participant, kind: 'statement' }])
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
      this.#ending = this.#undo(cause, plan, vote === null ? [] : [{ participant: vote.participant, kind: 'statement' }])
    }
    await this.#ending
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.abort()
  }

  readonly #onDeadline = (): void => {
    const { reason } = this.#start.cutoff
    this.#breaker.abort(reason)
    // A transaction of begin() may have been left by its caller.
    detach(this.abort(reason))
  }

  get #log(): DecisionLog | undefined {
    return this.home === null ? undefined : this.#parts.deployment.logs.get(this.home)
  }

  /** Whether the decision is a commit of the caller's own, which is made whatever was written. */
  get #callerDecides(): boolean {
    return this.home !== null && this.#parts.deployment.isExternal(this.home) && this.#log?.beginDecision === undefined
  }

  /** The `decide` of a log that stores decisions by itself. When it throws, everything is undone. */
  async #beginDecision<T>(plan: Plan): Promise<CommitOptions<T>['decide']> {
    try {
      const commit = await this.cutoff.unless(Promise.resolve(this.#log?.beginDecision?.(this.gid)))
      if (commit === aborted || commit === undefined) throw this.cutoff.reason
      return ({ participants }) => commit(participants) as Promise<T>
    } catch (error) {
      return this.#fail(error, plan, [])
    }
  }

  #mustBeOpen(): void {
    if (this.#state === 'open') return
    if (this.#start.cutoff.cut) throw this.#start.cutoff.reason
    throw new HeadraceError('transaction-closed', `The transaction '${this.gid}' has ended, or is being committed.`)
  }

  /** Phase 1. Throws when a branch votes to abort; then everything is undone. */
  async #prepare(plan: Plan): Promise<void> {
    const { clock } = this.#parts
    const from = clock.now()
    crashPoint('transaction.before-prepare')
    if (plan.prepare.length === 0 && !this.#start.cutoff.cut) return
    const votes = await Promise.allSettled(
      plan.prepare.map(async (name) => {
        await this.#branches.get(name)?.prepare()
        this.#beyond.add(name)
        crashPoint('transaction.between-prepares')
      }),
    )
    this.#prepareMs = clock.now() - from
    const failures = votes.flatMap((vote, index): Failure[] =>
      vote.status === 'rejected' ? [{ participant: plan.prepare[index] as string, kind: 'prepare' }] : [],
    )
    const no = votes.find((vote) => vote.status === 'rejected')
    if (no !== undefined) return this.#fail(this.#why(await this.#whyRefused(no.reason)), plan, failures, true)
    if (this.#start.cutoff.cut) return this.#fail(this.#start.cutoff.reason, plan, [], true)
  }

  /** Returns only when 'commit' is durable. */
  async #decide<T>(plan: Plan, decide: CommitOptions<T>['decide']): Promise<T | undefined> {
    const { clock, deployment } = this.#parts
    // From here on a deadline does not end anything any more.
    this.#start.cutoff.off(this.#onDeadline)
    const from = clock.now()
    const prepared: PreparedTransaction = { gid: this.gid, participants: plan.prepare }
    const decision: Decision = { ...prepared, verdict: 'commit', decidedAt: Date.now() }
    let decided: T | undefined
    crashPoint('transaction.before-decision')
    try {
      if (decide !== undefined) decided = await this.#answerOf(Promise.resolve(decide(prepared)))
      else if (plan.protocol === 'one-phase') await this.#branches.get(plan.commit as string)?.commit()
      else if (plan.home !== null) await (await this.#branches.begin(plan.home)).commit(decision)
      if (decide === undefined) this.#beyond.add(plan.commit ?? plan.home ?? '')
    } catch (error) {
      const culprit = plan.commit ?? plan.home
      const failures: Failure[] = culprit !== null && deployment.participants.has(culprit) ? [{ participant: culprit, kind: 'commit' }] : []
      const unknown = HeadraceError.is(error) && error.code === 'transaction-unknown'
      if (!unknown) return this.#fail(decide === undefined ? await this.#whyRefused(error) : error, plan, failures, true)
      // No branch is prepared, so home has no decision to ask for: only the caller can look at its own commit.
      if (decide !== undefined && plan.prepare.length === 0) {
        detach(this.#parts.lostCommits.start(this.gid, () => Promise.resolve('unknown')))
        return this.#fail(error, plan, [])
      }
      await this.#settle(plan, error, failures)
    }
    crashPoint('transaction.after-decision')
    this.#decideMs = clock.now() - from
    return decided
  }

  /** A `decide` that outlasts the transaction by `settleWaitMs` counts as a commit whose answer was lost. */
  async #answerOf<T>(deciding: Promise<T>): Promise<T> {
    const { clock, limits, phaseTwo } = this.#parts
    let answer = await this.cutoff.unless(deciding)
    if (answer === aborted)
      answer = await inTime<T | typeof aborted, typeof aborted>(clock, unless(deciding, phaseTwo.stopped), limits.settleWaitMs, aborted)
    if (answer !== aborted) return answer
    const { gid, home } = this
    throw new HeadraceError('transaction-unknown', `decide() of '${gid}' timed out.`, { details: { gid, home } })
  }

  /** Finds out how a commit ended whose connection was lost. Returns when it committed. */
  async #settle(plan: Plan, cause: unknown, failures: readonly Failure[]): Promise<void> {
    const { clock, limits, lostCommits } = this.#parts
    const settling = lostCommits.start(this.gid, () => this.#ask(plan))
    const end = await inTime(clock, settling, limits.settleWaitMs, 'unknown' as const)
    if (end === 'committed') {
      this.#beyond.add(plan.commit ?? plan.home ?? '')
      return
    }
    await this.#branches.abort(this.#beyond)
    if (end === 'aborted') {
      const lost = new HeadraceError('engine-unavailable', 'The connection was lost during the commit, and nothing was committed.', {
        cause,
      })
      throw this.#told(lost, plan, 'aborted', failures)
    }
    const unknown = new HeadraceError(
      'transaction-unknown',
      `It is not known yet how '${this.gid}' ended. Recovery determines the result when '${plan.commit ?? plan.home}' is available again.`,
      { details: { gid: this.gid, home: plan.home, participants: plan.prepare }, cause },
    )
    throw this.#told(unknown, plan, 'unknown', failures)
  }

  /** Asks until there is an answer, and ends the branches by it. */
  async #ask(plan: Plan): Promise<BranchEnd | 'unknown'> {
    const { phaseTwo, forgetter, gids, deployment } = this.#parts
    if (plan.protocol === 'one-phase') {
      const name = plan.commit as string
      const end = await phaseTwo.insist(name, () => deployment.participant(name).settle(this.gid))
      if (end === null) return 'unknown'
      if (end === 'committed') forgetter.add({ gid: this.gid, home: null, participants: [name] })
      this.#parts.live.delete(this.gid)
      return end
    }
    const log = plan.home === null ? undefined : deployment.logs.get(plan.home)
    const verdict = log === undefined ? null : await phaseTwo.insist(log.name, () => decideOwn(log, this.gid, plan.prepare))
    if (verdict === null) return 'unknown'
    if (verdict === 'lost') gids.renew()
    const ended = phaseTwo.finish({
      gid: this.gid,
      verdict: verdict === 'commit' ? 'commit' : 'abort',
      participants: plan.prepare,
      home: plan.home,
      forgetHome: verdict === 'commit',
    })
    this.#finishing = ended
    detach(ended.then(() => this.#parts.live.delete(this.gid)))
    return verdict === 'commit' ? 'committed' : verdict === 'abort' ? 'aborted' : 'unknown'
  }

  /** Phase 2: waits for it, but not for ever. */
  async #finish(plan: Plan): Promise<Pick<CommitReceipt<unknown>, 'finished' | 'finishing'>> {
    const { clock, phaseTwo, forgetter, limits, live } = this.#parts
    const alone = plan.protocol === 'one-phase' || plan.prepare.length === 0
    if (plan.commit !== null && alone) forgetter.add({ gid: this.gid, home: null, participants: [plan.commit] })
    const finishing = alone
      ? Promise.resolve(true)
      : (this.#finishing ??
        phaseTwo.finish({ gid: this.gid, verdict: 'commit', participants: plan.prepare, home: plan.home, forgetHome: true }))
    detach(finishing.then(() => live.delete(this.gid)))
    const [finished] = await Promise.all([
      alone ? finishing : inTime(clock, finishing, limits.phase2WaitMs, false),
      this.#branches.abort(this.#beyond),
    ])
    this.#told(null, plan, 'committed', [])
    return { finished, finishing }
  }

  /** The error is thrown, never returned: a promise would look at its `then`, and code of the user may throw anything. */
  async #fail(error: unknown, plan: Plan, failures: readonly Failure[], prepared = false): Promise<never> {
    await this.#undo(error, plan, failures, prepared)
    throw error
  }

  /** Undoes every branch. `prepared`: branches of the plan may be prepared. */
  async #undo(error: unknown, plan: Plan, failures: readonly Failure[], prepared = false): Promise<void> {
    const { clock, phaseTwo, limits, live } = this.#parts
    this.#breaker.abort(error)
    await this.#branches.abort(this.#beyond)
    // A prepare whose answer was lost may have happened, and its branch is not undone by its connection.
    const names = prepared ? plan.prepare : []
    const ending =
      names.length === 0
        ? Promise.resolve(true)
        : phaseTwo.finish({ gid: this.gid, verdict: 'abort', participants: names, home: plan.home, forgetHome: plan.home !== null })
    detach(ending.then(() => live.delete(this.gid)))
    if (names.length > 0) await inTime(clock, ending, limits.phase2WaitMs, false)
    this.#told(error, plan, 'aborted', failures)
  }

  /** A call that the cutoff has ended knows only that it was ended. */
  #why(error: unknown): unknown {
    return this.cutoff.cut ? this.cutoff.reason : error
  }

  /** The engine reports only a conflict; when recovery of another process decided first, the error should say so. */
  async #whyRefused(error: unknown): Promise<unknown> {
    const log = this.#log
    const decision = log === undefined ? null : await this.cutoff.unless(log.decision(this.gid)).catch(() => null)
    if (decision === aborted || decision?.verdict !== 'abort') return error
    return new HeadraceError('transaction-aborted', undefined, { details: { gid: this.gid }, cause: error })
  }

  #told<E>(error: E, plan: Plan, end: 'committed' | 'aborted' | 'unknown', failures: readonly Failure[]): E {
    this.#state = 'ended'
    this.#start.cutoff.off(this.#onDeadline)
    const { clock, deployment, stats } = this.#parts
    const { used } = this
    const protocol: Protocol | null = plan.protocol === 'unavailable' ? null : plan.protocol
    stats.attempt(used, protocol, end, failures, end === 'aborted' && failures.length === 0)
    tell('headrace:transaction', () => ({
      deployment: deployment.name,
      gid: this.gid,
      protocol: plan.protocol,
      end,
      branches: plan.prepare.length + (plan.commit === null ? 0 : 1),
      databases: used,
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
