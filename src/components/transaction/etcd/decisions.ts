/**
 * Stores the commit decisions of a coordinator in etcd. Each gid has one key, and the first request that creates the
 * key decides the transaction.
 *
 * | key after `PREFIX` `decision/NAME/` | purpose |
 * |---|---|
 * | `gid/GID` | A decision, as JSON. |
 * | `registered/DEPLOYMENT` | The *usage key* of the deployment, written before it prepares its first branch. |
 * | `deployment/DEPLOYMENT` | The usage key for the gids of version 0.4.0 and older, which have no registration (`coordinator/registrations.ts`). |
 * | `repeats` | Written when `forget` deletes a decision for which a request may still arrive. |
 *
 * A log without the gid's usage key is another log, or has lost keys. So that log stores no decision for the gid, and
 * does not report it as undecided.
 *
 * No key expires by age. An *abort* decision blocks a late commit, or records that a coordinator incarnation is
 * retired. It is needed for as long as its coordinator may be running, and no clock can determine how long that is.
 *
 * A late or repeated request could recreate a deleted key. These invariants prevent that:
 *
 * - Each write is conditional on the revision of `repeats`, and a deletion changes that revision. A deletion skips the
 *   change only if the transaction was begun through this log object and all of its requests have received a response.
 * - A commit that may have been applied is never resent with a newer revision, because a missing key may mean that
 *   recovery has finished the transaction and deleted the key. The log reports the result as unknown, and the
 *   coordinator then queries it.
 */
import {
  type EtcdConnection,
  type EtcdConnectionOptions,
  etcdConnection,
  etcdConnectionOptions,
} from '../../../connections/etcd/connection.ts'
import { hasFailureReason, mayBeInFlight, mayBeApplied } from '../../../connections/etcd/errors.ts'
import { prefixEnd, get, type KeyValue, operationsMax, put, remove, transaction, when } from '../../../connections/etcd/requests.ts'
import type { Decision, DecisionLog } from '../../../databases/participant-contract.ts'
import { dropOldest } from '../../../std/collections/drop-oldest.ts'
import { checkNames } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../../std/errors/thrown-values.ts'
import { homeTag, parseGid, registeredHomeTag } from '../coordinator/global-transaction-id.ts'

export type EtcdDecisionsOptions = EtcdConnectionOptions

/** A log that stores commit decisions in etcd. Close it after closing the coordinators that use it. */
export interface EtcdDecisions extends DecisionLog, AsyncDisposable {
  /** The prefix of all etcd keys of this log. */
  readonly prefix: string
  /**
   * Returns true if the deployment has used this log. False proves that the deployment never prepared a transaction for
   * this log, with this prefix, in this etcd cluster.
   */
  wasUsedBy(deployment: string): Promise<boolean>
  close(): Promise<void>
}

/** One operation of an etcd transaction is reserved for writing `repeats`. */
const deletesMax = operationsMax - 1
/** An attempt to write a decision fails if `repeats` has changed in the meantime. */
const attemptsMax = 10
/** Deleting the decision of a forgotten gid changes `repeats`, which costs every other process one extra write attempt. */
const settledGidsMax = 20_000

/** The keys that a read returned, and the revision that `repeats` had at the same moment. */
interface ReadResult {
  readonly items: readonly KeyValue[]
  /** True if the read also asked for a usage key, and found it. */
  readonly isUsed: boolean
  readonly repeats: bigint
}

interface InsertResult {
  /** Null if etcd stores no decision, and refused the insert because `repeats` had changed. */
  readonly stored: Decision | null
  readonly wasRetried: boolean
}

/**
 * Creates a log that stores commit decisions in etcd.
 *
 * ```ts
 * await using quorum = etcdDecisions('quorum', { url: process.env.ETCD_URL })
 * await using coordinator = await createCoordinator({
 *   deployment: 'shop',
 *   databases: [warehouse, wallet],
 *   logs: [quorum],
 *   home: 'quorum',
 * })
 * ```
 */
export function etcdDecisions(name: string, options: EtcdDecisionsOptions = {}): EtcdDecisions {
  return new EtcdDecisionLog(name, options)
}

class EtcdDecisionLog implements EtcdDecisions {
  readonly name: string
  readonly prefix: string
  readonly #connection: EtcdConnection
  readonly #keys: Readonly<Record<'gid' | 'registered' | 'deployment' | 'repeats', string>>
  /** If this revision is out of date, the next write fails once and is retried. */
  #repeatsRevision = 0n
  /** The transactions that were begun through this object, and have no request in flight. */
  readonly #settledGids = new Set<string>()
  /** The usage keys that this object has written. None is written twice, because a lost usage key shows lost decisions. */
  readonly #usageKeys = new Set<string>()

  constructor(name: string, options: EtcdDecisionsOptions) {
    if (typeof name !== 'string' || !/^[\w-]{1,64}$/.test(name))
      throw new HeadraceError('option-invalid', 'The name of a decision log must be 1 to 64 letters, digits, dashes or underscores.')
    checkNames('etcdDecisions', options, etcdConnectionOptions)
    this.name = name
    this.#connection = etcdConnection(options)
    this.prefix = this.#connection.prefix
    const root = `${this.prefix}decision/${name}/`
    this.#keys = { gid: `${root}gid/`, registered: `${root}registered/`, deployment: `${root}deployment/`, repeats: `${root}repeats` }
  }

  async beginDecision(gid: string): Promise<(participants: readonly string[]) => Promise<void>> {
    const key = this.#usageKeyOf(gid) ?? this.#keys.deployment + (parseGid(gid)?.deployment ?? '')
    if (!this.#usageKeys.has(key)) await this.#writeUsageKey(key)
    this.#markSettled(gid)
    return (participants) => this.#commit({ gid, verdict: 'commit', participants, decidedAt: Date.now() })
  }

  async decideAbort(gid: string, participants: readonly string[]): Promise<Decision> {
    const decision: Decision = { gid, verdict: 'abort', participants, decidedAt: Date.now() }
    for (let attempt = 1; attempt <= attemptsMax; attempt++) {
      const { stored } = await this.#insert(decision, this.#repeatsRevision)
      if (stored !== null) return stored
    }
    throw contentionError()
  }

  async decision(gid: string): Promise<Decision | null> {
    return this.#decisionIn(gid, await this.#read('reading a decision', this.#getsOf(gid)))
  }

  async decisions(prefix: string, limit: number): Promise<Decision[]> {
    const from = this.#keys.gid + prefix
    const { items } = await this.#read('listing decisions', [get(from, { end: prefixEnd(from), limit, oldestFirst: true })])
    return items.map(parseDecision)
  }

  async forget(gids: readonly string[]): Promise<void> {
    for (let from = 0; from < gids.length; from += deletesMax) await this.#deleteBatch(gids.slice(from, from + deletesMax))
  }

  async wasUsedBy(deployment: string): Promise<boolean> {
    const gets = [get(this.#keys.deployment + deployment), get(this.#keys.registered + deployment)]
    const { items, isUsed } = await this.#read('looking for a deployment', gets)
    return items.length > 0 || isUsed
  }

  close(): Promise<void> {
    return this.#connection.close()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  /** Returns the gid's usage key, or null if the gid does not name this log as its home. */
  #usageKeyOf(gid: string): string | null {
    const { deployment, home } = parseGid(gid) ?? {}
    if (home === registeredHomeTag(this.name)) return this.#keys.registered + deployment
    return home === homeTag(this.name) ? this.#keys.deployment + deployment : null
  }

  #getsOf(gid: string): Buffer[] {
    const usageKey = this.#usageKeyOf(gid)
    return [get(this.#keys.gid + gid), ...(usageKey === null ? [] : [get(usageKey)])]
  }

  /** Interprets the response to `#getsOf`. Throws 'decision-log-differs'. */
  #decisionIn(gid: string, { items: [item], isUsed }: ReadResult): Decision | null {
    if (item !== undefined) return parseDecision(item)
    if (isUsed || this.#usageKeyOf(gid) === null) return null
    throw new HeadraceError(
      'decision-log-differs',
      `The log '${this.name}' with the prefix '${this.prefix}' has no record of the deployment of '${gid}', so it cannot decide that transaction. The etcd cluster or the prefix is wrong, or etcd has lost keys. Use the cluster and prefix of that coordinator. If its log is permanently lost, restart the coordinator, and run headrace tx with only the databases.`,
      { details: { gid, home: this.name } },
    )
  }

  async #writeUsageKey(key: string): Promise<void> {
    const repeats = get(this.#keys.repeats)
    const request = transaction([when.revisionIs(key, 0n)], [repeats, put(key, '')], [repeats])
    this.#applyReadResult((await this.#connection.call('beginning a decision', request)).found)
    this.#usageKeys.add(key)
  }

  async #commit(decision: Decision): Promise<void> {
    const { gid } = decision
    for (let attempt = 1; attempt <= attemptsMax; attempt++) {
      const repeats = this.#repeatsRevision
      const { stored, wasRetried } = await this.#insert(decision, repeats).catch((error: unknown) =>
        this.#resolveFailedCommit(gid, repeats, error),
      )
      if (!wasRetried) this.#markSettled(gid)
      if (stored?.verdict === 'commit') return
      if (wasRetried) throw this.#unknownResultError(gid, 'a response was lost.')
      if (stored !== null) throw new HeadraceError('transaction-aborted', undefined, { details: { gid } })
    }
    throw contentionError()
  }

  /**
   * Returns the decision if it can be read from etcd. Rethrows `error` only if the commit is not stored and never will
   * be. Otherwise throws 'transaction-unknown'.
   */
  async #resolveFailedCommit(gid: string, repeats: bigint, error: unknown): Promise<InsertResult> {
    if (!mayBeApplied(error) || fieldOf(error, 'code') === 'decision-log-differs') throw error
    // A full etcd would also refuse an abort decision, so the branches would stay prepared. But etcd has responded and
    // still serves reads, so read whether a decision is stored.
    const wasRejectedAsFull = hasFailureReason('full', error) && !mayBeInFlight(error)
    const found = wasRejectedAsFull ? await this.#read('reading a decision', [get(this.#keys.gid + gid)]).catch(() => undefined) : undefined
    if (found?.items[0] !== undefined) return { stored: parseDecision(found.items[0]), wasRetried: false }
    throw found?.repeats === repeats ? error : this.#unknownResultError(gid, errorMessage(error), error)
  }

  #unknownResultError(gid: string, reason: string, cause?: unknown): HeadraceError {
    return new HeadraceError('transaction-unknown', `It is not known whether etcd has the decision of '${gid}': ${reason}`, {
      details: { gid, home: this.name },
      cause,
    })
  }

  async #insert(decision: Decision, repeats: bigint): Promise<InsertResult> {
    const key = this.#keys.gid + decision.gid
    const comparisons = [when.revisionIs(key, 0n), when.revisionIs(this.#keys.repeats, repeats)]
    const usageKey = this.#usageKeyOf(decision.gid)
    if (usageKey !== null) comparisons.push(when.exists(usageKey))
    const request = transaction(comparisons, [put(key, JSON.stringify(decision))], [get(this.#keys.repeats), ...this.#getsOf(decision.gid)])
    this.#settledGids.delete(decision.gid)
    const { response, wasRetried } = await this.#connection.write('writing a decision', request)
    if (response.succeeded) return { stored: decision, wasRetried }
    const found = this.#applyReadResult(response.found)
    // An earlier attempt may have stored the decision before the keys were lost, so only a first attempt is refused for certain.
    return { stored: wasRetried && found.items.length === 0 ? null : this.#decisionIn(decision.gid, found), wasRetried }
  }

  #markSettled(gid: string): void {
    this.#settledGids.add(gid)
    dropOldest(this.#settledGids, settledGidsMax)
  }

  async #deleteBatch(gids: readonly string[]): Promise<void> {
    const mayBeResent = gids.some((gid) => !this.#settledGids.has(gid))
    const writes = gids.map((gid) => remove(this.#keys.gid + gid))
    if (mayBeResent) writes.push(put(this.#keys.repeats, ''))
    const { revision } = await this.#connection.call('dropping decisions', transaction([], writes))
    if (mayBeResent) this.#repeatsRevision = revision
    for (const gid of gids) this.#settledGids.delete(gid)
  }

  async #read(operation: string, gets: readonly Buffer[]): Promise<ReadResult> {
    return this.#applyReadResult((await this.#connection.call(operation, transaction([], [get(this.#keys.repeats), ...gets]))).found)
  }

  #applyReadResult([repeats, items = [], usageKeys = []]: readonly (readonly KeyValue[])[]): ReadResult {
    this.#repeatsRevision = repeats?.[0]?.revision ?? 0n
    return { items, isUsed: usageKeys.length > 0, repeats: this.#repeatsRevision }
  }
}

const contentionError = (): HeadraceError =>
  new HeadraceError('engine-unavailable', `etcd has refused a decision ${attemptsMax} times, while other processes were recovering.`, {
    details: { mayBeApplied: false },
  })

function parseDecision({ key, value }: KeyValue): Decision {
  let found: unknown = null
  try {
    found = JSON.parse(value.toString())
  } catch {
    // Invalid JSON is reported by the error below.
  }
  const [gid, verdict, participants] = ['gid', 'verdict', 'participants'].map((name) => fieldOf(found, name))
  if (typeof gid === 'string' && (verdict === 'commit' || verdict === 'abort') && Array.isArray(participants)) return found as Decision
  throw new HeadraceError('engine-failed', `The key ${JSON.stringify(key)} in etcd is not a decision. Give the log a prefix of its own.`)
}
