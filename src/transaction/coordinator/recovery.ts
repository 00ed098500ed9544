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
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Decision, DecisionLog } from '../../databases/participant-contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Rounds } from '../../std/async/coalescer.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import type { TransactionClock } from '../clock.ts'
import type { Ending, PhaseTwo } from './phase-two.ts'
import type { Forgetter } from './decision-cleaner.ts'
import { type GidParts, type GidSource, parseGid, retirementGid } from './gid.ts'
import { askMarkers } from './markers.ts'
import type { CoordinatorLimits } from './options.ts'
import { Permits } from '../../std/async/semaphore.ts'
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

export interface RecoveryParts {
  readonly deployment: Deployment
  readonly limits: CoordinatorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  readonly gids: GidSource
  readonly phaseTwo: PhaseTwo
  readonly forgetter: Forgetter
  readonly live: ReadonlySet<string>
  readonly isRetired: (coordinator: GidParts) => boolean
}

interface Pass {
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
  readonly silent: Set<string>
  forgotten: number
}

/** What is remembered of a gid from pass to pass. Times are of the monotonic clock. */
interface Sighting {
  readonly firstAt: number
  /** The database that listed it last. */
  where: string
  /** When all branches of its decision had confirmed. */
  confirmedAt: number | null
}

/** A call that fails after so long was not refused: its database is silent. */
const silentMs = 500

/** The unfinished transactions of the open coordinators of this process, by deployment. */
const unfinishedTotals = new Totals()

export class Recovery {
  readonly #parts: RecoveryParts
  readonly #life = new Lifetime(() => new HeadraceError('stopping', 'The coordinator is closed.'))
  readonly #wakeup = new Wakeup()
  readonly #sightings = new Map<string, Sighting>()
  /** By log: how many of its decisions the last pass could not drop. */
  readonly #staying = new Map<string, number>()
  readonly #retired = new Set<string>()
  readonly #passes = new Rounds(() => this.#pass())
  readonly #countUnfinished: (count: number) => number
  #awayBefore: readonly string[] = []

  constructor(parts: RecoveryParts) {
    this.#parts = parts
    this.#countUnfinished = unfinishedTotals.contributor(parts.deployment.name)
    this.#life.atClose(() => this.#countUnfinished(0))
  }

  start(): void {
    detach(this.#run())
  }

  /** The next pass begins now. */
  soon(): void {
    this.#wakeup.wake()
  }

  /** Begins no call any more, and waits for those under way. */
  stop(): Promise<void> {
    return this.#life.close()
  }

  /** One pass that begins after this call; callers that come meanwhile share it. */
  pass(): Promise<RecoveryReport> {
    return this.#life.keep(this.#passes.next())
  }

  async #run(): Promise<void> {
    const { clock, limits, random } = this.#parts
    const { signal } = this.#life
    while (!signal.aborted) {
      await this.pass()
      // Databases that come and go wake recovery often: there is a pause all the same.
      await clock.pause(limits.finishBaseMs, signal)
      // Spread, so that nodes that start together do not all look at once.
      const ms = limits.recoveryIntervalMs * (0.75 + random() / 2)
      await this.#wakeup.wait({ signal, ms, pause: (...pause) => clock.pause(...pause) })
    }
  }

  async #pass(): Promise<RecoveryReport> {
    const { clock, phaseTwo, limits, deployment } = this.#parts
    const from = clock.now()
    const pass: Pass = {
      resolved: [],
      heuristics: [],
      waiting: [],
      homeless: [],
      away: {},
      seen: new Set(),
      unlisted: new Set(),
      silent: new Set(),
      forgotten: 0,
    }
    const calls = new Permits(limits.recoveryCallsMax)
    await this.#branches(pass, calls)
    await Promise.all([...deployment.logs.values()].map((log) => this.#decisions(log, pass, calls)))
    // The grace of a gid goes on while its database is away, or one that comes and goes would renew it for ever.
    for (const [gid, { where }] of this.#sightings) if (!pass.seen.has(gid) && !pass.unlisted.has(where)) this.#sightings.delete(gid)
    const away = Object.keys(pass.away)
    if (this.#awayBefore.some((name) => !away.includes(name))) this.soon()
    this.#awayBefore = away
    const { seen: _seen, unlisted: _unlisted, silent: _silent, ...report } = pass
    const now = clock.now()
    const doubted = [...pass.waiting, ...pass.homeless, ...pass.heuristics.map(({ gid }) => gid)]
    const oldestMs = doubted.reduce((ms, gid) => Math.max(ms, now - (this.#sightings.get(gid)?.firstAt ?? now)), 0)
    const unfinished = this.#countUnfinished(this.#life.isOver ? 0 : phaseTwo.unfinished)
    tell('headrace:recovery-pass', () => ({
      deployment: deployment.name,
      inDoubt: new Set(doubted).size,
      oldestMs,
      resolved: pass.resolved.length,
      heuristics: pass.heuristics.length,
      unfinished,
      away,
      ms: now - from,
    }))
    return { ...report, oldestMs }
  }

  /** Prepared branches, of all databases side by side. */
  async #branches(pass: Pass, calls: Permits): Promise<void> {
    const { live, deployment } = this.#parts
    const prepared = new Map<string, string[]>()
    await Promise.all(
      [...deployment.participants.values()].map(async ({ name, canPrepare }) => {
        if (!canPrepare) return
        const list = await this.#asked(name, pass, () => deployment.participant(name).prepared(deployment.prefix))
        if (list === undefined) pass.unlisted.add(name)
        for (const { gid } of list ?? []) prepared.set(gid, [...(prepared.get(gid) ?? []), name])
      }),
    )
    await Promise.all(
      [...prepared].map(([gid, names]) =>
        calls.use(async () => {
          const parts = parseGid(gid)
          // Other programs may use the prefix, and transactions that run here are not in doubt.
          if (parts === null || live.has(gid)) return
          const log = deployment.homeOf(parts)
          const { firstAt } = this.#see(gid, names[0] as string, pass)
          if (this.#life.isOver || this.#inGrace(firstAt, parts)) (log === null ? pass.homeless : pass.waiting).push(gid)
          else await this.#resolve(gid, log, names, pass)
        }),
      ),
    )
  }

  async #resolve(gid: string, log: DecisionLog | null, names: readonly string[], pass: Pass): Promise<void> {
    const decision = log === null ? undefined : await this.#decision(gid, log, names, pass)
    if (decision === null) return
    const verdict = decision?.verdict ?? (await askMarkers(this.#parts.deployment, gid, [...names, ...pass.silent]))
    if (verdict === null) {
      ;(log === null ? pass.homeless : pass.waiting).push(gid)
      return
    }
    crashPoint('recovery.after-decide')
    const end = verdict === 'commit' ? 'committed' : 'aborted'
    const home = decision === undefined ? null : (log?.name ?? null)
    await this.#confirm({ gid, verdict, participants: names, home, forgetHome: false }, pass, (participant) => {
      pass.resolved.push({ gid, participant, end })
    })
  }

  /** What holds for the gid; null when its branches have ended meanwhile, undefined when a database does not answer. */
  async #decision(gid: string, log: DecisionLog, names: readonly string[], pass: Pass): Promise<Decision | null | undefined> {
    const { deployment } = this.#parts
    const decision = await this.#asked(log.name, pass, () => log.decision(gid))
    if (decision !== null) return decision
    // It may have been decided, finished and dropped since the branches were listed.
    const lists = await Promise.all(names.map((name) => this.#asked(name, pass, () => deployment.participant(name).prepared(gid))))
    if (lists.includes(undefined)) return undefined
    if (!lists.some((list) => list?.some((each) => each.gid === gid))) return null
    // Home may have come back from a backup that is older than its decision.
    if ((await askMarkers(deployment, gid, [...names, ...pass.silent])) === 'commit')
      return { gid, verdict: 'commit', participants: names, decidedAt: Date.now() }
    crashPoint('recovery.before-decide')
    return this.#asked(log.name, pass, () => log.decideAbort(gid, names))
  }

  /** Ends branches as decided, side by side. True when all have confirmed. */
  async #confirm(ending: Ending, pass: Pass, onEnded: (participant: string) => void = () => undefined): Promise<boolean> {
    const { phaseTwo, deployment } = this.#parts
    const { gid, verdict, participants } = ending
    const ends = await Promise.all(
      participants.map(async (participant) => {
        if (!deployment.participants.has(participant)) return false
        const ended = await this.#asked(participant, pass, () => phaseTwo.endBranch(ending, participant))
        crashPoint('recovery.between-branches')
        if (ended === undefined) return false
        if (ended === 'heuristic') pass.heuristics.push({ gid, participant })
        else onEnded(participant)
        const end = ended === 'heuristic' ? 'heuristic' : verdict === 'commit' ? 'committed' : 'aborted'
        tell('headrace:recovery-branch', () => ({ deployment: deployment.name, gid, participant, end }))
        return ended === 'ended'
      }),
    )
    return ends.every(Boolean)
  }

  /** Decisions that stay come first in the list, so each page reaches beyond them. */
  async #decisions(log: DecisionLog, pass: Pass, calls: Permits): Promise<void> {
    const { limits, deployment } = this.#parts
    const staying = new Set<string>()
    for (let limit = limits.decisionsPageMax + (this.#staying.get(log.name) ?? 0); ; limit *= 2) {
      const page = await this.#asked(log.name, pass, () => log.decisions(deployment.prefix, limit))
      if (page === undefined) {
        pass.unlisted.add(log.name)
        return
      }
      const fresh = page.filter(({ gid }) => !staying.has(gid))
      const ends = await Promise.all(fresh.map((decision) => calls.use(() => this.#drop(decision, log, pass))))
      for (const [index, { gid }] of fresh.entries()) if (ends[index] === 'stays') staying.add(gid)
      if (page.length < limit || ends.includes('goes')) break
    }
    this.#staying.set(log.name, staying.size)
  }

  /** Confirms the branches of a decision that nobody here is working on, then drops it. 'goes': now, or after a grace. */
  async #drop({ gid, verdict, participants }: Decision, log: DecisionLog, pass: Pass): Promise<'stays' | 'goes'> {
    const { clock, forgetter, gids, limits, live } = this.#parts
    const parts = parseGid(gid)
    if (parts === null || parts.number === 0 || live.has(gid)) return 'stays'
    if (forgetter.has(gid)) return 'goes'
    const sighting = this.#see(gid, log.name, pass)
    const over = this.#isRetired(parts)
    const isKept = verdict === 'abort' && !over
    if (this.#inGrace(sighting.firstAt, parts)) return isKept ? 'stays' : 'goes'
    if (sighting.confirmedAt === null) {
      if (!(await this.#confirm({ gid, verdict, participants, home: log.name, forgetHome: false }, pass))) return 'stays'
      sighting.confirmedAt = clock.now()
    }
    if (isKept) return 'stays'
    if (!gids.made(parts) && !over) {
      // Its coordinator may be alive, and about to drop it itself.
      if (clock.now() - sighting.confirmedAt < limits.graceMs) return 'goes'
      if ((await this.#asked(log.name, pass, () => this.#retire(log, parts))) === undefined) return 'goes'
    }
    forgetter.add({ gid, home: log.name, participants })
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

  #see(gid: string, where: string, pass: Pass): Sighting {
    const sighting = this.#sightings.get(gid) ?? { firstAt: this.#parts.clock.now(), where, confirmedAt: null }
    sighting.where = where
    this.#sightings.set(gid, sighting)
    pass.seen.add(gid)
    return sighting
  }

  /** Only a gid of another coordinator has a grace. */
  #inGrace(firstAt: number, parts: GidParts): boolean {
    const { clock, gids, limits } = this.#parts
    return !gids.made(parts) && clock.now() - firstAt < limits.graceMs && !this.#isRetired(parts)
  }

  /** Code of the user: when it throws, it does not know. */
  #isRetired(parts: GidParts): boolean {
    try {
      return this.#parts.isRetired(parts)
    } catch {
      return false
    }
  }

  /** Undefined when the database does not answer; then the next pass asks again. */
  async #asked<T>(name: string, pass: Pass, call: () => Promise<T>): Promise<T | undefined> {
    if (pass.silent.has(name)) return undefined
    const { clock } = this.#parts
    const from = clock.now()
    try {
      this.#life.check()
      return await call()
    } catch (error) {
      pass.away[name] = error
      // A database that says that one branch is busy has answered.
      const isBusy = HeadraceError.is(error) && (error.code === 'sql-busy' || error.code === 'row-locked')
      if (!isBusy && clock.now() - from >= silentMs) pass.silent.add(name)
      return undefined
    }
  }
}
