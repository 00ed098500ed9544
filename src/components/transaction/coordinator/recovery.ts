/**
 * Recovery ends the prepared branches that crashed coordinators left behind, and the branches that running coordinators
 * could not finish.
 *
 * Recovery skips the transactions that are running in this coordinator. It handles every other prepared branch of the
 * deployment as follows:
 * 1. The gid identifies the transaction's home. If home has a decision, recovery follows that decision.
 * 2. If home cannot provide the decision, recovery infers it from the commit markers of the other branches
 *    (`markers.ts`).
 * 3. If there is no decision, recovery inserts 'abort' under the decision's primary key. The first insert wins. Only
 *    after that insert is the branch rolled back. In a log that the transaction did not use, recovery decides nothing,
 *    and the branch stays prepared (`registrations.ts`).
 *
 * Step 3 can abort a transaction that a running coordinator was about to commit. The transaction is then rolled back in
 * all databases and retried. This is rare, because recovery ignores the branches of other coordinators for a grace
 * period of `graceMs`. No guarantee depends on that period, or on any clock.
 *
 * Recovery also deletes a decision once all of its branches have confirmed. The decision's coordinator may have lost
 * its connection during the commit in home, and may query the result later. It would mistake a missing decision for a
 * rollback. So before recovery deletes the first decision of another incarnation, it records in home that the
 * incarnation is retired. A coordinator that queries a result also checks for that record.
 *
 * An 'abort' that recovery decided for another coordinator is retained, as one row per transaction. That coordinator's
 * commit may still arrive, and must fail because a decision already exists. `isRetired` reports when such a commit can
 * no longer arrive.
 */
import { NamedSums } from '../../../std/collections/named-sums.ts'
import { publish } from '../../../std/diagnostics.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import type { Decision, DecisionLog, Participant } from '../../../databases/participant-contract.ts'
import { crashPoint } from '../../../std/crash-point.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import type { TransactionClock } from '../clock.ts'
import type { PhaseTwoTask, PhaseTwo } from './phase-two.ts'
import type { DecisionCleaner } from './decision-cleaner.ts'
import { type GidParts, type GidSource, parseGid, retirementGid } from './global-transaction-id.ts'
import { readVerdictFromMarkers } from './markers.ts'
import type { CoordinatorLimits } from './options.ts'
import { decideAbort, isOfOldRelease, isWrongLog, requireTrace } from './registrations.ts'
import { Semaphore } from '../../../std/async/semaphore.ts'
import type { Deployment } from './deployment-databases.ts'

export interface RecoveredBranch {
  readonly gid: string
  readonly participant: string
  readonly end: 'committed' | 'aborted'
}

export interface RecoveryReport {
  /** The branches that this recovery pass committed or rolled back. */
  readonly resolved: readonly RecoveredBranch[]
  /** The branches that were ended manually with a result that contradicts the decision. `doubts()` returns the details. */
  readonly heuristics: readonly { readonly gid: string; readonly participant: string }[]
  /**
   * The gids of prepared branches that are left for a later recovery pass, because they are in their grace period or
   * their home is unavailable.
   */
  readonly waiting: readonly string[]
  /**
   * The gids whose decision is unknown, because this process is not connected to their home and has read no commit
   * marker that proves the decision. Such a marker may still exist. Connect that home, or resolve these transactions
   * manually.
   */
  readonly homeless: readonly string[]
  /** The errors of the databases that did not respond, by database name. */
  readonly away: Readonly<Record<string, unknown>>
  /** The number of decisions that were queued for deletion because all of their branches have confirmed. */
  readonly forgotten: number
  /** The time since recovery first saw the oldest branch that is still in doubt, in milliseconds. */
  readonly oldestMs: number
}

export interface RecoveryDependencies {
  readonly deployment: Deployment
  readonly limits: CoordinatorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  readonly gids: GidSource
  readonly phaseTwo: PhaseTwo
  readonly decisionCleaner: DecisionCleaner
  readonly live: ReadonlySet<string>
  readonly isRetired: (coordinator: GidParts) => boolean
}

interface PassState {
  readonly databases: readonly Participant[]
  /** The wait for the markers of each other database. Null leaves that to the database's timeouts. */
  readonly markerMsMax: number | null
  readonly resolved: RecoveredBranch[]
  readonly heuristics: { gid: string; participant: string }[]
  readonly waiting: string[]
  readonly homeless: string[]
  readonly away: Record<string, unknown>
  /** The gids of all transactions in doubt that this recovery pass has seen. */
  readonly seen: Set<string>
  /** The databases whose prepared branches or decisions could not be listed in this recovery pass. */
  readonly unlisted: Set<string>
  /** The databases on which a call failed after a long wait. The pass skips them, so each delays the others only once. */
  readonly unresponsive: Set<string>
  forgotten: number
}

function newPass(databases: PassState['databases'], markerMsMax: PassState['markerMsMax']): PassState {
  const lists = { resolved: [], heuristics: [], waiting: [], homeless: [] }
  return { databases, markerMsMax, ...lists, away: {}, seen: new Set(), unlisted: new Set(), unresponsive: new Set(), forgotten: 0 }
}

/** What recovery remembers about a transaction from one pass to the next. Times come from the monotonic clock. */
interface Observation {
  readonly firstSeenAt: number
  /** The database or decision log in which recovery most recently found this transaction. */
  listedBy: string
  /** The time when all branches of the decided transaction had confirmed. Null until then. */
  confirmedAt: number | null
}

/** A database whose call fails after this long is unresponsive. A database that refuses a call fails faster. */
const unresponsiveMs = 500

/** The number of unfinished transactions per deployment, summed over all open coordinators in this process. */
const unfinishedTotals = new NamedSums()

export class Recovery {
  readonly #dependencies: RecoveryDependencies
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping', 'The coordinator is closed.'))
  readonly #wakeup = new Wakeup()
  readonly #observations = new Map<string, Observation>()
  /** For each decision log, the number of decisions that the last recovery pass could not delete. */
  readonly #retainedCounts = new Map<string, number>()
  readonly #retired = new Set<string>()
  readonly #passes = new Coalescer(() => this.#executePass())
  readonly #countUnfinished: (count: number) => number
  #previouslyUnavailable: readonly string[] = []
  #heuristicGids: readonly string[] = []
  #hasWarnedOfLog = false

  constructor(dependencies: RecoveryDependencies) {
    this.#dependencies = dependencies
    this.#countUnfinished = unfinishedTotals.contributor(dependencies.deployment.name)
    this.#lifetime.onClose(() => this.#countUnfinished(0))
  }

  start(): void {
    detach(this.#run())
  }

  wake(): void {
    this.#wakeup.wake()
  }

  /** Stops starting new database calls, and waits for the calls in flight. */
  stop(): Promise<void> {
    return this.#lifetime.close()
  }

  /** Resolves with the report of a pass that starts after this call. All calls before that start share the pass. */
  runPass(): Promise<RecoveryReport> {
    return this.#lifetime.track(this.#passes.run())
  }

  /** Resolves the branches in doubt in one database, independently of the regular passes, which wait for all databases. */
  async runOn(name: string): Promise<Pick<RecoveryReport, 'away'>> {
    const { deployment, limits } = this.#dependencies
    const pass = newPass([deployment.participant(name)], unresponsiveMs)
    await this.#lifetime.track(this.#recoverBranches(pass, new Semaphore(limits.recoveryCallsMax)))
    return pass
  }

  async #run(): Promise<void> {
    const { clock, limits, random } = this.#dependencies
    const { signal } = this.#lifetime
    while (!signal.aborted) {
      await this.runPass()
      // A database that keeps failing triggers recovery each time that it comes back. This pause applies even then.
      await clock.pause(limits.finishBaseMs, signal)
      // Add jitter, so that nodes that start together do not all poll the databases at the same time.
      const ms = limits.recoveryIntervalMs * (0.75 + random() / 2)
      await this.#wakeup.wait({ signal, ms, pause: (...pause) => clock.pause(...pause) })
    }
  }

  async #executePass(): Promise<RecoveryReport> {
    const { clock, phaseTwo, limits, deployment } = this.#dependencies
    const startedAt = clock.now()
    const pass = newPass([...deployment.participants.values()], null)
    const semaphore = new Semaphore(limits.recoveryCallsMax)
    await this.#recoverBranches(pass, semaphore)
    await Promise.all([...deployment.logs.values()].map((log) => this.#cleanUpDecisions(log, pass, semaphore)))
    // Remember when a gid was first seen, even while its database is unavailable. Otherwise a database that keeps
    // failing would forever restart the grace period.
    for (const [gid, { listedBy }] of this.#observations)
      if (!pass.seen.has(gid) && !pass.unlisted.has(listedBy)) this.#observations.delete(gid)
    const unavailable = Object.keys(pass.away)
    if (this.#previouslyUnavailable.some((name) => !unavailable.includes(name))) this.wake()
    this.#previouslyUnavailable = unavailable
    const { resolved, heuristics, waiting, homeless, away, forgotten } = pass
    const now = clock.now()
    const inDoubtGids = [...pass.waiting, ...pass.homeless, ...pass.heuristics.map(({ gid }) => gid)]
    const oldestMs = inDoubtGids.reduce((ms, gid) => Math.max(ms, now - (this.#observations.get(gid)?.firstSeenAt ?? now)), 0)
    const unfinished = this.#countUnfinished(this.#lifetime.isClosed ? 0 : phaseTwo.unfinished)
    publish('headrace:recovery-pass', () => ({
      deployment: deployment.name,
      inDoubt: new Set(inDoubtGids).size,
      oldestMs,
      resolved: pass.resolved.length,
      heuristics: pass.heuristics.length,
      unfinished,
      away: unavailable,
      ms: now - startedAt,
    }))
    this.#heuristicGids = pass.heuristics.map(({ gid }) => gid)
    return { resolved, heuristics, waiting, homeless, away, forgotten, oldestMs }
  }

  /** The gids of the transactions that the last completed pass found to have been ended by hand. */
  get heuristicGids(): readonly string[] {
    return this.#heuristicGids
  }

  async #recoverBranches(pass: PassState, semaphore: Semaphore): Promise<void> {
    const { live, deployment } = this.#dependencies
    const prepared = new Map<string, string[]>()
    await Promise.all(
      pass.databases.map(async ({ name, canPrepare }) => {
        if (!canPrepare) return
        const list = await this.#tryCall(name, pass, () => deployment.participant(name).prepared(deployment.prefix))
        if (list === undefined) pass.unlisted.add(name)
        for (const { gid } of list ?? []) prepared.set(gid, [...(prepared.get(gid) ?? []), name])
      }),
    )
    await Promise.all(
      [...prepared].map(([gid, names]) =>
        semaphore.use(async () => {
          const parts = parseGid(gid)
          // Other programs may use the same prefix. Transactions that are running in this coordinator are not in doubt.
          if (parts === null || live.has(gid)) return
          const log = deployment.homeOf(parts)
          const { firstSeenAt } = this.#observe(gid, names[0] as string, pass)
          if (this.#lifetime.isClosed || this.#isInGracePeriod(firstSeenAt, parts)) (log === null ? pass.homeless : pass.waiting).push(gid)
          else await this.#resolve(gid, log, names, pass)
        }),
      ),
    )
  }

  async #resolve(gid: string, log: DecisionLog | null, names: readonly string[], pass: PassState): Promise<void> {
    const decision = log === null ? undefined : await this.#findOrDecide(gid, log, names, pass)
    if (decision === null) return
    const verdict = decision?.verdict ?? (await this.#readMarkers(gid, names, pass))
    if (verdict === null) {
      ;(log === null ? pass.homeless : pass.waiting).push(gid)
      return
    }
    crashPoint('recovery.after-decide')
    const end = verdict === 'commit' ? 'committed' : 'aborted'
    const home = decision === undefined ? null : (log?.name ?? null)
    await this.#endBranches({ gid, verdict, participants: names, home, deleteDecision: false }, pass, (participant) => {
      pass.resolved.push({ gid, participant, end })
    })
  }

  /**
   * Returns the decision for the gid. If home has none, decides 'abort', unless a commit marker proves that the
   * transaction committed. Returns null if the branches have ended in the meantime, and undefined if a database does
   * not respond.
   */
  async #findOrDecide(gid: string, log: DecisionLog, names: readonly string[], pass: PassState): Promise<Decision | null | undefined> {
    const { deployment } = this.#dependencies
    const decision = await this.#tryCall(log.name, pass, () => log.decision(gid))
    if (decision !== null) return decision
    // Check that a branch is still prepared. The transaction may have been decided, finished and cleaned up since the branches were listed.
    const lists = await Promise.all(names.map((name) => this.#tryCall(name, pass, () => deployment.participant(name).prepared(gid))))
    if (lists.includes(undefined)) return undefined
    if (!lists.some((list) => list?.some((each) => each.gid === gid))) return null
    // Check the commit markers before aborting, because home may have been restored from a backup that is older than the decision.
    if ((await this.#readMarkers(gid, names, pass)) === 'commit')
      return { gid, verdict: 'commit', participants: names, decidedAt: Date.now() }
    if ((await this.#tryCall(log.name, pass, () => requireTrace(deployment, log, gid).then(() => true))) === undefined) return undefined
    crashPoint('recovery.before-decide')
    return this.#tryCall(log.name, pass, () => decideAbort(log, gid, names))
  }

  #readMarkers(gid: string, names: readonly string[], pass: PassState): Promise<Decision['verdict'] | null> {
    return readVerdictFromMarkers(this.#dependencies.deployment, gid, [...names, ...pass.unresponsive], pass.markerMsMax)
  }

  /** Returns true if all branches have confirmed. */
  async #endBranches(task: PhaseTwoTask, pass: PassState, onEnded: (participant: string) => void = () => undefined): Promise<boolean> {
    const { phaseTwo, deployment } = this.#dependencies
    const { gid, verdict, participants } = task
    const ends = await Promise.all(
      participants.map(async (participant) => {
        if (!deployment.participants.has(participant)) return false
        const ended = await this.#tryCall(participant, pass, () => phaseTwo.endBranch(task, participant))
        crashPoint('recovery.between-branches')
        if (ended === undefined) return false
        if (ended === 'heuristic') pass.heuristics.push({ gid, participant })
        else onEnded(participant)
        const end = ended === 'heuristic' ? 'heuristic' : verdict === 'commit' ? 'committed' : 'aborted'
        publish('headrace:recovery-branch', () => ({ deployment: deployment.name, gid, participant, end }))
        return ended === 'ended'
      }),
    )
    return ends.every(Boolean)
  }

  /**
   * A log lists its oldest decisions first, and these may all have to be retained. So the listing is repeated with a
   * larger limit until it also includes newer decisions.
   */
  async #cleanUpDecisions(log: DecisionLog, pass: PassState, semaphore: Semaphore): Promise<void> {
    const { limits, deployment } = this.#dependencies
    const retained = new Set<string>()
    for (let limit = limits.decisionsPageMax + (this.#retainedCounts.get(log.name) ?? 0); ; limit *= 2) {
      const page = await this.#tryCall(log.name, pass, () => log.decisions(deployment.prefix, limit))
      if (page === undefined) {
        pass.unlisted.add(log.name)
        return
      }
      const fresh = page.filter(({ gid }) => !retained.has(gid))
      const ends = await Promise.all(fresh.map((decision) => semaphore.use(() => this.#cleanUpDecision(decision, log, pass))))
      for (const [index, { gid }] of fresh.entries()) if (ends[index] === 'stays') retained.add(gid)
      if (page.length < limit || ends.includes('goes')) break
    }
    this.#retainedCounts.set(log.name, retained.size)
  }

  /**
   * Ensures that all branches of a decided transaction have ended, unless this coordinator is still working on the
   * transaction. Then queues the decision for deletion. Returns 'goes' if the decision is deleted now or after a grace
   * period, and 'stays' if it must be retained.
   */
  async #cleanUpDecision({ gid, verdict, participants }: Decision, log: DecisionLog, pass: PassState): Promise<'stays' | 'goes'> {
    const { clock, decisionCleaner, deployment, gids, limits, live } = this.#dependencies
    const parts = parseGid(gid)
    if (parts === null || parts.number === 0 || live.has(gid)) return 'stays'
    if (decisionCleaner.has(gid)) return 'goes'
    const observation = this.#observe(gid, log.name, pass)
    const isRetired = this.#isRetired(parts)
    const mustRetain = verdict === 'abort' && !isRetired
    if (this.#isInGracePeriod(observation.firstSeenAt, parts)) return mustRetain ? 'stays' : 'goes'
    if (observation.confirmedAt === null) {
      if (!(await this.#endBranches({ gid, verdict, participants, home: log.name, deleteDecision: false }, pass))) return 'stays'
      observation.confirmedAt = clock.now()
    }
    if (mustRetain) return 'stays'
    const mayBeRunning = !gids.isOwn(parts) && !isRetired
    // Wait for the grace period first. The coordinator that made the decision may be about to delete the decision itself.
    if (mayBeRunning && clock.now() - observation.confirmedAt < limits.graceMs) return 'goes'
    const mayBeLastTrace = verdict === 'commit' && isOfOldRelease(deployment, log, gid)
    if ((mayBeRunning || mayBeLastTrace) && (await this.#tryCall(log.name, pass, () => this.#retire(log, parts))) === undefined)
      return 'goes'
    decisionCleaner.add({ gid, home: log.name, participants })
    pass.forgotten += 1
    return 'goes'
  }

  async #retire(log: DecisionLog, parts: GidParts): Promise<true> {
    const name = retirementGid(parts)
    if (this.#retired.has(name)) return true
    const { verdict } = await log.decideAbort(name, [])
    if (verdict !== 'abort') throw new HeadraceError('internal', `The decision for '${name}' is to commit.`)
    this.#retired.add(name)
    return true
  }

  #observe(gid: string, listedBy: string, pass: PassState): Observation {
    const observation = this.#observations.get(gid) ?? { firstSeenAt: this.#dependencies.clock.now(), listedBy, confirmedAt: null }
    observation.listedBy = listedBy
    this.#observations.set(gid, observation)
    pass.seen.add(gid)
    return observation
  }

  /** Only the transactions of other coordinators have a grace period. */
  #isInGracePeriod(firstAt: number, parts: GidParts): boolean {
    const { clock, gids, limits } = this.#dependencies
    return !gids.isOwn(parts) && clock.now() - firstAt < limits.graceMs && !this.#isRetired(parts)
  }

  /** If the user's function throws, the coordinator is assumed not to be retired. */
  #isRetired(parts: GidParts): boolean {
    try {
      return this.#dependencies.isRetired(parts)
    } catch {
      return false
    }
  }

  /** Returns undefined if the call fails or the database is unresponsive. The next pass then retries. */
  async #tryCall<T>(name: string, pass: PassState, call: () => Promise<T>): Promise<T | undefined> {
    if (pass.unresponsive.has(name)) return undefined
    const { clock } = this.#dependencies
    const startedAt = clock.now()
    try {
      this.#lifetime.throwIfClosed()
      return await call()
    } catch (error) {
      pass.away[name] = error
      if (isWrongLog(error)) {
        if (!this.#hasWarnedOfLog) process.emitWarning(escapeForDisplay(error.message), { code: 'HEADRACE_WRONG_LOG' })
        this.#hasWarnedOfLog = true
        return undefined
      }
      // A database that reports a busy or locked branch has responded, so it does not count as unresponsive.
      const isBusy = HeadraceError.is(error) && (error.code === 'sql-busy' || error.code === 'row-locked')
      if (!isBusy && clock.now() - startedAt >= unresponsiveMs) pass.unresponsive.add(name)
      return undefined
    }
  }
}
