/**
 * One watched key of one query, in the process that loads its results, and the polls that wait for a result.
 *
 *   current ──invalidated──> stale ──a poll waits──> queued ──> loading ──> current, or stale if invalidated meanwhile
 *
 * Invariants:
 * - Loads run one after the other, and each reads the databases. So a later result is never older.
 * - A poll gets a result whose load began after every invalidation that preceded the poll. Later invalidations do not
 *   hold the result back, because a key that changes faster than it loads would then never deliver anything.
 *
 * A *version* is a count of the key's invalidations.
 */
import { randomUUID } from 'node:crypto'
import type { QueryMessage } from '../link/contract.ts'
import type { Poll, WatchReply } from '../link/watch-contract.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import { withAbort } from '../std/async/timeout.ts'
import { HeadraceError, headraceErrorOf } from '../std/errors/errors.ts'
import { digestOf } from '../std/hash.ts'
import { isCallerError, isQueryRejection, type LoadedBody, type Result } from './contract.ts'
import { quietMs, type TaskQueue } from './pacer.ts'

/** After a load, a key pauses for as long as the load took, within these bounds. */
const pauseMsMin = 10
const pauseMsMax = 1_000
/** The longest delay that a Node.js timer supports. */
const timerMsMax = 2 ** 31 - 1

export interface WatchedKeyDependencies {
  readonly lifetime: Lifetime
  readonly loads: TaskQueue
  readonly ttlMs: number
  load(message: QueryMessage): Promise<LoadedBody>
  /** Accounts for a change of the result's size. Throws if the result may not grow that much. */
  resize(bytes: number): void
}

interface WaitingPoll extends Poll, PromiseWithResolvers<WatchReply> {
  readonly message: QueryMessage
  /** The version when the poll arrived. */
  version: number
  /** The number of loads that had begun before the poll arrived. */
  readonly loads: number
}

interface LoadedResult extends Result {
  readonly id: string
  /** The version when the load began. */
  readonly version: number
  /** The time at which the previous result was invalidated, on the monotonic clock. */
  readonly changedAt: number
  readonly bytes: number
}

export class WatchedKey {
  readonly #dependencies: WatchedKeyDependencies
  readonly #polls = new Set<WaitingPoll>()
  #version = 0
  #loads = 0
  #loaded: LoadedResult | null = null
  /** True during a load, and while the next load waits for the end of the pause. */
  #isBusy = false
  #pausedUntil = 0
  /** The time of the first invalidation since the last load began. */
  #staleSince: number | null = null
  /** The time of the last invalidation, or of the end of the load that followed it. */
  #lastChangeAt = Number.NEGATIVE_INFINITY
  /** True if the key was quiet before its last change. */
  #wasQuiet = false
  #polledAt = performance.now()
  #cancelExpiry = (): void => {}
  #unwatchReads: (() => void) | null = null

  constructor(dependencies: WatchedKeyDependencies) {
    this.#dependencies = dependencies
  }

  /** Undefined while the result is stale. */
  get resultId(): string | undefined {
    return this.#loaded?.version === this.#version ? this.#loaded.id : undefined
  }

  idleMs(now: number): number {
    return this.#polls.size > 0 || this.#isBusy ? 0 : now - this.#polledAt
  }

  async poll(message: QueryMessage, poll: Poll, signal: AbortSignal | undefined): Promise<WatchReply> {
    const { promise, resolve, reject } = Promise.withResolvers<WatchReply>()
    const waiting = {
      key: poll.key,
      digest: poll.digest,
      waits: poll.waits,
      promise,
      resolve,
      reject,
      message,
      version: this.#version,
      loads: this.#loads,
    }
    this.#polls.add(waiting)
    this.#advance()
    try {
      return await withAbort(waiting.promise, signal, () => {
        throw new HeadraceError('wait-aborted')
      })
    } finally {
      this.#polls.delete(waiting)
      this.#polledAt = performance.now()
    }
  }

  invalidate(now: number): void {
    this.#version += 1
    this.#wasQuiet = this.#staleSince === null && now - this.#lastChangeAt > quietMs
    this.#staleSince ??= now
    this.#lastChangeAt = now
    this.#loadIfNeeded()
  }

  /** Spares the polls that have arrived after more than `loadsMax` loads had begun. */
  rejectPolls(error: HeadraceError, loadsMax = this.#loads): void {
    for (const poll of this.#polls) if (poll.loads <= loadsMax && this.#polls.delete(poll)) poll.reject(error)
  }

  release(): void {
    this.#unwatchReads?.()
    this.#cancelExpiry()
    this.#dependencies.resize(-(this.#loaded?.bytes ?? 0))
  }

  #advance(): void {
    if (this.#loaded !== null) {
      const { id: resultId, version, digest, body, changedAt } = this.#loaded
      const result = { digest, body, ageMs: performance.now() - changedAt }
      for (const poll of this.#polls) {
        if (version < poll.version || (poll.waits && poll.digest === digest)) continue
        this.#polls.delete(poll)
        poll.resolve(poll.digest === digest ? { key: poll.key, resultId } : { key: poll.key, resultId, result })
      }
    }
    this.#loadIfNeeded()
  }

  #loadIfNeeded(): void {
    if (this.#isBusy || this.#polls.size === 0 || this.#loaded?.version === this.#version) return
    const { lifetime, loads } = this.#dependencies
    const pauseMs = this.#pausedUntil - performance.now()
    if (pauseMs <= 0) return loads.add(this.#load, this.#wasQuiet || [...this.#polls].some(({ waits }) => !waits))
    this.#isBusy = true
    lifetime.after(pauseMs, 'busy', () => {
      this.#isBusy = false
      this.#loadIfNeeded()
    })
  }

  readonly #load = async (): Promise<void> => {
    const [poll] = this.#polls
    if (poll === undefined) return
    const startedAt = performance.now()
    this.#loads += 1
    this.#isBusy = true
    try {
      await this.#replaceResult(poll.message, startedAt)
    } catch (thrown) {
      const error = headraceErrorOf(thrown, 'internal')
      if (isQueryRejection(error)) this.rejectPolls(error, this.#loads - 1)
      else if (!isCallerError(error)) this.rejectPolls(error)
      else if (this.#polls.delete(poll)) poll.reject(error)
    }
    const now = performance.now()
    this.#pausedUntil = now + Math.min(pauseMsMax, Math.max(pauseMsMin, now - startedAt))
    this.#isBusy = false
    this.#advance()
  }

  async #replaceResult(message: QueryMessage, startedAt: number): Promise<void> {
    const { lifetime, ttlMs } = this.#dependencies
    const version = this.#version
    const changedAt = this.#staleSince ?? startedAt
    this.#staleSince = null
    this.#wasQuiet = false
    // Other programs invalidate nothing, so their changes are seen only when the result expires.
    this.#cancelExpiry()
    this.#cancelExpiry = lifetime.after(Math.min(ttlMs, timerMsMax), 'idle', () => {
      this.#version += 1
      this.#loadIfNeeded()
    })
    this.#unwatchReads?.()
    const { body, reads } = await this.#dependencies.load(message)
    if (changedAt < startedAt) this.#lastChangeAt = performance.now()
    const bytes = Buffer.byteLength(body) + (reads?.bytes ?? 0)
    this.#dependencies.resize(bytes - (this.#loaded?.bytes ?? 0))
    this.#loaded = { id: randomUUID(), digest: digestOf(body), body, version, changedAt, bytes }
    if (reads === undefined || lifetime.isClosed) return
    this.#unwatchReads = reads.watch(() => this.invalidate(performance.now()))
    if (this.#unwatchReads !== null) return
    // The write may have preceded any poll that has arrived during the load.
    this.invalidate(performance.now())
    for (const poll of this.#polls) if (poll.loads === this.#loads) poll.version = this.#version
  }
}
