/**
 * Serves queries, with limits on their concurrency and duration. A query that is live or has a key is served through the cache. A
 * `QueryLoader` reads uncached results, separately from the application of commands. Results stay JSON text all the way
 * from the loader to the caller.
 */
import { findQuery, unknownQuery } from '../../app/query-access.ts'
import type { Definition } from '../../app/definition.ts'
import { type AnyQuery, isCached, isLive, resultTtlMsDefault } from '../../app/query.ts'
import type { Limits } from '../../app/options.ts'
import { validateCaller, validateInput } from '../../app/validate.ts'
import { withUserCodeTimeout } from '../../app/user-code-timeout.ts'
import { checkKey } from '../../components/cache/options.ts'
import { tagKeyPrefix } from '../../home/cluster-contract.ts'
import type { QueryLoader, QueryMessage } from '../../link/contract.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { describeType, discardPromise } from '../../std/options/arguments.ts'
import { isCallerError, isQueryRejection, type LoadedBody, type QuerySource } from '../../watch/contract.ts'
import { abortable } from '../abortable-wait.ts'
import { checkComparable, liveKeyOf, liveKeyPrefix } from '../live/live-key.ts'
import { type LiveResult, LiveResults } from '../live/live-results.ts'
import { RecentQueries } from './recent-queries.ts'
import { ResultCache } from './result-cache.ts'
import { isCalledByRankedRun } from './run-rank.ts'

/** The errors that a query itself has thrown, which may come from a cache of the app's own. */
const loadErrors = new WeakSet<HeadraceError>()

/** The entries of a shared stream are checked together at each retry. So all of them must be able to wait, or the last would never pass. */
const waitingChecksMax = 200

type CachedResult = string | LiveResult
type IsStale = (result: CachedResult) => boolean

const bodyOf = (result: CachedResult): string => (typeof result === 'string' ? result : result.body)

export class QueryService implements QuerySource {
  readonly recent = new RecentQueries(performance.now())
  readonly #app: string
  readonly #queries: ReadonlyMap<string, AnyQuery>
  readonly #limits: Limits
  readonly #loader: QueryLoader
  readonly #cache: ResultCache
  readonly #live: LiveResults
  readonly #waitUntilFresh: () => Promise<void> | null
  /** The keys whose results are not cached at the moment. Null stands for all keys. */
  readonly #bypassed = new Set<{ readonly keys: ReadonlySet<string> | null }>()
  readonly #listeners = new Set<(keys: Iterable<string> | null) => void>()
  #running = 0
  /** Limits the asynchronous validations for watchers, which do not count as running queries. */
  readonly #checks: Semaphore
  readonly #lifetime = new Lifetime()

  /** `waitUntilFresh` resolves when the cache has dropped what other nodes invalidated, or returns null if it need not wait. */
  constructor(
    { name, queries, options }: Pick<Definition, 'name' | 'queries' | 'options'>,
    loader: QueryLoader,
    waitUntilFresh: () => Promise<void> | null = () => null,
  ) {
    this.#app = name
    this.#queries = queries
    this.#limits = options
    this.#loader = loader
    this.#checks = new Semaphore(options.queriesMax)
    this.#cache = new ResultCache(name, options.cacheBytesMax)
    this.#live = new LiveResults(queries)
    this.#waitUntilFresh = waitUntilFresh
  }

  get stats(): ResultCache['stats'] {
    return this.#cache.stats
  }

  /** Throws 'query-unknown', 'caller-unknown', 'caller-refused', 'input-invalid', 'overloaded', 'query-timeout', 'query-failed', 'wait-aborted'. */
  async run(message: QueryMessage, signal: AbortSignal | undefined): Promise<string> {
    const query = this.#requireQuery(message)
    if (this.#running >= this.#limits.queriesMax) throw this.#overloadedError()
    return abortable(
      this.#runCounted(query, () => this.#resolve(query, message)),
      signal,
    )
  }

  async keyOf(message: QueryMessage): Promise<string> {
    const query = this.#requireQuery(message)
    if (this.#checks.waiting >= waitingChecksMax) throw this.#overloadedError()
    if (!this.#checks.tryAcquire()) await this.#checks.acquire()
    let isAsync = false
    const key = this.#keyOf(query, message, () => (isAsync = true))
    if (isAsync) return key.finally(() => this.#checks.release())
    this.#checks.release()
    return key
  }

  async #keyOf(query: AnyQuery, message: QueryMessage, onWait?: () => void): Promise<string> {
    const { definition, name } = query
    if (!isCached(query))
      throw new HeadraceError(
        'query-not-watchable',
        `Query '${name}' is not live and has no key, so Headrace cannot know when its result changes. Add live: true. If the query uses SQL, add key: (input) => '…', and list that key in invalidates of the commands that change the result.`,
      )
    const timeoutMs = this.#timeoutOf(query)
    // Validate the caller here, because the result under a key is served to every caller that passes validation. Await
    // only a promise, because the supervisor can detect a hanging validation only during the synchronous part of this
    // call.
    const validatedCaller = validateCaller(`query '${name}'`, definition.caller, message.caller, timeoutMs)
    if (validatedCaller instanceof Promise) onWait?.()
    const caller = (validatedCaller instanceof Promise ? await validatedCaller : validatedCaller) as never
    const checked: unknown = validateInput(`query '${name}'`, definition.input, JSON.parse(message.input), timeoutMs)
    if (checked instanceof Promise) onWait?.()
    const input: unknown = checked instanceof Promise ? await checked : checked
    // Only a lookup can give the same input another meaning, so any other schema may return a URL or a decimal.
    if (isLive(query) && checked instanceof Promise) checkComparable(name, 'asynchronous input', input)
    if (definition.key === undefined) return liveKeyOf(query, message, input, caller)
    const key = definition.key(input, { tenant: message.tenant, caller })
    if (typeof key !== 'string') {
      discardPromise(key)
      throw new HeadraceError(
        'cache-key-invalid',
        `key() of query '${name}' returned ${describeType(key)}. It must return one string, such as 'account:' + id.`,
      )
    }
    checkKey('key', key)
    return key
  }

  load(message: QueryMessage): Promise<LoadedBody> {
    const query = this.#requireQuery(message)
    return this.#runCounted(query, async () => {
      const result = await this.#loadShared(query, message)
      return typeof result === 'string' ? { body: result } : this.#live.forWatchers(result)
    })
  }

  #loadShared(query: AnyQuery, message: QueryMessage): Promise<CachedResult> {
    const timeoutMs = this.#timeoutOf(query)
    if (!isLive(query)) return this.#loader.load(message, timeoutMs)
    return this.#live.load(() => this.#loader.load({ ...message, withReads: true }, timeoutMs))
  }

  waitUntilFresh(what = 'check for changed results', timeoutMs = this.#limits.queryTimeoutMs): Promise<void> | null {
    const freshness = this.#waitUntilFresh()
    return freshness === null ? null : withUserCodeTimeout(what, timeoutMs, () => freshness, 'query-timeout')
  }

  isBypassed(key: string): boolean {
    for (const { keys } of this.#bypassed) if (keys?.has(key) !== false || key.startsWith(liveKeyPrefix)) return true
    return false
  }

  onInvalidate(listener: (keys: Iterable<string> | null) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** Drops the results of all queries that have one of these keys, and the live results that the tags among them affect. */
  async invalidate(keysAndTags: ReadonlySet<string>): Promise<void> {
    // The last batch may finish after the cache has been closed.
    if (keysAndTags.size === 0 || this.#lifetime.isClosed) return
    const keys = this.#live.invalidate(keysAndTags)
    if (keys.size === 0) return
    for (const listener of this.#listeners) listener(keys)
    await this.#cache.invalidate(keys)
  }

  /**
   * Loads the results with these keys without the cache until `until` resolves, and then drops them. Null stands for all keys.
   * All live results are included, because the keys may come from an owner with other live tables.
   */
  async bypassCacheDuring<T>(keys: readonly string[] | null, until: Promise<T>): Promise<T> {
    const bypass = { keys: keys === null ? null : new Set([...keys, tagKeyPrefix]) }
    this.#bypassed.add(bypass)
    const result = await until
    if (!this.#lifetime.isClosed) await (bypass.keys === null ? this.clear() : this.invalidate(bypass.keys))
    this.#bypassed.delete(bypass)
    return result
  }

  /** Use this when it is unknown which results are stale. */
  clear(): Promise<void> {
    for (const listener of this.#listeners) listener(null)
    return this.#cache.clear()
  }

  close(): Promise<void> {
    return this.#lifetime.close(() => this.#cache.close())
  }

  /** Runs a query and counts it as running until it finishes, even if its caller has stopped waiting. */
  async #runCounted<T>(query: AnyQuery, run: () => Promise<T>): Promise<T> {
    const startedAt = performance.now()
    this.#running += 1
    let ok = false
    try {
      const result = await run()
      ok = true
      return result
    } catch (error) {
      ok = HeadraceError.is(error) && isQueryRejection(error)
      throw error
    } finally {
      this.#running -= 1
      const now = performance.now()
      this.recent.record(query.name, now, now - startedAt, ok)
      publish('headrace:query', () => ({ app: this.#app, query: query.name, ms: now - startedAt, ok }))
    }
  }

  async #resolve(query: AnyQuery, message: QueryMessage): Promise<string> {
    const { name } = query
    const timeoutMs = this.#timeoutOf(query)
    // Only a load shows whether the result for a cached caller comes from another partition.
    if (!isCached(query) || message.cachedCaller !== undefined) return this.#loader.load(message, timeoutMs)
    const key = await this.#keyOf(query, message)
    const freshness = this.waitUntilFresh(`query '${name}'`, timeoutMs)
    if (freshness !== null) await freshness
    if (this.isBypassed(key)) return this.#loader.load(message, timeoutMs)
    const { version } = this.#live
    const isStale: IsStale = (result) => typeof result !== 'string' && result.version < version && this.#live.isStale(result)
    if (isLive(query)) this.#cache.dropIf(name, key, isStale)
    if (!isCalledByRankedRun()) return this.#getShared(query, message, key, isStale)
    // A shared load lacks the caller's rank, so it might wait for the caller's connection.
    const cached = this.#cache.peek<CachedResult>(name, key)
    return cached === undefined ? this.#loader.load(message, timeoutMs) : bodyOf(cached)
  }

  /** The shared load of a live query may have begun before a write that the caller must see. The next load begins after the call. */
  async #getShared(query: AnyQuery, message: QueryMessage, key: string, isStale: IsStale): Promise<string> {
    const { definition, name } = query
    const timeoutMs = this.#timeoutOf(query)
    const options = { hardTimeoutMs: timeoutMs, loadTimeoutMs: timeoutMs, ttlMs: definition.ttlMs ?? resultTtlMsDefault }
    const endsAt = performance.now() + timeoutMs
    let isOwnLoad = false
    const load = (): Promise<CachedResult> => {
      isOwnLoad = true
      return this.#loadShared(query, { ...message, cacheKey: key }).catch((error: unknown) => {
        if (HeadraceError.is(error)) loadErrors.add(error)
        throw error
      })
    }
    for (let isFirst = true; ; isFirst = false) {
      try {
        const remaining = isFirst ? options : { ...options, hardTimeoutMs: Math.max(1, Math.ceil(endsAt - performance.now())) }
        const result = await this.#cache.get(name, key, load, remaining)
        if (!isStale(result)) return bodyOf(result)
        this.#cache.dropIf(name, key, isStale)
      } catch (error) {
        if (!HeadraceError.is(error)) throw error
        // The key has changed, or the shared load has refused another caller.
        if (error.code === 'watch-outdated' || (!isOwnLoad && isCallerError(error))) return this.#loader.load(message, timeoutMs)
        // The reads of a failed load are unknown, so any write may have removed the cause.
        if (isLive(query) && isFirst && !isOwnLoad && performance.now() < endsAt) continue
        if (error.code !== 'cache-load-timeout' || loadErrors.has(error)) throw error
        throw new HeadraceError(
          'query-timeout',
          `The query '${name}' did not finish within ${timeoutMs} ms. Make it cheaper, or raise its timeoutMs.`,
        )
      }
    }
  }

  #overloadedError(): HeadraceError {
    const message = `${Math.max(this.#running, this.#checks.acquired)} queries are running; queriesMax is ${this.#limits.queriesMax}. Send the query again after the pause.`
    return new HeadraceError('overloaded', message, { retryAfterMs: 1_000 })
  }

  #timeoutOf({ definition }: AnyQuery): number {
    return definition.timeoutMs ?? this.#limits.queryTimeoutMs
  }

  #requireQuery(message: QueryMessage): AnyQuery {
    const query = findQuery(this.#queries, message)
    if (query === undefined) throw unknownQuery(this.#queries, message.query)
    return query
  }
}
