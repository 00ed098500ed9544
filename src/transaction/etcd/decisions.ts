/**
 * The decisions of a coordinator in etcd: one key for each gid, and whoever creates the key decides.
 *
 * | key after `PREFIX` `decision/NAME/` | what |
 * |---|---|
 * | `gid/GID` | a decision, as JSON |
 * | `repeats` | written with a `forget` after a request was sent twice |
 * | `aborts` | written whenever an *abort* is dropped |
 *
 * A key that is dropped could be created again, so each write compares the revisions of the other two:
 *
 * - A request that had no answer may arrive when its transaction is over and forgotten. It finds
 *   `repeats` changed, and leaves no decision that nobody follows.
 * - A coordinator may stand still for weeks between prepare and commit, while recovery undoes its
 *   transaction and the *abort* is dropped. Its commit finds `aborts` changed since before the
 *   prepare, and is refused. So the clock only chooses when aborts go; no promise rests on it.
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
import { checkBounds, checkNames, numberOption } from '../../std/bounds.ts'
import { HeadraceError } from '../../std/errors.ts'
import { errorMessage, fieldOf } from '../../std/thrown.ts'

export interface EtcdDecisionsOptions extends EtcdConnectionOptions {
  /** How long an *abort* that recovery has decided is kept at least, in milliseconds; at twice that age it is dropped. Default: 7 days. */
  readonly abortMemoryMs?: number | undefined
}

/** Close it after the coordinators that use it. */
export interface EtcdDecisions extends DecisionLog, AsyncDisposable {
  close(): Promise<void>
}

const dayMs = 86_400_000
const boundTable = { abortMemoryMs: numberOption(7 * dayMs, 1_000, 365 * dayMs, 'How long an abort is kept at least.') }

/** Decisions that one transaction drops, beside its writes to the two other keys. */
const dropsMax = operationsMax - 2
/** Tries of one write that finds `repeats` changed. */
const triesMax = 10

/** The revisions of `repeats` and `aborts`. */
interface Marks {
  readonly repeats: bigint
  readonly aborts: bigint
}

/** A log of decisions on etcd: `createCoordinator({ logs: [etcdDecisions('quorum', { url })], home: 'quorum', … })`. */
export function etcdDecisions(name: string, options: EtcdDecisionsOptions = {}): EtcdDecisions {
  return new EtcdDecisionLog(name, options)
}

class EtcdDecisionLog implements EtcdDecisions {
  readonly name: string
  readonly #connection: EtcdConnection
  readonly #abortMemoryMs: number
  readonly #keys: { readonly gid: string; readonly repeats: string; readonly aborts: string }
  #marks: Marks | null = null
  /** The aborts that listings have found, with the time of each; and the revision of `aborts` at the last listing. */
  readonly #aborts = new Map<string, number>()
  #abortsListedAt = 0n
  /** How many writes may still be on their way, and how many of them a write to `repeats` has made void. */
  #strays = 0
  #voided = 0

  constructor(name: string, options: EtcdDecisionsOptions) {
    if (typeof name !== 'string' || !/^[\w-]{1,64}$/.test(name))
      throw new HeadraceError('option-invalid', 'The name of a log of decisions must be 1 to 64 letters, digits, dashes or underscores.')
    checkNames('etcdDecisions', options, [...etcdConnectionOptions, ...Object.keys(boundTable)])
    this.name = name
    this.#abortMemoryMs = checkBounds(boundTable, options).abortMemoryMs
    this.#connection = etcdConnection(options)
    const root = `${this.#connection.prefix}decision/${name}/`
    this.#keys = { gid: `${root}gid/`, repeats: `${root}repeats`, aborts: `${root}aborts` }
  }

  async beginDecision(gid: string): Promise<(participants: readonly string[]) => Promise<void>> {
    const { aborts } = this.#marks ?? (await this.#read('beginning a decision', [])).marks
    return (participants) => this.#commit({ gid, verdict: 'commit', participants, decidedAt: Date.now() }, aborts)
  }

  async decideAbort(gid: string, participants: readonly string[]): Promise<Decision> {
    // Recovery asks this before it drops the decisions of a dead coordinator, whose requests may be on their way.
    this.#strays += 1
    return (await this.#insert({ gid, verdict: 'abort', participants, decidedAt: Date.now() }, null, { wasRepeated: false })) as Decision
  }

  async decision(gid: string): Promise<Decision | null> {
    const { items } = await this.#read('reading a decision', [get(this.#keys.gid + gid)])
    return items[0] === undefined ? null : decisionOf(items[0])
  }

  async decisions(prefix: string, limit: number): Promise<Decision[]> {
    const from = this.#keys.gid + prefix
    const { items, marks } = await this.#read('listing decisions', [get(from, { end: endOf(from), limit, oldestFirst: true })])
    const decisions = items.map(decisionOf)
    if (decisions.length < limit) for (const gid of this.#aborts.keys()) if (gid.startsWith(prefix)) this.#aborts.delete(gid)
    for (const { gid, verdict, decidedAt } of decisions) if (verdict === 'abort') this.#aborts.set(gid, decidedAt)
    this.#abortsListedAt = marks.aborts
    return decisions
  }

  async forget(gids: readonly string[]): Promise<void> {
    for (let from = 0; from < gids.length; from += dropsMax) {
      await this.#drop(gids.slice(from, from + dropsMax), [])
    }
    await this.#dropOldAborts()
  }

  close(): Promise<void> {
    return this.#connection.close()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #commit(decision: Decision, aborts: bigint): Promise<void> {
    const { gid } = decision
    const sent = { wasRepeated: false }
    const unknown = (why: string, cause?: unknown): HeadraceError =>
      new HeadraceError('transaction-unknown', `It is not known whether etcd has the decision of '${gid}': ${why}`, {
        details: { gid, home: this.name },
        cause,
      })
    let holds: Decision | null
    try {
      holds = await this.#insert(decision, aborts, sent)
    } catch (error) {
      if (!sent.wasRepeated && !mayBeApplied(error)) throw error
      // A full etcd takes no abort either, so the branches would stay prepared. But it has answered, and can be read.
      const isOver = !sent.wasRepeated && failedFor('full', error)
      const found = isOver ? await this.decision(gid).catch(() => undefined) : undefined
      if (found === undefined) throw unknown(errorMessage(error), error)
      if (found === null) throw error
      holds = found
    }
    if (holds?.verdict === 'commit') return
    // The first request may have committed it, and recovery may have finished and dropped that since.
    if (sent.wasRepeated) throw unknown('an answer was lost.')
    const why =
      holds === null ? 'Old aborts were dropped from etcd while the transaction was prepared, so it is undone. Try again.' : undefined
    throw new HeadraceError('transaction-aborted', why, { details: { gid } })
  }

  /** The decision that holds; null when there is none, and `aborts` has another revision than this one. */
  async #insert(decision: Decision, aborts: bigint | null, sent: { wasRepeated: boolean }): Promise<Decision | null> {
    const key = this.#keys.gid + decision.gid
    for (let tries = 1; tries <= triesMax; tries++) {
      const comparisons = [when.revisionIs(key, 0n), when.revisionIs(this.#keys.repeats, this.#marks?.repeats ?? 0n)]
      if (aborts !== null) comparisons.push(when.revisionIs(this.#keys.aborts, aborts))
      const request = transaction(comparisons, [put(key, JSON.stringify(decision))], [...this.#getMarks(), get(key)])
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
      const { items, marks } = this.#take(answer.found)
      if (items[0] !== undefined) return decisionOf(items[0])
      if (aborts !== null && marks.aborts !== aborts) return null
    }
    throw new HeadraceError('engine-unavailable', `etcd has refused a decision ${triesMax} times, while other processes were recovering.`, {
      details: { mayBeApplied: false },
    })
  }

  /** Many at once and seldom, since it makes the transactions that are being prepared start over. */
  async #dropOldAborts(): Promise<void> {
    const olderThan = (ms: number): string[] => [...this.#aborts].flatMap(([gid, at]) => (Date.now() - at > ms ? [gid] : []))
    if (olderThan(2 * this.#abortMemoryMs).length === 0) return
    // Of several processes that have listed the same aborts, only the first drops them.
    await this.#drop(olderThan(this.#abortMemoryMs).slice(0, dropsMax), [when.revisionIs(this.#keys.aborts, this.#abortsListedAt)])
  }

  async #drop(gids: readonly string[], comparisons: readonly Buffer[]): Promise<void> {
    const strays = this.#strays
    const writes = gids.map((gid) => remove(this.#keys.gid + gid))
    if (strays > this.#voided) writes.push(put(this.#keys.repeats, ''))
    if (gids.some((gid) => this.#aborts.has(gid))) writes.push(put(this.#keys.aborts, ''))
    const { succeeded } = await this.#connection.call('dropping decisions', transaction(comparisons, writes))
    if (writes.length > gids.length) this.#marks = null
    if (!succeeded) return
    this.#voided = Math.max(this.#voided, strays)
    for (const gid of gids) this.#aborts.delete(gid)
  }

  #getMarks(): Buffer[] {
    return [get(this.#keys.repeats), get(this.#keys.aborts)]
  }

  async #read(what: string, gets: readonly Buffer[]): Promise<{ readonly items: readonly KeyValue[]; readonly marks: Marks }> {
    return this.#take((await this.#connection.call(what, transaction([], [...this.#getMarks(), ...gets]))).found)
  }

  /** Answers may overtake each other; marks that are too old cost a try, and no more. */
  #take([repeats, aborts, items = []]: readonly (readonly KeyValue[])[]): { readonly items: readonly KeyValue[]; readonly marks: Marks } {
    this.#marks = { repeats: repeats?.[0]?.revision ?? 0n, aborts: aborts?.[0]?.revision ?? 0n }
    return { items, marks: this.#marks }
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
