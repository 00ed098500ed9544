/**
 * The watchers of one query and key in one edge. The group polls the owner for all of them, and keeps only the newest result.
 *
 * Invariants:
 * - The group has one poll at a time, and each reply is at least as new as the moment of its poll. So results arrive in
 *   order, whichever owner replies.
 * - A new watcher gets only a result that the owner has reported as current after the watcher arrived. The watcher may
 *   have seen a newer result on another node, or may just have changed the data itself.
 */
import type { QueryMessage, WatchRequest } from '../link/contract.ts'
import type { WatchReply } from '../link/watch-contract.ts'
import { backoffMs } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import { type HeadraceError, headraceErrorOf } from '../std/errors/errors.ts'
import { isCallerError, isQueryRejection, type Result } from './contract.ts'
import { type Pacer, quietMs, requestCostMs, type TaskQueue } from './pacer.ts'

/** The maximum number of watchers that one task writes to, and the maximum total length of what it writes. */
const writesPerTaskMax = 64
const lengthPerTaskMax = 1024 * 1024
const retryBaseMs = 50
const retryMaxMs = 1_000
/** If polls have failed for this long, the watchers get the error, and can try another node. */
const failingMsMax = 3_000

/** What a watcher remembers of the last result that it was sent. The result itself can then be freed. */
export interface Version {
  readonly digest: string
  /** The time of the commit that changed the result, on the monotonic clock. */
  replacedAt: number
}

export interface Member {
  readonly message: QueryMessage
  /** Sends the result if the watcher lacks it and can take it, and then returns true. */
  offer(result: Result, version: Version, now: number): boolean
  end(error: HeadraceError): void
}

export interface GroupDependencies {
  readonly watch: WatchRequest
  readonly lifetime: Lifetime
  readonly pacer: Pacer
  readonly tasks: TaskQueue
  readonly onEmpty: (group: WatcherGroup) => void
}

export class WatcherGroup {
  readonly key: string
  readonly query: string
  readonly #dependencies: GroupDependencies
  readonly #joining = new Set<Member>()
  readonly #members = new Set<Member>()
  #newest: { readonly result: Result; readonly version: Version } | null = null
  #resultId: string | undefined
  #poll: { readonly waits: boolean; readonly cancellation: AbortController } | null = null
  #failures = 0
  #failingSince = 0
  /** Writes go round the members. A newer result continues from the same place, so that the last members get their turn. */
  #cursor: Iterator<Member, undefined> | null = null
  #unvisited = 0

  constructor(key: string, query: string, dependencies: GroupDependencies) {
    this.key = key
    this.query = query
    this.#dependencies = dependencies
  }

  get size(): number {
    return this.#joining.size + this.#members.size
  }

  /** `resultId` is from the member's access check. If the group has that result, the member needs no poll, and can be offered the result. */
  add(member: Member, resultId: string | undefined): void {
    if (resultId !== undefined && resultId === this.#resultId) {
      this.#members.add(member)
      if (this.#unvisited > 0) this.#unvisited += 1
      return
    }
    this.#joining.add(member)
    this.#dependencies.pacer.allowFirstResult()
    if (this.#poll === null) this.#queuePoll(true)
    else if (this.#poll.waits) this.#poll.cancellation.abort(null)
  }

  remove(member: Member): void {
    this.#joining.delete(member)
    this.#members.delete(member)
    if (this.size > 0) return
    this.#poll?.cancellation.abort(null)
    this.#dependencies.onEmpty(this)
  }

  /** Offers the newest result to a member that could not take it earlier. */
  offerTo(member: Member): void {
    if (this.#newest !== null && this.#members.has(member)) member.offer(this.#newest.result, this.#newest.version, performance.now())
  }

  #queuePoll(isUrgent: boolean): void {
    this.#dependencies.tasks.add(this.#pollIfIdle, isUrgent)
  }

  readonly #pollIfIdle = (): void => {
    if (this.#poll === null && this.size > 0) detach(this.#sendPoll())
  }

  async #sendPoll(): Promise<void> {
    const { watch, pacer } = this.#dependencies
    const joining = [...this.#joining]
    // The owner checks the caller of each poll, and loads in that caller's name. After a failure, another member is tried.
    const [member] = this.#failures === 0 ? this.#members : [...this.#members].slice(this.#failures % this.#members.size)
    const sender = (joining[0] ?? member) as Member
    // After a failure, only an immediate reply shows that the polls work again.
    const waits = joining.length === 0 && this.#failures === 0
    const poll = { key: this.key, digest: this.#newest?.result.digest ?? null, waits }
    const cancellation = new AbortController()
    const startedAt = performance.now()
    this.#poll = { waits, cancellation }
    pacer.charge(requestCostMs())
    try {
      this.#accept(await watch({ ...sender.message, poll }, cancellation.signal), joining)
      this.#queuePoll(!waits || this.#joining.size > 0 || performance.now() - startedAt > quietMs)
    } catch (thrown) {
      if (cancellation.signal.aborted) this.#queuePoll(true)
      else this.#fail(headraceErrorOf(thrown, 'internal'), sender, joining)
    } finally {
      this.#poll = null
    }
  }

  #accept({ result, resultId }: WatchReply, joined: readonly Member[]): void {
    this.#failures = 0
    this.#resultId = resultId
    if (result !== undefined) {
      const now = performance.now()
      if (this.#newest !== null) this.#newest.version.replacedAt = now - result.ageMs
      this.#newest = { result, version: { digest: result.digest, replacedAt: now } }
    }
    for (const member of joined) if (this.#joining.delete(member)) this.#members.add(member)
    this.#dependencies.tasks.add(this.#write, true)
    this.#unvisited = this.#members.size
  }

  #fail(error: HeadraceError, sender: Member, joined: readonly Member[]): void {
    if (isCallerError(error) || isQueryRejection(error)) {
      // A watcher that has arrived after the poll may have changed the data, so the next poll decides for that watcher.
      for (const member of isQueryRejection(error) ? [...joined, ...this.#members] : [sender]) member.end(error)
      return this.#queuePoll(true)
    }
    if (this.#failures === 0) this.#failingSince = performance.now()
    const isLasting = performance.now() - this.#failingSince >= failingMsMax
    for (const member of [...this.#joining, ...(isLasting ? this.#members : [])]) member.end(error)
    this.#dependencies.lifetime.after(backoffMs(this.#failures, retryBaseMs, retryMaxMs), 'idle', () => this.#queuePoll(false))
    this.#failures += 1
  }

  readonly #write = (): void => {
    if (this.#newest === null) return
    const { result, version } = this.#newest
    const now = performance.now()
    let writesLeft = Math.min(writesPerTaskMax, lengthPerTaskMax / result.body.length)
    for (; this.#unvisited > 0 && writesLeft > 0; this.#unvisited -= 1) if (this.#nextMember()?.offer(result, version, now)) writesLeft -= 1
    if (this.#unvisited > 0) this.#dependencies.tasks.add(this.#write, true)
    // An iterator that is left open keeps former members alive.
    else this.#cursor = null
  }

  #nextMember(): Member | undefined {
    const value = this.#cursor?.next().value
    if (value !== undefined) return value
    this.#cursor = this.#members.values()
    return this.#cursor.next().value
  }
}
