/**
 * Recovery: ends what crashed coordinators left prepared, and what live ones
 * could not finish.
 *
 * For each prepared branch of the deployment, but for those of transactions that
 * run here:
 * 1. The gid names the home of the transaction. The decision there holds.
 * 2. Where home cannot tell, the markers of the other branches do (`markers.ts`).
 * 3. Without a decision, recovery inserts 'abort' under the same primary key.
 *    Whoever inserts first decides. Only then is the branch rolled back.
 *
 * A coordinator that is alive may lose a transaction so, just before it would
 * commit: the transaction is undone everywhere, and tried again. That is rare,
 * since recovery leaves the branches of others alone for `graceMs` first. No
 * promise rests on that time, or on any clock.
 *
 * Recovery also drops decisions whose branches have all confirmed. Their
 * coordinator may have lost its connection in the commit of home, and may come
 * back to ask how it ended; a missing decision would look like 'undone'. So before
 * recovery drops the first decision of another incarnation, it stores at home that
 * this incarnation is over, and whoever asks looks for that, too.
 *
 * An 'abort' that was decided for others is kept, a row for each transaction: their
 * commit may still arrive, and must find the decision taken. `isRetired` tells when
 * it cannot arrive any more.
 */
import { Totals } from '../../std/collections/totals.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Decision, DecisionLog } from '../../databases/participant-contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import type { TransactionClock } from '../clock.ts'
import type { PhaseTwoTask, PhaseTwo } from './phase-two.ts'
import type { DecisionCleaner } from './decision-cleaner.ts'
import { type GidParts, type GidSource, parseGid, retirementGid } from './gid.ts'
import { readVerdictFromMarkers } from './markers.ts'
import type { CoordinatorLimits } from './options.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import type { Deployment } from './deployment.ts'

export interface RecoveredBranch {
  readonly gid: string
  readonly participant: string
  readonly end: 'committed' | 'aborted'
}

export interface RecoveryReport {
  /** Branches that this pass has ended. */
  readonly resolved: readonly RecoveredBranch[]
  /** Branches that a person ended otherwise than decided; `doubts()` tells more. */
  readonly heuristics: readonly { readonly gid: string; readonly participant: string }[]
  /** Gids of prepared branches that are left for a later pass: in their grace, or their home is away. */
  readonly waiting: readonly string[]
  /** Gids whose home is not connected here, and whose other branches prove nothing: connect home, or decide by hand. */
  readonly homeless: readonly string[]
  /** Databases that did not answer, with the error. */
  readonly away: Readonly<Record<string, unknown>>
  /** Decisions whose branches have all confirmed, and that will be dropped. */
  readonly forgotten: number
  /** How long the oldest branch in doubt has been seen, in milliseconds. */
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
  readonly resolved: RecoveredBranch[]
  readonly heuristics: { gid: string; participant: string }[]
  readonly waiting: string[]
  readonly homeless: string[]
  readonly away: Record<string, unknown>
  /** Everything in doubt that this pass has seen. */
  readonly seen: Set<string>
  /** Databases whose branches or decisions could not be listed. */
  readonly unlisted: Set<string>
  /** Databases that have let a call wait in vain: this pass asks them no more, so that they hold the others up only once. */
  readonly unresponsive: Set<string>
  forgotten: number
}

/** What is remembered of a gid from pass to pass. Times are of the monotonic clock. */
interface Observation {
  readonly firstSeenAt: number
  /** The database that listed it last. */
  listedBy: string
  /** When all branches of its decision had confirmed. */
  confirmedAt: number | null
}

/** A call that fails after so long was not refused: its database is silent. */
const unresponsiveMs = 500

/** The unfinished transactions of the open coordinators of this process, by deployment. */
const unfinishedTotals = new Totals()

export class Recovery {
  readonly #dependencies: RecoveryDependencies
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping', 'The coordinator is closed.'))
  readonly #wakeup = new Wakeup()
  readonly #observations = new Map<string, Observation>()
  /** By log: how many of its decisions the last pass could not drop. */
  readonly #retainedCounts = new Map<string, number>()
  readonly #retired = new Set<string>()
  readonly #passes = new Coalescer(() => this.#executePass())
  readonly #countUnfinished: (count: number) => number
  #previouslyUnavailable: readonly string[] = []

  constructor(dependencies: RecoveryDependencies) {
    this.#dependencies = dependencies
    this.#countUnfinished = unfinishedTotals.contributor(dependencies.deployment.name)
    this.#lifetime.onClose(() => this.#countUnfinished(0))
  }

  start(): void {
    detach(this.#run())
  }

  /** The next pass begins now. */
  wake(): void {
    this.#wakeup.wake()
  }

  /** Begins no call any more, and waits for those under way. */
  stop(): Promise<void> {
    return this.#lifetime.close()
  }

  /** One pass that begins after this call; callers that come meanwhile share it. */
  runPass(): Promise<RecoveryReport> {
    return this.#lifetime.track(this.#passes.run())
  }

  async #run(): Promise<void> {
    const { clock, limits, random } = this.#dependencies
    const { signal } = this.#lifetime
    while (!signal.aborted) {
      await this.runPass()
      // Databases that come and go wake recovery often: there is a pause all the same.
      await clock.pause(limits.finishBaseMs, signal)
      // Spread, so that nodes that start together do not all look at once.
      const ms = limits.recoveryIntervalMs * (0.75 + random() / 2)
      await this.#wakeup.wait({ signal, ms, pause: (...pause) => clock.pause(...pause) })
    }
  }

  async #executePass(): Promise<RecoveryReport> {
    const { clock, phaseTwo, limits, deployment } = this.#dependencies
    const startedAt = clock.now()
    const pass: PassState = {
      resolved: [],
      heuristics: [],
      waiting: [],
      homeless: [],
      away: {},
      seen: new Set(),
      unlisted: new Set(),
      unresponsive: new Set(),
      forgotten: 0,
    }
    const semaphore = new Semaphore(limits.recoveryCallsMax)
    await this.#recoverBranches(pass, semaphore)
    await Promise.all([...deployment.logs.values()].map((log) => this.#cleanUpDecisions(log, pass, semaphore)))
    // The grace of a gid goes on while its database is away, or one that comes and goes would renew it for ever.
    for (const [gid, { listedBy }] of this.#observations)
      if (!pass.seen.has(gid) && !pass.unlisted.has(listedBy)) this.#observations.delete(gid)
    const unavailable = Object.keys(pass.away)
    if (this.#previouslyUnavailable.some((name) => !unavailable.includes(name))) this.wake()
    this.#previouslyUnavailable = unavailable
    const { seen: _seen, unlisted: _unlisted, unresponsive: _unresponsive, ...report } = pass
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
    return { ...report, oldestMs }
  }

  /** Prepared branches, of all databases side by side. */
  async #recoverBranches(pass: PassState, semaphore: Semaphore): Promise<void> {
    const { live, deployment } = this.#dependencies
    const prepared = new Map<string, string[]>()
    await Promise.all(
      [...deployment.participants.values()].map(async ({ name, canPrepare }) => {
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
          // Other programs may use the prefix, and transactions that run here are not in doubt.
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
    const verdict =
      decision?.verdict ?? (await readVerdictFromMarkers(this.#dependencies.deployment, gid, [...names, ...pass.unresponsive]))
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

  /** What holds for the gid; null when its branches have ended meanwhile, undefined when a database does not answer. */
  async #findOrDecide(gid: string, log: DecisionLog, names: readonly string[], pass: PassState): Promise<Decision | null | undefined> {
    const { deployment } = this.#dependencies
    const decision = await this.#tryCall(log.name, pass, () => log.decision(gid))
    if (decision !== null) return decision
    // It may have been decided, finished and dropped since the branches were listed.
    const lists = await Promise.all(names.map((name) => this.#tryCall(name, pass, () => deployment.participant(name).prepared(gid))))
    if (lists.includes(undefined)) return undefined
    if (!lists.some((list) => list?.some((each) => each.gid === gid))) return null
    // Home may have come back from a backup that is older than its decision.
    if ((await readVerdictFromMarkers(deployment, gid, [...names, ...pass.unresponsive])) === 'commit')
      return { gid, verdict: 'commit', participants: names, decidedAt: Date.now() }
    crashPoint('recovery.before-decide')
    return this.#tryCall(log.name, pass, () => log.decideAbort(gid, names))
  }

  /** Ends branches as decided, side by side. True when all have confirmed. */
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

  /** Decisions that stay come first in the list, so each page reaches beyond them. */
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

  /** Confirms the branches of a decision that nobody here is working on, then drops it. 'goes': now, or after a grace. */
  async #cleanUpDecision({ gid, verdict, participants }: Decision, log: DecisionLog, pass: PassState): Promise<'stays' | 'goes'> {
    const { clock, decisionCleaner, gids, limits, live } = this.#dependencies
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
    if (!gids.isOwn(parts) && !isRetired) {
      // Its coordinator may be alive, and about to drop it itself.
      if (clock.now() - observation.confirmedAt < limits.graceMs) return 'goes'
      if ((await this.#tryCall(log.name, pass, () => this.#retire(log, parts))) === undefined) return 'goes'
    }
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

  /** Only a gid of another coordinator has a grace. */
  #isInGracePeriod(firstAt: number, parts: GidParts): boolean {
    const { clock, gids, limits } = this.#dependencies
    return !gids.isOwn(parts) && clock.now() - firstAt < limits.graceMs && !this.#isRetired(parts)
  }

  /** Code of the user: when it throws, it does not know. */
  #isRetired(parts: GidParts): boolean {
    try {
      return this.#dependencies.isRetired(parts)
    } catch {
      return false
    }
  }

  /** Undefined when the database does not answer; then the next pass asks again. */
  async #tryCall<T>(name: string, pass: PassState, call: () => Promise<T>): Promise<T | undefined> {
    if (pass.unresponsive.has(name)) return undefined
    const { clock } = this.#dependencies
    const startedAt = clock.now()
    try {
      this.#lifetime.throwIfClosed()
      return await call()
    } catch (error) {
      pass.away[name] = error
      // A database that says that one branch is busy has answered.
      const isBusy = HeadraceError.is(error) && (error.code === 'sql-busy' || error.code === 'row-locked')
      if (!isBusy && clock.now() - startedAt >= unresponsiveMs) pass.unresponsive.add(name)
      return undefined
    }
  }
}
