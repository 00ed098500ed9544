/**
 * Lets recovery recognise a log that a transaction did not use. A missing decision means "undecided" only in the right
 * log. Another database, another etcd prefix, a new SQLite file and a restored backup lack the decision too.
 *
 * A *block* is a run of gids whose numbers differ only in their last three digits. A coordinator begins a new block every
 * minute. Before it prepares a branch, it stores the *registration* of the gid's block in the gid's log. A log without
 * that registration decides nothing for the gid. A copy of the log that is a minute older than the transaction is
 * therefore a wrong log too.
 *
 * A registration is stored as an abort decision, under a key that is no gid. Its list of participants begins with its
 * time, because a log of the user need not report `decidedAt`. Recovery deletes a registration after an hour, unless a
 * branch of its block is prepared. Deleting it too early only makes recovery stop, so no guarantee depends on a clock.
 */
import type { Decision, DecisionLog } from '../../databases/participant-contract.ts'
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { TransactionClock } from '../clock.ts'
import type { Deployment } from './deployment-databases.ts'
import { blockOf, type GidSource, parseGid, registeredHomeTag } from './global-transaction-id.ts'

const blockMs = 60_000
const retentionMs = 3_600_000
const pruneEveryMs = 600_000
const pruneRowsMax = 10_000
const cachedMax = 100
/** No deployment's name begins with a digit. */
const keyPrefix = '0_'

export const registrationKeyOf = (gid: string): string => keyPrefix + blockOf(gid)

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

/** Like `log.decideAbort`, but throws 'decision-log-differs'. */
export async function decideAbort(log: DecisionLog, gid: string, participants: readonly string[]): Promise<Decision> {
  await readDecision(log, gid)
  return log.decideAbort(gid, participants)
}

export class Registrations {
  readonly #deployment: Deployment
  readonly #gids: GidSource
  readonly #clock: TransactionClock
  readonly #retentionMs: number
  readonly #tags: ReadonlyMap<string, string>
  /** By key. A registration that has failed is removed. */
  readonly #stored = new Map<string, Promise<unknown>>()
  #blockStartedAt: number
  #prunedAt = -Infinity

  constructor(deployment: Deployment, gids: GidSource, clock: TransactionClock, timeoutMs: number) {
    this.#deployment = deployment
    this.#gids = gids
    this.#clock = clock
    this.#retentionMs = retentionMs + timeoutMs
    this.#tags = new Map([...deployment.logs.keys()].map((name) => [name, registeredHomeTag(name)]))
    this.#blockStartedAt = clock.now()
  }

  /** Returns a new gid that is decided in `home`. Pass it to `register` before one of its branches is prepared. */
  nextGid(home: string): string {
    const now = this.#clock.now()
    if (now - this.#blockStartedAt >= blockMs) {
      this.#gids.endBlock()
      this.#blockStartedAt = now
    }
    return this.#gids.next(this.#tags.get(home) as string)
  }

  register(home: string, gid: string): Promise<unknown> {
    const key = registrationKeyOf(gid)
    let stored = this.#stored.get(key)
    if (stored !== undefined) return stored
    const names = [...this.#deployment.participants.values()].filter((each) => each.canPrepare).map((each) => each.name)
    const store = async (): Promise<unknown> => this.#deployment.logs.get(home)?.decideAbort(key, [String(Date.now()), ...names])
    stored = store()
    stored.catch(() => this.#stored.delete(key))
    this.#stored.set(key, stored)
    dropOldest(this.#stored, cachedMax)
    return stored
  }

  /** Deletes the old registrations of all coordinators of the deployment, if that is due. Never rejects. */
  async prune(): Promise<void> {
    if (this.#clock.now() - this.#prunedAt < pruneEveryMs) return
    this.#prunedAt = this.#clock.now()
    await Promise.allSettled([...this.#deployment.logs.values()].map((log) => this.#pruneLog(log)))
  }

  async #pruneLog(log: DecisionLog): Promise<void> {
    const { participants, prefix } = this.#deployment
    const old = (await log.decisions(keyPrefix + prefix, pruneRowsMax)).filter(
      ({ participants: [time, ...names] }) =>
        Number(time) < Date.now() - this.#retentionMs && names.every((name) => participants.has(name)),
    )
    if (old.length === 0) return
    const names = new Set(old.flatMap((each) => each.participants.slice(1)))
    const prepared = await Promise.all([...names].map((name) => this.#deployment.participant(name).prepared(prefix)))
    const needed = new Set(prepared.flat().map(({ gid }) => registrationKeyOf(gid)))
    await log.forget(old.map(({ gid }) => gid).filter((key) => !needed.has(key)))
  }
}
