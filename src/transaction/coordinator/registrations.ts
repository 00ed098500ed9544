/**
 * Lets recovery recognise a log that a transaction did not use. A missing decision means "undecided" only in the right
 * log. Another database, another etcd prefix, a new SQLite file and a restored backup lack the decision too.
 *
 * A *block* is a run of gids whose numbers differ only in their last three digits. A coordinator begins a new block every
 * minute. Before it prepares a branch, it stores the *registration* of the gid's block in the gid's log. A log without
 * that registration decides nothing for the gid. A copy of the log that is a minute older than the transaction is
 * therefore a wrong log too.
 *
 * A registration is stored as an abort decision, under a key that is no gid. Any coordinator deletes it after 25 hours,
 * unless a branch of its block is prepared. Deleting it too early only makes recovery stop, so no guarantee depends on a clock.
 *
 * Two kinds of gids have no registration: those of version 0.4.0 and older, and those whose decision the caller stores,
 * because the caller's own transaction may lock that log. Recovery aborts such a transaction only in a log with a *trace*,
 * which is any row of the gid's series. Otherwise an operator must confirm the log. An old coordinator that crashes under
 * load leaves decisions as its trace. In a caller's log, a coordinator stores traces between its transactions, with keys
 * like those of registrations.
 */
import type { Decision, DecisionLog } from '../../databases/participant-contract.ts'
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Deployment } from './deployment-databases.ts'
import { blockOf, type GidSource, homeTag, parseGid, registeredHomeTag, seriesOf } from './global-transaction-id.ts'

const blockMs = 60_000
/** An hour more than the longest `timeoutMs`. */
const retentionMs = 25 * 3_600_000
/** The retention of a registration that names a database which this coordinator does not have, and so cannot check. */
const foreignRetentionMs = 30 * 24 * 3_600_000
const prunePageRows = 100
const cachedMax = 100
/** No deployment's name begins with a digit. */
const keyPrefix = '0_'

export const registrationKeyOf = (gid: string): string => keyPrefix + blockOf(gid)

/** Returns the deployment of a gid or of a registration's key, or undefined for any other text. */
export const deploymentOfKey = (key: string): string | undefined =>
  key.startsWith(keyPrefix) ? key.split('_')[1] : parseGid(key)?.deployment

export const isWrongLog = (error: unknown): error is HeadraceError => HeadraceError.is(error) && error.code === 'decision-log-differs'

/** Returns the gid's decision, or null if the transaction is undecided. Throws 'decision-log-differs'. */
export async function readDecision(log: DecisionLog, gid: string): Promise<Decision | null> {
  const decision = await log.decision(gid)
  if (decision !== null || parseGid(gid)?.home !== registeredHomeTag(log.name)) return decision
  if ((await log.decision(registrationKeyOf(gid))) !== null) return null
  throw new HeadraceError(
    'decision-log-differs',
    `'${log.name}' has no record of the coordinator of '${gid}', so it cannot decide that transaction. Its URL, path or prefix is wrong, or it was restored from a backup. Use the '${log.name}' that this coordinator used. If that is permanently lost, run headrace tx with only the other databases.`,
    { details: { gid, home: log.name } },
  )
}

export const needsTrace = ({ isOfApp }: Deployment, log: DecisionLog, gid: string): boolean =>
  isOfApp !== true && parseGid(gid)?.home === homeTag(log.name)

/** Throws 'decision-log-differs' if the gid needs a trace, and the log has none. */
export async function requireTrace(deployment: Deployment, log: DecisionLog, gid: string): Promise<void> {
  if (!needsTrace(deployment, log, gid)) return
  // Recovery stores a trace before it deletes the decisions, so they are read first.
  for (const prefix of ['', keyPrefix]) if ((await log.decisions(prefix + seriesOf(gid), 1)).length > 0) return
  throw new HeadraceError(
    'decision-log-differs',
    `'${log.name}' has no record of the coordinator of '${gid}', so recovery leaves that transaction prepared. Check the URL, path or prefix of '${log.name}'. If that coordinator used it, the transaction was never decided. Then resolve it with 'abort', which also confirms the log for the coordinator's other transactions.`,
    { details: { gid, home: log.name } },
  )
}

/** Keeps a trace of the gid's series in the log, when its decisions are deleted. */
export const storeTrace = (deployment: Deployment, log: DecisionLog, gid: string): Promise<Decision> =>
  log.decideAbort(`${keyPrefix}${seriesOf(gid)}0`, preparingNamesOf(deployment))

const preparingNamesOf = ({ participants }: Deployment): string[] =>
  [...participants.values()].filter((each) => each.canPrepare).map((each) => each.name)

/** Like `log.decideAbort`, but throws 'decision-log-differs'. */
export async function decideAbort(log: DecisionLog, gid: string, participants: readonly string[]): Promise<Decision> {
  await readDecision(log, gid)
  return log.decideAbort(gid, participants)
}

export class Registrations {
  readonly #deployment: Deployment
  readonly #gids: GidSource
  /** The home tags of the logs that get registrations, by name. */
  readonly #tags = new Map<string, string>()
  readonly #callerLogs: DecisionLog[] = []
  #tracedAt = 0
  #traces = 0
  readonly #storedKeys = new Set<string>()
  /** By the wall clock, which also advances while the machine is suspended. */
  #blockStartedAt = Date.now()

  constructor(deployment: Deployment, gids: GidSource) {
    this.#deployment = deployment
    this.#gids = gids
    for (const [name, log] of deployment.isOfApp === true ? [] : deployment.logs) {
      if (deployment.isExternal(name) && log.beginDecision === undefined) this.#callerLogs.push(log)
      else this.#tags.set(name, registeredHomeTag(name))
    }
  }

  /** Stores a trace in each log of the caller, at most once a minute. Returns null if none is due. Never rejects. */
  traceIfDue(): Promise<unknown> | null {
    if (this.#callerLogs.length === 0 || Math.abs(Date.now() - this.#tracedAt) < blockMs) return null
    this.#tracedAt = Date.now()
    const number = (++this.#traces).toString(36)
    const store = async (log: DecisionLog): Promise<void> => {
      const key = keyPrefix + this.#gids.series(homeTag(log.name)) + number
      await this.#prune(log, (await log.decideAbort(key, preparingNamesOf(this.#deployment))).decidedAt)
    }
    return Promise.allSettled(this.#callerLogs.map(store))
  }

  /** Returns a new gid that must be registered before it is prepared. Returns null if `home` gets no registrations. */
  nextGid(home: string): string | null {
    const tag = this.#tags.get(home)
    if (tag === undefined) return null
    const now = Date.now()
    if (Math.abs(now - this.#blockStartedAt) >= blockMs) {
      this.#gids.endBlock()
      this.#blockStartedAt = now
    }
    return this.#gids.next(tag)
  }

  /** Returns null if the registration is known to be stored. `waitMs` limits the wait for SQLite's write lock. */
  register(home: string, gid: string, waitMs: number): Promise<void> | null {
    const key = registrationKeyOf(gid)
    return this.#storedKeys.has(key) ? null : this.#store(this.#deployment.logs.get(home) as DecisionLog, key, waitMs)
  }

  async #store(log: DecisionLog, key: string, waitMs: number): Promise<void> {
    const { decidedAt } = await log.decideAbort(key, preparingNamesOf(this.#deployment), waitMs).catch((error: unknown) => {
      // The transaction itself has prepared nothing, so its result is known.
      const isUnknown = HeadraceError.is(error) && error.code === 'transaction-unknown'
      throw isUnknown ? new HeadraceError('engine-unavailable', `'${log.name}' has not confirmed a write.`, { cause: error }) : error
    })
    if (this.#storedKeys.has(key)) return
    this.#storedKeys.add(key)
    dropOldest(this.#storedKeys, cachedMax)
    detach(this.#prune(log, decidedAt).catch(() => undefined))
  }

  /** `now` comes from the log, like the times that it is compared with. */
  async #prune(log: DecisionLog, now: number): Promise<void> {
    const { participants, prefix } = this.#deployment
    let page: Decision[] = []
    // The oldest rows may all have to stay.
    for (let limit = prunePageRows; ; limit *= 2) {
      page = await log.decisions(keyPrefix + prefix, limit)
      if (page.length < limit || now - (page.at(-1) as Decision).decidedAt <= retentionMs) break
    }
    const old = page.filter(
      (each) => now - each.decidedAt > (each.participants.every((name) => participants.has(name)) ? retentionMs : foreignRetentionMs),
    )
    if (old.length === 0) return
    const prepared = await Promise.all([...participants.values()].filter((each) => each.canPrepare).map((each) => each.prepared(prefix)))
    // One trace of a series is enough.
    const lastTraces = new Map(old.map(({ gid }) => [seriesOf(gid), gid]))
    const keyFor = (gid: string) =>
      needsTrace(this.#deployment, log, gid) ? lastTraces.get(keyPrefix + seriesOf(gid)) : registrationKeyOf(gid)
    const needed = new Set(prepared.flat().map(({ gid }) => keyFor(gid)))
    await log.forget(old.map(({ gid }) => gid).filter((key) => !needed.has(key)))
  }
}
