/**
 * The decisions of a coordinator in etcd: one key for each gid, and whoever creates the key decides.
 *
 * | key after `PREFIX` `decision/NAME/` | what |
 * |---|---|
 * | `gid/GID` | a decision, as JSON |
 * | `deployment/DEPLOYMENT` | written before a deployment prepares its first branch: a log without it is the wrong one |
 * | `repeats` | written with a `forget` of a decision for which a request may still come |
 *
 * Nothing is dropped by age: an *abort* refuses a commit, or says that an incarnation is over, for as long as
 * its coordinator may live, and no clock tells how long that is.
 *
 * A key that is dropped could be created again by a request that is late or repeated. What must hold:
 *
 * - Each write compares the revision of `repeats`, and a drop changes it. The only drop that need not is
 *   that of a transaction which was begun here, and whose requests all had their answer.
 * - A commit that may have been applied is never sent with a later revision: a missing key may mean that
 *   recovery has finished and dropped it. Its end is unknown here, and the coordinator asks.
 */
import {
  type EtcdConnection,
  type EtcdConnectionOptions,
  etcdConnection,
  etcdConnectionOptions,
} from '../../connections/etcd/connection.ts'
import { hasFailureReason, mayBeInFlight, mayBeApplied } from '../../connections/etcd/errors.ts'
import { prefixEnd, get, type KeyValue, operationsMax, put, remove, transaction, when } from '../../connections/etcd/requests.ts'
import type { Decision, DecisionLog } from '../../databases/participant-contract.ts'
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown.ts'
import { parseGid } from '../coordinator/gid.ts'

export type EtcdDecisionsOptions = EtcdConnectionOptions

/** Close it after the coordinators that use it. */
export interface EtcdDecisions extends DecisionLog, AsyncDisposable {
  /** What its keys start with. */
  readonly prefix: string
  /** False proves that no transaction of the deployment was prepared for this log, with this prefix, in this cluster. */
  wasUsedBy(deployment: string): Promise<boolean>
  close(): Promise<void>
}

/** Decisions that one transaction drops, beside its write to `repeats`. */
const deletesMax = operationsMax - 1
/** Tries of one write that finds `repeats` changed. */
const attemptsMax = 10
/** Gids that are remembered as answered. The drop of an older one costs each other process a try. */
const settledGidsMax = 20_000

/** Keys, and the revision of `repeats` at the same moment. */
interface ReadResult {
  readonly items: readonly KeyValue[]
  readonly repeats: bigint
}

/** What one request to create a key has found. */
interface InsertResult {
  /** Null when there is none, and `repeats` has changed. */
  readonly stored: Decision | null
  readonly wasRetried: boolean
}

/** A log of decisions on etcd: `createCoordinator({ logs: [etcdDecisions('quorum', { url })], home: 'quorum', … })`. */
export function etcdDecisions(name: string, options: EtcdDecisionsOptions = {}): EtcdDecisions {
  return new EtcdDecisionLog(name, options)
}

class EtcdDecisionLog implements EtcdDecisions {
  readonly name: string
  readonly prefix: string
  readonly #connection: EtcdConnection
  readonly #keys: { readonly gid: string; readonly deployment: string; readonly repeats: string }
  /** The revision of `repeats`, as last seen. One that is too old costs a try. */
  #repeatsRevision = 0n
  /** Gids that were begun here, and of which no request is on its way. */
  readonly #settledGids = new Set<string>()
  /** Deployments whose key this log has written or found. */
  readonly #deployments = new Set<string>()

  constructor(name: string, options: EtcdDecisionsOptions) {
    if (typeof name !== 'string' || !/^[\w-]{1,64}$/.test(name))
      throw new HeadraceError('option-invalid', 'The name of a decision log must be 1 to 64 letters, digits, dashes or underscores.')
    checkNames('etcdDecisions', options, etcdConnectionOptions)
    this.name = name
    this.#connection = etcdConnection(options)
    this.prefix = this.#connection.prefix
    const root = `${this.prefix}decision/${name}/`
    this.#keys = { gid: `${root}gid/`, deployment: `${root}deployment/`, repeats: `${root}repeats` }
  }

  async beginDecision(gid: string): Promise<(participants: readonly string[]) => Promise<void>> {
    const deployment = parseGid(gid)?.deployment ?? ''
    if (!this.#deployments.has(deployment)) await this.#registerDeployment(deployment)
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
    const { items } = await this.#read('reading a decision', [get(this.#keys.gid + gid)])
    return items[0] === undefined ? null : parseDecision(items[0])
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
    return (await this.#read('looking for a deployment', [get(this.#keys.deployment + deployment)])).items.length > 0
  }

  close(): Promise<void> {
    return this.#connection.close()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #registerDeployment(deployment: string): Promise<void> {
    const [key, repeats] = [this.#keys.deployment + deployment, get(this.#keys.repeats)]
    const request = transaction([when.revisionIs(key, 0n)], [repeats, put(key, '')], [repeats])
    this.#applyReadResult((await this.#connection.call('beginning a decision', request)).found)
    this.#deployments.add(deployment)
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

  /** Gives the decision if it can be read; throws the error itself only when the commit is not stored, and never will be. */
  async #resolveFailedCommit(gid: string, repeats: bigint, error: unknown): Promise<InsertResult> {
    if (!mayBeApplied(error)) throw error
    // A full etcd takes no abort either, so the branches would stay prepared. But it has answered, and can be read.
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
    const request = transaction(comparisons, [put(key, JSON.stringify(decision))], [get(this.#keys.repeats), get(key)])
    this.#settledGids.delete(decision.gid)
    const { response, wasRetried } = await this.#connection.write('writing a decision', request)
    if (response.succeeded) return { stored: decision, wasRetried }
    const [item] = this.#applyReadResult(response.found).items
    return { stored: item === undefined ? null : parseDecision(item), wasRetried }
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

  #applyReadResult([repeats, items = []]: readonly (readonly KeyValue[])[]): ReadResult {
    this.#repeatsRevision = repeats?.[0]?.revision ?? 0n
    return { items, repeats: this.#repeatsRevision }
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
    // Told below.
  }
  const [gid, verdict, participants] = ['gid', 'verdict', 'participants'].map((name) => fieldOf(found, name))
  if (typeof gid === 'string' && (verdict === 'commit' || verdict === 'abort') && Array.isArray(participants)) return found as Decision
  throw new HeadraceError('engine-failed', `The key ${JSON.stringify(key)} in etcd is not a decision. Give the log a prefix of its own.`)
}
