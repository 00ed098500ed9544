/**
 * Lets recovery recognise a log that a transaction did not use. A missing decision means "undecided" only in the right
 * log. Another database, another etcd prefix, a new SQLite file and a restored backup lack the decision too.
 *
 * A *block* is a run of gids whose numbers differ only in their last four digits. A coordinator begins a new block every
 * minute. Before it prepares a branch, it stores the *registration* of the gid's block in the gid's log. A log without
 * that registration decides nothing for the gid. A copy of the log that is a minute older than the transaction is
 * therefore a wrong log too.
 *
 * A registration is stored as an abort decision, under a key that is no gid. Any coordinator deletes it after 25 hours,
 * unless a branch of its block is prepared. Deleting it too early only makes recovery stop, so no guarantee depends on a clock.
 *
 * If the caller stores the decisions in a log, the caller's own transaction may lock that log. So a timer registers each
 * block there shortly before the block begins, and a commit has to do so only if the timer has failed.
 *
 * Version 0.4.0 and older stored no registrations. Recovery aborts such a transaction only in a log with a *trace* of its
 * coordinator: a decision to commit, or the record of its retirement. Otherwise an operator must confirm the log.
 */
import type { Decision, DecisionLog } from '../../../databases/participant-contract.ts'
import { dropOldest } from '../../../std/collections/drop-oldest.ts'
import { detach } from '../../../std/async/detach.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Deployment } from './deployment-databases.ts'
import { blockOf, type GidParts, type GidSource, homeTag, parseGid, registeredHomeTag, retirementGid } from './global-transaction-id.ts'

const blockMs = 60_000
/** An hour more than the longest `timeoutMs`. */
const retentionMs = 25 * 3_600_000
/** The retention of a registration that names a database which this coordinator does not have, and so cannot check. */
const foreignRetentionMs = 30 * 24 * 3_600_000
/** The next block is registered this long before the current block would end. */
const aheadMs = 10_000
/** The timer pauses while a log that hangs has left this many writes in flight. */
const timerWritesMax = 100
const traceRowsMax = 1_000
const prunePageRows = 100
/** More than the blocks of the retention time, so that no key is stored twice. A second write could vouch for a restored log. */
const cachedPerLogMax = 2_000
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

/** A standalone coordinator of this version prepares only gids with `registeredHomeTag`, so the plain tag shows an old release. */
export const isOfOldRelease = ({ isOfApp }: Deployment, log: DecisionLog, gid: string): boolean =>
  isOfApp !== true && parseGid(gid)?.home === homeTag(log.name)

/** Throws 'decision-log-differs' if the gid is of an old release, and the log has no trace of its coordinator. */
export async function requireTrace(deployment: Deployment, log: DecisionLog, gid: string): Promise<void> {
  if (!isOfOldRelease(deployment, log, gid)) return
  // An abort proves nothing, because an operator or an old release may have stored it in the wrong log.
  const rows = await log.decisions(gid.slice(0, gid.lastIndexOf('_') + 1), traceRowsMax)
  if (rows.some(({ verdict }) => verdict === 'commit')) return
  // A coordinator is retired before its decisions are deleted, so this read comes last.
  if ((await log.decision(retirementGid(parseGid(gid) as GidParts))) !== null) return
  throw new HeadraceError(
    'decision-log-differs',
    `'${gid}' is from Headrace 0.4.0 or older, and '${log.name}' has no record of its coordinator, so recovery leaves it prepared. Check the URL, path or prefix of '${log.name}'. If that coordinator used it, the transaction was never decided. Then resolve it with 'abort'.`,
    { details: { gid, home: log.name } },
  )
}

/** Like `log.decideAbort`, but throws 'decision-log-differs'. */
export async function decideAbort(log: DecisionLog, gid: string, participants: readonly string[]): Promise<Decision> {
  await readDecision(log, gid)
  return log.decideAbort(gid, participants)
}

export class Registrations {
  readonly #deployment: Deployment
  readonly #gids: GidSource
  readonly #closed: AbortSignal
  /** By the name of the log. */
  readonly #tags: ReadonlyMap<string, string>
  /** The names of the logs in which the caller stores the decisions. */
  readonly callerLogs: readonly string[]
  readonly #storedKeys = new Set<string>()
  /** The writes in flight to the caller's logs, by key. Such a log has no time limit of its own. */
  readonly #writes = new Map<string, Promise<void>>()
  /** By the wall clock, which also advances while the machine is suspended. */
  #blockStartedAt = Date.now()

  constructor(deployment: Deployment, gids: GidSource, closed: AbortSignal) {
    this.#deployment = deployment
    this.#gids = gids
    this.#closed = closed
    const logs = deployment.isOfApp === true ? [] : [...deployment.logs.values()]
    this.#tags = new Map(logs.map(({ name }) => [name, registeredHomeTag(name)]))
    this.callerLogs = logs.filter((log) => deployment.isExternal(log.name) && log.beginDecision === undefined).map(({ name }) => name)
  }

  /** Returns a new gid that must be registered before it is prepared. Returns null if `home` gets no registrations. */
  nextGid(home: string): string | null {
    const tag = this.#tags.get(home)
    if (tag === undefined) return null
    if (this.#blockAgeMs >= blockMs) this.#endBlock()
    return this.#gids.next(tag)
  }

  /** Registers the current block in the caller's logs, and moves to the next block when that is due. Never rejects. */
  async registerAhead(): Promise<void> {
    if (this.#blockAgeMs >= blockMs) this.#endBlock()
    const gidsOf = (blocksAhead: 0 | 1) =>
      this.callerLogs.map((name) => [name, this.#gids.peek(this.#tags.get(name) as string, blocksAhead)] as const)
    const isDue = (): boolean => this.#blockAgeMs >= blockMs - aheadMs
    if (this.#writes.size >= timerWritesMax) return
    const unsent = [...gidsOf(0), ...(isDue() ? gidsOf(1) : [])].filter(([, gid]) => !this.#writes.has(registrationKeyOf(gid)))
    await Promise.allSettled(unsent.map(async ([name, gid]) => this.register(name, gid)))
    if (isDue() && gidsOf(1).every(([, gid]) => this.#storedKeys.has(registrationKeyOf(gid)))) this.#endBlock()
  }

  get #blockAgeMs(): number {
    return Math.abs(Date.now() - this.#blockStartedAt)
  }

  #endBlock(): void {
    // The next block may have been registered ahead so long ago that an old backup has its registration, and the log no longer has.
    if (this.#blockAgeMs >= 2 * blockMs) this.#gids.endBlock()
    this.#gids.endBlock()
    this.#blockStartedAt = Date.now()
  }

  /** Returns null if the registration is known to be stored. `waitMs` limits the wait for SQLite's write lock. */
  register(home: string, gid: string, waitMs?: number): Promise<void> | null {
    const key = registrationKeyOf(gid)
    if (this.#storedKeys.has(key)) return null
    const store = (): Promise<void> => this.#store(this.#deployment.logs.get(home) as DecisionLog, key, waitMs)
    if (!this.callerLogs.includes(home)) return store()
    const write = this.#writes.getOrInsertComputed(key, () => store().finally(() => this.#writes.delete(key)))
    dropOldest(this.#writes, cachedPerLogMax)
    return write
  }

  async #store(log: DecisionLog, key: string, waitMs: number | undefined): Promise<void> {
    const names = [...this.#deployment.participants.values()].filter((each) => each.canPrepare).map((each) => each.name)
    const { decidedAt } = await log.decideAbort(key, names, waitMs).catch((error: unknown) => {
      // The transaction itself has prepared nothing, so its result is known.
      const isUnknown = HeadraceError.is(error) && error.code === 'transaction-unknown'
      throw isUnknown ? new HeadraceError('engine-unavailable', `'${log.name}' has not confirmed a write.`, { cause: error }) : error
    })
    if (this.#storedKeys.has(key)) return
    this.#storedKeys.add(key)
    dropOldest(this.#storedKeys, cachedPerLogMax * this.#tags.size)
    detach(this.#prune(log, decidedAt).catch(() => undefined))
  }

  /** `now` comes from the log, like the times that it is compared with. */
  async #prune(log: DecisionLog, now: number): Promise<void> {
    const { participants, prefix } = this.#deployment
    let page: Decision[] = []
    // The oldest rows may all have to stay.
    for (let limit = prunePageRows; ; limit *= 2) {
      this.#closed.throwIfAborted()
      page = await log.decisions(keyPrefix + prefix, limit)
      if (page.length < limit || now - (page.at(-1) as Decision).decidedAt <= retentionMs) break
    }
    const old = page.filter(
      (each) => now - each.decidedAt > (each.participants.every((name) => participants.has(name)) ? retentionMs : foreignRetentionMs),
    )
    if (old.length === 0) return
    const prepared = await Promise.all([...participants.values()].filter((each) => each.canPrepare).map((each) => each.prepared(prefix)))
    const needed = new Set(prepared.flat().map(({ gid }) => registrationKeyOf(gid)))
    this.#closed.throwIfAborted()
    const unneeded = old.map(({ gid }) => gid).filter((key) => !needed.has(key))
    if (unneeded.length > 0) await log.forget(unneeded)
  }
}
