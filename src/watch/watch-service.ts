/**
 * Serves the polls of all edges of all nodes, so that a change costs one load. Each owner has its own service, which
 * starts empty. If partitions share their tables, the agents have the services instead.
 */
import { randomUUID } from 'node:crypto'
import type { Definition } from '../app/definition.ts'
import { resultTtlMsDefault } from '../app/query.ts'
import type { WatchMessage } from '../link/contract.ts'
import type { WatchReply } from '../link/watch-contract.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { HeadraceError, headraceErrorOf } from '../std/errors/errors.ts'
import { isCallerError, type QuerySource } from './contract.ts'
import { Pacer, requestCostMs } from './pacer.ts'
import { signTicket } from './ticket.ts'
import { WatchedKey, type WatchedKeyDependencies } from './watched-key.ts'

/** A result is kept this long without a poll. A busy edge waits before it polls again. */
const idleMsMax = 10_000
const sweepMs = 1_000

type App = Pick<Definition, 'queries' | 'options' | 'partition'>

export class WatchService {
  readonly #app: App
  readonly #source: QuerySource
  readonly #refreshMs: number
  readonly #ticketSecret: string
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping'))
  readonly #pacer = new Pacer(this.#lifetime)
  /** By key, and then by the query's name. Queries with the same key are invalidated together, and share nothing else. */
  readonly #keys = new Map<string, Map<string, WatchedKey>>()
  /** Each query has its own queue of loads, so that a slow query delays no other query. */
  readonly #byQuery = new Map<string, WatchedKeyDependencies>()
  /** The functions that stop the timers and the listener, which exist only while a key is watched. */
  #stops: (() => void)[] = []
  #bytes = 0

  /**
   * Every `refreshMs`, the service asks for the invalidations of other processes. That is also how an owner notices
   * that it is cut off from home, and may be missing the commits of its successor. Services that check the same
   * watchers need the same `ticketSecret`.
   */
  constructor(app: App, source: QuerySource, refreshMs = 1_000, ticketSecret: string = randomUUID()) {
    this.#ticketSecret = ticketSecret
    this.#app = app
    this.#source = source
    this.#refreshMs = refreshMs
  }

  /** See `Link.watch`. */
  async watch({ poll, joins, ticketAt, isRouted: _, ...message }: WatchMessage, signal?: AbortSignal): Promise<WatchReply> {
    const cacheKey = await this.#source.keyOf(message).catch((thrown: unknown) => {
      const error = headraceErrorOf(thrown, 'internal')
      if (poll === undefined || isCallerError(error) || error.code === 'overloaded') throw thrown
      // All watchers of the key may get a poll's error, so it must not describe its sender.
      throw new HeadraceError('handler-failed', `A schema or key() of query '${message.query}' failed for one of its watchers.`)
    })
    // Two shards can have different results under the same cache key.
    const key = `${this.#app.partition?.index ?? ''}:${cacheKey}`
    if (ticketAt !== undefined) return { key, ticket: signTicket(this.#ticketSecret, message, ticketAt) }
    if (poll === undefined && !(joins && this.#keys.get(cacheKey)?.has(message.query))) return { key }
    if (poll !== undefined && poll.key !== key) throw new HeadraceError('watch-outdated')
    await this.#source.waitUntilFresh()
    this.#lifetime.throwIfClosed()
    const watched = this.#keys.get(cacheKey)?.get(message.query) ?? this.#add(cacheKey, message.query)
    if (this.#source.isBypassed(cacheKey)) watched.invalidate(performance.now())
    if (poll === undefined) return { key, resultId: watched.resultId }
    if (!poll.waits) this.#pacer.allowFirstResult()
    const reply = await watched.poll({ ...message, cacheKey }, poll, signal)
    this.#pacer.charge(requestCostMs(reply.result?.body.length))
    return reply
  }

  /** Rejects all polls with 'stopping', so that they go to the next owner. */
  close(): void {
    this.#lifetime.end()
    this.#rejectPolls(new HeadraceError('stopping'))
    this.#removeWhere(() => true)
  }

  #add(cacheKey: string, query: string): WatchedKey {
    if (this.#keys.size === 0)
      this.#stops = [
        this.#source.onInvalidate((keys) => this.#invalidate(keys)),
        this.#lifetime.every(this.#refreshMs, 'idle', () => this.#refresh()),
        this.#lifetime.every(sweepMs, 'idle', () => this.#removeIdle(idleMsMax)),
      ]
    const dependencies = this.#byQuery.get(query) ?? this.#dependenciesOf(query)
    const watched = new WatchedKey(dependencies)
    this.#byQuery.set(query, dependencies)
    this.#keys.set(cacheKey, (this.#keys.get(cacheKey) ?? new Map<string, WatchedKey>()).set(query, watched))
    return watched
  }

  #removeWhere(isRemoved: (watched: WatchedKey) => boolean): void {
    for (const [cacheKey, byQuery] of this.#keys) {
      for (const [query, watched] of byQuery) {
        if (!isRemoved(watched)) continue
        watched.release()
        byQuery.delete(query)
      }
      if (byQuery.size === 0) this.#keys.delete(cacheKey)
    }
    if (this.#keys.size === 0) for (const stop of this.#stops.splice(0)) stop()
  }

  #dependenciesOf(query: string): WatchedKeyDependencies {
    const { watchLoadsMax, watchBytesMax } = this.#app.options
    return {
      lifetime: this.#lifetime,
      loads: this.#pacer.createQueue(watchLoadsMax),
      ttlMs: this.#app.queries.get(query)?.definition.ttlMs ?? resultTtlMsDefault,
      load: (message) => {
        this.#pacer.charge(requestCostMs())
        return this.#source.load(message)
      },
      resize: (bytes) => {
        if (this.#bytes + bytes > watchBytesMax) this.#removeIdle(0)
        if (this.#bytes + bytes > watchBytesMax)
          throw new HeadraceError(
            'streams-full',
            `With this result of '${query}', the watched results would have ${this.#bytes + bytes} bytes; watchBytesMax is ${watchBytesMax}.`,
          )
        this.#bytes += bytes
      },
    }
  }

  #invalidate(keys: Iterable<string> | null): void {
    const now = performance.now()
    for (const key of keys ?? this.#keys.keys()) for (const watched of this.#keys.get(key)?.values() ?? []) watched.invalidate(now)
  }

  async #refresh(): Promise<void> {
    await this.#source.waitUntilFresh()?.catch((error: unknown) => this.#rejectPolls(headraceErrorOf(error, 'internal')))
  }

  #removeIdle(afterMs: number): void {
    const now = performance.now()
    this.#removeWhere((watched) => watched.idleMs(now) > afterMs)
  }

  #rejectPolls(error: HeadraceError): void {
    for (const byQuery of this.#keys.values()) for (const watched of byQuery.values()) watched.rejectPolls(error)
  }
}
