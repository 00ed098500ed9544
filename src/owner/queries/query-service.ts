/**
 * Serves queries, with limits on their concurrency and duration. A query that has a key is served through the cache. A
 * `QueryLoader` reads uncached results, separately from the application of commands. Results stay JSON text all the way
 * from the loader to the caller.
 */
import type { Definition } from '../../app/definition.ts'
import type { AnyQuery } from '../../app/query.ts'
import { resultTtlMsDefault } from '../../app/query.ts'
import type { Limits } from '../../app/options.ts'
import { validateCaller, validateInput } from '../../app/validate.ts'
import { withUserCodeTimeout } from '../../app/user-code-timeout.ts'
import { type Cache, createCache } from '../../cache/cache.ts'
import type { QueryLoader, QueryMessage } from '../../link/contract.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { nearestWord } from '../../std/text/nearest-word.ts'
import { abortable } from '../abortable-wait.ts'
import { RecentQueries } from './recent-queries.ts'

export class Queries {
  readonly recent = new RecentQueries(performance.now())
  readonly #app: string
  readonly #queries: ReadonlyMap<string, AnyQuery>
  readonly #limits: Limits
  readonly #loader: QueryLoader
  readonly #cache: Cache
  readonly #waitUntilFresh: () => Promise<void> | null
  /** The keys whose results are not cached at the moment. Null stands for all keys. */
  readonly #bypassed = new Set<{ readonly keys: ReadonlySet<string> | null }>()
  #running = 0
  readonly #lifetime = new Lifetime()

  /**
   * The number of query cache invalidations so far. The count doubles as a version number: each invalidation raises the
   * version floor of its cache keys to the current count.
   */
  #invalidations = 0

  /**
   * `waitUntilFresh` returns a promise that resolves when the cache has dropped the results that other nodes
   * invalidated. It returns null if there is nothing to wait for.
   */
  constructor(
    { name, queries, options }: Pick<Definition, 'name' | 'queries' | 'options'>,
    loader: QueryLoader,
    waitUntilFresh: () => Promise<void> | null = () => null,
  ) {
    this.#app = name
    this.#queries = queries
    this.#limits = options
    this.#loader = loader
    this.#cache = createCache({ name, bytesMax: options.cacheBytesMax })
    this.#waitUntilFresh = waitUntilFresh
  }

  get stats(): ReturnType<Cache['stats']> {
    return this.#cache.stats()
  }

  /** Throws 'query-unknown', 'caller-unknown', 'caller-refused', 'input-invalid', 'overloaded', 'query-timeout', 'query-failed', 'wait-aborted'. */
  async run(message: QueryMessage, signal: AbortSignal | undefined): Promise<string> {
    const query = this.#requireQuery(message.query)
    if (this.#running >= this.#limits.queriesMax)
      throw new HeadraceError(
        'overloaded',
        `${this.#running} queries are running; queriesMax is ${this.#limits.queriesMax}. Send the query again after the pause.`,
        { retryAfterMs: 1_000 },
      )
    return abortable(this.#runCounted(query, message), signal)
  }

  /**
   * Drops the cached results that a commit has invalidated. A load that started earlier is not cached, and later
   * queries do not share its result.
   */
  async invalidate(keys: ReadonlySet<string>): Promise<void> {
    // The last batch may finish after the cache has been closed.
    if (keys.size === 0 || this.#lifetime.isClosed) return
    // The batch number cannot serve as the version of a cache invalidation. A batch may invalidate its keys twice, and a batch
    // number may be reused after a failover of home.
    const version = ++this.#invalidations
    await this.#cache.change([...keys].map((name) => ({ kind: 'key', name, version })))
  }

  /** Loads the results with these keys without the cache until `until` resolves, and then drops them. Null stands for all keys. */
  async bypassCacheDuring<T>(keys: readonly string[] | null, until: Promise<T>): Promise<T> {
    const bypass = { keys: keys === null ? null : new Set(keys) }
    this.#bypassed.add(bypass)
    const result = await until
    if (!this.#lifetime.isClosed) await (bypass.keys === null ? this.clear() : this.invalidate(bypass.keys))
    this.#bypassed.delete(bypass)
    return result
  }

  /** Drops all cached results. Use this when it is unknown which results are stale. */
  clear(): Promise<void> {
    return this.#cache.clear()
  }

  close(): Promise<void> {
    return this.#lifetime.close(() => this.#cache.close())
  }

  /** Runs a query and counts it as running until it finishes, even if its caller has stopped waiting. */
  async #runCounted(query: AnyQuery, message: QueryMessage): Promise<string> {
    const startedAt = performance.now()
    this.#running += 1
    let ok = false
    try {
      const result = await this.#resolve(query, message)
      ok = true
      return result
    } finally {
      this.#running -= 1
      const now = performance.now()
      this.recent.record(query.name, now, now - startedAt, ok)
      publish('headrace:query', () => ({ app: this.#app, query: query.name, ms: now - startedAt, ok }))
    }
  }

  async #resolve({ definition, name }: AnyQuery, message: QueryMessage): Promise<string> {
    const timeoutMs = definition.timeoutMs ?? this.#limits.queryTimeoutMs
    if (definition.key === undefined) return this.#loader.load(message, timeoutMs)
    // Validate the caller before reading the cache, because a cached result is served to every caller that passes validation.
    // Await the validation only if it returns a promise. The supervising process can detect a hanging validation only during the
    // synchronous part of this call, which an `await` would end.
    const validatedCaller = validateCaller(`query '${name}'`, definition.caller, message.caller, timeoutMs)
    const caller = (validatedCaller instanceof Promise ? await validatedCaller : validatedCaller) as never
    const checked: unknown = validateInput(`query '${name}'`, definition.input, JSON.parse(message.input), timeoutMs)
    const input: unknown = checked instanceof Promise ? await checked : checked
    const key = definition.key(input, { tenant: message.tenant, caller })
    const freshness = this.#waitUntilFresh()
    if (freshness !== null) await withUserCodeTimeout(`query '${name}'`, timeoutMs, () => freshness, 'query-timeout')
    for (const { keys } of this.#bypassed) if (keys?.has(key) !== false) return this.#loader.load(message, timeoutMs)
    const result = await this.#cache.get(key, () => this.#loader.load(message, timeoutMs), {
      hardTimeoutMs: timeoutMs,
      loadTimeoutMs: timeoutMs,
      ttlMs: definition.ttlMs ?? resultTtlMsDefault,
    })
    return result as string
  }

  #requireQuery(name: string): AnyQuery {
    const query = this.#queries.get(name)
    if (query !== undefined) return query
    const suggestion = nearestWord(name, [...this.#queries.keys()])
    throw new HeadraceError(
      'query-unknown',
      `There is no query ${JSON.stringify(name.slice(0, 80))}${suggestion === null ? '' : `; did you mean '${suggestion}'?`}`,
    )
  }
}
