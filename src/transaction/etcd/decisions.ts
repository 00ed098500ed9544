/**
 * The decisions of a coordinator in etcd: one key for each gid, and whoever creates the key decides.
 *
 * | key after `PREFIX` `decision/NAME/` | what |
 * |---|---|
 * | `gid/GID` | a decision, as JSON |
 * | `repeats` | written with a `forget` after a request was sent twice |
 *
 * Nothing is dropped by age: an *abort* refuses a commit, or says that an incarnation is over, for as long as
 * its coordinator may live, and no clock tells how long that is.
 *
 * A key that is dropped could be created again by a request that had no answer, and arrives when its
 * transaction is over. So each write compares the revision of `repeats`.
 */
import {
  type EtcdConnection,
  type EtcdConnectionOptions,
  etcdConnection,
  etcdConnectionOptions,
} from '../../connections/etcd/connection.ts'
import { failedFor, isUnanswered, mayBeApplied } from '../../connections/etcd/errors.ts'
import { endOf, get, type KeyValue, operationsMax, put, remove, transaction, when } from '../../connections/etcd/requests.ts'
import type { Decision, DecisionLog } from '../../databases/participant-contract.ts'
import { checkNames } from '../../std/bounds.ts'
import { HeadraceError } from '../../std/errors.ts'
import { errorMessage, fieldOf } from '../../std/thrown.ts'

export type EtcdDecisionsOptions = EtcdConnectionOptions

/** Close it after the coordinators that use it. */
export interface EtcdDecisions extends DecisionLog, AsyncDisposable {
  close(): Promise<void>
}

/** Decisions that one transaction drops, beside its write to `repeats`. */
const dropsMax = operationsMax - 1
/** Tries of one write that finds `repeats` changed. */
const triesMax = 10

/** Keys, and the revision of `repeats` at the same moment. */
interface Found {
  readonly items: readonly KeyValue[]
  readonly repeats: bigint
}

/** A log of decisions on etcd: `createCoordinator({ logs: [etcdDecisions('quorum', { url })], home: 'quorum', … })`. */
export function etcdDecisions(name: string, options: EtcdDecisionsOptions = {}): EtcdDecisions {
  return new EtcdDecisionLog(name, options)
}

class EtcdDecisionLog implements EtcdDecisions {
  readonly name: string
  readonly #connection: EtcdConnection
  readonly #keys: { readonly gid: string; readonly repeats: string }
  /** The revision of `repeats`, as last seen. One that is too old costs a try. */
  #repeats: bigint | null = null
  /** How many writes may still be on their way, and how many of them a write to `repeats` has made void. */
  #strays = 0
  #voided = 0

  constructor(name: string, options: EtcdDecisionsOptions) {
    if (typeof name !== 'string' || !/^[\w-]{1,64}$/.test(name))
      throw new HeadraceError('option-invalid', 'The name of a log of decisions must be 1 to 64 letters, digits, dashes or underscores.')
    checkNames('etcdDecisions', options, etcdConnectionOptions)
    this.name = name
    this.#connection = etcdConnection(options)
    const root = `${this.#connection.prefix}decision/${name}/`
    this.#keys = { gid: `${root}gid/`, repeats: `${root}repeats` }
  }

  async beginDecision(gid: string): Promise<(participants: readonly string[]) => Promise<void>> {
    if (this.#repeats === null) await this.#read('beginning a decision', [])
    return (participants) => this.#commit({ gid, verdict: 'commit', participants, decidedAt: Date.now() })
  }

  async decideAbort(gid: string, participants: readonly string[]): Promise<Decision> {
    // Recovery asks this before it drops the decisions of a dead coordinator, whose requests may be on their way.
    this.#strays += 1
    return this.#insert({ gid, verdict: 'abort', participants, decidedAt: Date.now() }, { wasRepeated: false })
  }

  async decision(gid: string): Promise<Decision | null> {
    const { items } = await this.#read('reading a decision', [get(this.#keys.gid + gid)])
    return items[0] === undefined ? null : decisionOf(items[0])
  }

  async decisions(prefix: string, limit: number): Promise<Decision[]> {
    const from = this.#keys.gid + prefix
    const { items } = await this.#read('listing decisions', [get(from, { end: endOf(from), limit, oldestFirst: true })])
    return items.map(decisionOf)
  }

  async forget(gids: readonly string[]): Promise<void> {
    for (let from = 0; from < gids.length; from += dropsMax) await this.#drop(gids.slice(from, from + dropsMax))
  }

  close(): Promise<void> {
    return this.#connection.close()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #commit(decision: Decision): Promise<void> {
    const { gid } = decision
    const sent = { wasRepeated: false }
    const unknown = (why: string, cause?: unknown): HeadraceError =>
      new HeadraceError('transaction-unknown', `It is not known whether etcd has the decision of '${gid}': ${why}`, {
        details: { gid, home: this.name },
        cause,
      })
    let holds: Decision
    try {
      holds = await this.#insert(decision, sent)
    } catch (error) {
      if (!sent.wasRepeated && !mayBeApplied(error)) throw error
      // A full etcd takes no abort either, so the branches would stay prepared. But it has answered, and can be read.
      const isOver = !sent.wasRepeated && failedFor('full', error)
      const found = isOver ? await this.decision(gid).catch(() => undefined) : undefined
      if (found === undefined) throw unknown(errorMessage(error), error)
      if (found === null) throw error
      holds = found
    }
    if (holds.verdict === 'commit') return
    // The first request may have committed it, and recovery may have finished and dropped that since.
    if (sent.wasRepeated) throw unknown('an answer was lost.')
    throw new HeadraceError('transaction-aborted', undefined, { details: { gid } })
  }

  /** Gives the decision that holds. */
  async #insert(decision: Decision, sent: { wasRepeated: boolean }): Promise<Decision> {
    const key = this.#keys.gid + decision.gid
    for (let tries = 1; tries <= triesMax; tries++) {
      const comparisons = [when.revisionIs(key, 0n), when.revisionIs(this.#keys.repeats, this.#repeats ?? 0n)]
      const request = transaction(comparisons, [put(key, JSON.stringify(decision))], [get(this.#keys.repeats), get(key)])
      const stray = (): void => {
        sent.wasRepeated = true
        this.#strays += 1
      }
      const { answer, wasRepeated } = await this.#connection.write('writing a decision', request).catch((error: unknown) => {
        if (isUnanswered(error)) stray()
        throw error
      })
      if (wasRepeated) stray()
      if (answer.succeeded) return decision
      const { items } = this.#take(answer.found)
      if (items[0] !== undefined) return decisionOf(items[0])
    }
    throw new HeadraceError('engine-unavailable', `etcd has refused a decision ${triesMax} times, while other processes were recovering.`, {
      details: { mayBeApplied: false },
    })
  }

  async #drop(gids: readonly string[]): Promise<void> {
    const strays = this.#strays
    const writes = gids.map((gid) => remove(this.#keys.gid + gid))
    if (strays > this.#voided) writes.push(put(this.#keys.repeats, ''))
    const { revision } = await this.#connection.call('dropping decisions', transaction([], writes))
    if (writes.length > gids.length) this.#repeats = revision
    this.#voided = Math.max(this.#voided, strays)
  }

  async #read(what: string, gets: readonly Buffer[]): Promise<Found> {
    return this.#take((await this.#connection.call(what, transaction([], [get(this.#keys.repeats), ...gets]))).found)
  }

  #take([repeats, items = []]: readonly (readonly KeyValue[])[]): Found {
    this.#repeats = repeats?.[0]?.revision ?? 0n
    return { items, repeats: this.#repeats }
  }
}

function decisionOf({ key, value }: KeyValue): Decision {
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
