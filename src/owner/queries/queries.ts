/**
 * Answers queries: number and time bounded; with a key, through the cache. What
 * is not cached is read by a `QueryLoader`, never where commands are applied.
 * Answers are JSON texts from there to the caller.
 */
import type { Definition } from '../../app/definition.ts'
import type { AnyQuery } from '../../app/query.ts'
import { answerTtlMs } from '../../app/query.ts'
import type { Limits } from '../../app/options.ts'
import { validCaller, validated } from '../../app/validate.ts'
import { withinTime } from '../../app/user-code-timeout.ts'
import { type Cache, createCache } from '../../cache/cache.ts'
import type { QueryLoader, QueryMessage } from '../../link/contract.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { nearest } from '../../std/text/nearest-word.ts'
import { abortable } from '../backlog/abortable-wait.ts'

export class Queries {
  readonly #app: string
  readonly #queries: ReadonlyMap<string, AnyQuery>
  readonly #limits: Limits
  readonly #loader: QueryLoader
  readonly #cache: Cache
  readonly #current: () => Promise<void> | null
  #running = 0
  readonly #life = new Lifetime()

  /** How often answers were dropped: the version of what a drop lets stand. */
  #drops = 0

  /** `current` resolves when the cache has dropped what other nodes made old; null while there is nothing to wait for. */
  constructor(
    { name, queries, options }: Pick<Definition, 'name' | 'queries' | 'options'>,
    loader: QueryLoader,
    current: () => Promise<void> | null = () => null,
  ) {
    this.#app = name
    this.#queries = queries
    this.#limits = options
    this.#loader = loader
    this.#cache = createCache({ name, bytesMax: options.cacheBytesMax })
    this.#current = current
  }

  get stats(): ReturnType<Cache['stats']> {
    return this.#cache.stats()
  }

  /** Throws 'query-unknown', 'caller-unknown', 'caller-refused', 'input-invalid', 'overloaded', 'query-timeout', 'query-failed', 'wait-aborted'. */
  async ask(message: QueryMessage, signal: AbortSignal | undefined): Promise<string> {
    const query = this.#query(message.query)
    if (this.#running >= this.#limits.queriesMax)
      throw new HeadraceError(
        'overloaded',
        `${this.#running} queries are running; queriesMax is ${this.#limits.queriesMax}. Send the query again after the pause.`,
        { retryAfterMs: 1_000 },
      )
    return abortable(this.#counted(query, message), signal)
  }

  /** Drops cached answers that a commit has made old; a load that began before is neither kept nor joined. */
  async drop(keys: ReadonlySet<string>): Promise<void> {
    // The last batch may end after the cache has.
    if (keys.size === 0 || this.#life.isOver) return
    // Numbers of batches do not serve: a batch may drop its keys twice, and after a failover of home its number may come again.
    const version = ++this.#drops
    await this.#cache.change([...keys].map((name) => ({ kind: 'key', name, version })))
  }

  /** Drops every answer: nobody knows which are old. */
  clear(): Promise<void> {
    return this.#cache.clear()
  }

  close(): Promise<void> {
    return this.#life.close(() => this.#cache.close())
  }

  /** Counts as running until it ends, also when its caller has left before. */
  async #counted(query: AnyQuery, message: QueryMessage): Promise<string> {
    const startedAt = performance.now()
    this.#running += 1
    let ok = false
    try {
      const answer = await this.#answer(query, message)
      ok = true
      return answer
    } finally {
      this.#running -= 1
      tell('headrace:query', () => ({ app: this.#app, query: query.name, ms: performance.now() - startedAt, ok }))
    }
  }

  async #answer({ definition, name }: AnyQuery, message: QueryMessage): Promise<string> {
    const timeoutMs = definition.timeoutMs ?? this.#limits.queryTimeoutMs
    if (definition.key === undefined) return this.#loader.load(message, timeoutMs)
    // Before the cache is looked at: an answer is there for whoever may ask.
    // Nothing is awaited that is no promise: the process is watched for a schema that hangs only until this call returns.
    const who = validCaller(`query '${name}'`, definition.caller, message.caller, timeoutMs)
    const caller = (who instanceof Promise ? await who : who) as never
    const checked: unknown = validated(`query '${name}'`, definition.input, JSON.parse(message.input), timeoutMs)
    const input: unknown = checked instanceof Promise ? await checked : checked
    const key = definition.key(input, { tenant: message.tenant, caller })
    const current = this.#current()
    if (current !== null) await withinTime(`query '${name}'`, timeoutMs, () => current, 'query-timeout')
    const answer = await this.#cache.get(key, () => this.#loader.load(message, timeoutMs), {
      hardTimeoutMs: timeoutMs,
      loadTimeoutMs: timeoutMs,
      ttlMs: definition.ttlMs ?? answerTtlMs,
    })
    return answer as string
  }

  #query(name: string): AnyQuery {
    const query = this.#queries.get(name)
    if (query !== undefined) return query
    const proposal = nearest(name, [...this.#queries.keys()])
    throw new HeadraceError(
      'query-unknown',
      `There is no query ${JSON.stringify(name.slice(0, 80))}${proposal === null ? '' : `; did you mean '${proposal}'?`}`,
    )
  }
}
