/**
 * The watchers of one edge, or of one app object. Each watcher is put into the group of its query and key, and its
 * access is checked periodically.
 *
 * `watchIdentityMs` is divided into quarters. An identity may be a quarter old when it is used, because edges cache
 * identities. After one or two more quarters, the next check starts. If that check has not succeeded after the third,
 * the watcher gets no results until it does. After the fourth, the watcher is ended, and can try another node.
 */
import type { Limits } from '../app/options.ts'
import type { Link, QueryMessage } from '../link/contract.ts'
import type { Sender } from '../app/identify-caller.ts'
import { forward } from '../link/forward.ts'
import { detach } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { HeadraceError, headraceErrorOf } from '../std/errors/errors.ts'
import { isCallerError, type Result, type Watcher } from './contract.ts'
import { Pacer, type TaskQueue } from './pacer.ts'
import { type GroupDependencies, type Member, type Version, WatcherGroup } from './watcher-group.ts'

/** An edge is about 40% busy when its owner is saturated. The default weight would leave its watchers only the minimum share. */
const otherWorkWeight = 1.6
/** The share of a busy process that the periodic checks may use. */
const checksShareMin = 0.2
const identifyingMax = 500
/** A watcher whose check is overdue is kept at least this long, so that a takeover does not end it. */
const overdueMsMin = 5_000
/** The longest time between two searches for the checks that are due. */
const sweepMsMax = 1_000

/** A query's name contains no space, so no key can imitate another query's id. */
const groupIdOf = (query: string, key: string): string => `${query} ${key}`

/** Receives the time from a commit to the moment when a watcher was sent its effect. */
type OnLag = (query: string, ms: number, now: number) => void

export class Subscriptions {
  readonly onLag: OnLag
  readonly #limits: () => Pick<Limits, 'watchIdentityMs'>
  readonly #lifetime = new Lifetime()
  readonly #shared: GroupDependencies
  readonly #checks: TaskQueue
  readonly #all = new Set<Subscription>()
  readonly #groups = new Map<string, WatcherGroup>()
  #stopSweeping = (): void => {}

  constructor(link: Link, limits: () => Pick<Limits, 'watchIdentityMs'>, onLag: OnLag = () => {}) {
    const pacer = new Pacer(this.#lifetime, { otherWorkWeight })
    const onEmpty = ({ query, key }: WatcherGroup): void => void this.#groups.delete(groupIdOf(query, key))
    this.#limits = limits
    this.onLag = onLag
    this.#shared = { watch: forward(() => link).watch, lifetime: this.#lifetime, pacer, tasks: pacer.createQueue(), onEmpty }
    // The checks have their own share, so that hot keys cannot make them overdue.
    this.#checks = new Pacer(this.#lifetime, { shareMin: checksShareMin }).createQueue(identifyingMax)
  }

  get groups(): Iterable<Pick<WatcherGroup, 'query' | 'size'>> {
    return this.#groups.values()
  }

  /** The maximum age of a cached identity that may be used for a watcher. */
  get identityAgeMsMax(): number {
    return this.#limits().watchIdentityMs / 4
  }

  /** Calls no method of the watcher before it returns. Throws 'stopping' after `close`. */
  add(message: QueryMessage, watcher: Watcher): Subscription {
    if (this.#lifetime.isClosed) throw new HeadraceError('stopping')
    if (this.#all.size === 0)
      this.#stopSweeping = this.#lifetime.every(Math.min(sweepMsMax, this.identityAgeMsMax / 2), 'busy', () => this.#queueDueChecks())
    const subscription = new Subscription(message, watcher, this)
    this.#all.add(subscription)
    detach(this.#check(subscription, message))
    return subscription
  }

  /** Ends all subscriptions with 'stopping'. */
  close(): void {
    this.#lifetime.end()
    const error = new HeadraceError('stopping', 'The node is stopping. Open the stream again.')
    for (const subscription of this.#all) subscription.end(error)
  }

  /** Returns false if the subscription had already ended. */
  remove(subscription: Subscription): boolean {
    if (!this.#all.delete(subscription)) return false
    subscription.group?.remove(subscription)
    if (this.#all.size === 0) this.#stopSweeping()
    return true
  }

  #queueDueChecks(): void {
    const now = performance.now()
    const overdueMsMax = Math.max(overdueMsMin, this.identityAgeMsMax)
    for (const subscription of this.#all) {
      if (now - subscription.allowedUntil > overdueMsMax)
        subscription.end(new HeadraceError('watch-outdated', "The caller's access could not be checked within watchIdentityMs."))
      else if (subscription.checkAt <= now) {
        subscription.checkAt = Number.POSITIVE_INFINITY
        this.#checks.add(() => this.#identifyAgain(subscription), false)
      }
    }
  }

  async #identifyAgain(subscription: Subscription): Promise<void> {
    if (!this.#all.has(subscription)) return
    try {
      // The rest of the check is not awaited. An unavailable partition would otherwise hold up the checks of all others.
      detach(this.#check(subscription, await subscription.watcher.identify()))
    } catch (error) {
      this.#failCheck(subscription, error)
    }
  }

  async #check(subscription: Subscription, { tenant, caller }: Sender): Promise<void> {
    try {
      const identifiedAt = performance.now()
      const message = { ...subscription.message, tenant, caller }
      const { key, resultId } = await this.#shared.watch({ ...message, joins: subscription.group === null })
      if (!this.#all.has(subscription)) return
      subscription.message = message
      subscription.group ??= this.#join(subscription, key, resultId)
      if (subscription.group.key !== key) throw new HeadraceError('watch-outdated')
      const quarterMs = this.identityAgeMsMax
      subscription.checkAt = identifiedAt + (1 + Math.random()) * quarterMs
      subscription.allowedUntil = identifiedAt + 3 * quarterMs
      subscription.deliver()
    } catch (error) {
      this.#failCheck(subscription, error)
    }
  }

  /** A periodic check that has failed for a transient reason is repeated until it is overdue. */
  #failCheck(subscription: Subscription, thrown: unknown): void {
    const error = headraceErrorOf(thrown, 'internal')
    if (subscription.group !== null && !isCallerError(error)) subscription.checkAt = 0
    else subscription.end(error)
  }

  #join(subscription: Subscription, key: string, resultId: string | undefined): WatcherGroup {
    const { query } = subscription.message
    const id = groupIdOf(query, key)
    const group = this.#groups.getOrInsertComputed(id, () => new WatcherGroup(key, query, this.#shared))
    group.add(subscription, resultId)
    return group
  }
}

/** One watcher's membership. The watcher itself uses only `deliver`, `cancel` and `end`. */
export class Subscription implements Member {
  readonly watcher: Watcher
  message: QueryMessage
  /** Null until the first check has succeeded. */
  group: WatcherGroup | null = null
  /** The time of the next access check, on the monotonic clock. Infinite while a check is queued or running. */
  checkAt = Number.POSITIVE_INFINITY
  allowedUntil = Number.POSITIVE_INFINITY
  readonly #all: Subscriptions
  #sent: Version | null = null

  constructor(message: QueryMessage, watcher: Watcher, all: Subscriptions) {
    this.message = message
    this.watcher = watcher
    this.#all = all
  }

  /** Sends the newest result, if the watcher lacks it. */
  deliver(): void {
    this.group?.offerTo(this)
  }

  offer(result: Result, version: Version, now: number): boolean {
    const replaced = this.#sent
    if (replaced === version || !this.watcher.isWritable || now > this.allowedUntil) return false
    this.#sent = version
    if (replaced?.digest === version.digest) return false
    this.watcher.send(result)
    if (replaced !== null) this.#all.onLag(this.message.query, now - replaced.replacedAt, now)
    return true
  }

  /** Ends the subscription without notifying the watcher. */
  cancel(): void {
    this.#all.remove(this)
  }

  end(error: HeadraceError): void {
    if (this.#all.remove(this)) this.watcher.end(error)
  }
}
