/**
 * The cache's shared store on Redis or Valkey, with a single server or a cluster. The operations are in `scripts.ts`,
 * and the notifications of waiting clients are in `fill-notifications.ts`.
 *
 * Redis may evict keys, lose its latest writes in a failover, or lose all data in a restart. A key is always lost as a
 * whole, including its lease, so a load that started earlier cannot store its result. The key's version floor is also
 * lost, but the nodes still know the floor for as long as they retain it in memory.
 */
import { checkNames } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import {
  type CacheStore,
  type Change,
  type FillAnswer,
  type FillRequest,
  floorKeepMsDefault,
  type LeaseAnswer,
  type LeaseRequest,
  type StoreRead,
  type TagMark,
} from '../contract.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { FillNotifications } from './fill-notifications.ts'
import { newToken, viewRecord } from '../l2/record.ts'
import { cacheScripts } from './scripts.ts'
import {
  RedisConnection,
  redisConnectionOptions,
  type RedisConnectionOptions,
  type RedisScript,
  redisScript as script,
} from '../../../connections/redis/connection.ts'

export interface RedisCacheOptions extends RedisConnectionOptions {
  /** The prefix of every key and channel: 1 to 64 letters, digits, `:`, `_`, `.` or `-`. Default: 'headrace:cache:'. */
  readonly prefix?: string | undefined
}

/** How long Redis retains a key without a value, unless its floor must be retained longer. */
const emptyKeepMs = 60_000
const tagKeepMs = 7 * 86_400_000
const claimKeepMs = 30 * 86_400_000
const bodyBytesMax = 64 * 1024 ** 2

/** A script runs on the primary. With `scaleReads`, a plain GET goes to a replica, which may have an invalidated value. */
const getFromMaster = script("return redis.call('GET', KEYS[1])")

const fillResults: readonly FillAnswer[] = ['stored', 'below-floor', 'superseded']

/** A client with the `stringNumbers` option returns numbers as strings. */
const numbersOf = (reply: unknown, count: number): number[] => (reply as unknown[]).slice(0, count).map(Number)

/**
 * Creates the shared cache tier on Redis.
 *
 * ```ts
 * const cache = createCache({
 *   store: redisCache({ url: process.env.REDIS_URL }),
 *   bus: redisCacheBus({ url: process.env.REDIS_URL }),
 * })
 * ```
 */
export function redisCache(options: RedisCacheOptions = {}): CacheStore {
  return new RedisCacheStore(options)
}

export function checkPrefix(prefix: string): string {
  if (!/^[A-Za-z0-9:_.-]{1,64}$/.test(prefix))
    throw new HeadraceError('option-invalid', 'prefix must be 1 to 64 letters, digits, colons, dots, dashes or underscores.')
  return prefix
}

class RedisCacheStore implements CacheStore {
  readonly engine = 'redis'
  readonly push = true
  readonly bodyBytesMax = bodyBytesMax
  readonly name: string
  readonly #connection: RedisConnection
  readonly #prefix: string
  readonly #readsReplicas: boolean
  readonly #client = clientName()
  readonly #notifications: FillNotifications
  readonly #clock = new ServerClock()
  readonly #scripts: { readonly [K in keyof ReturnType<typeof cacheScripts>]: RedisScript }

  constructor(options: RedisCacheOptions) {
    checkNames('redisCache', options, [...redisConnectionOptions, 'prefix'])
    const { prefix = 'headrace:cache:', ...connection } = options
    this.#prefix = checkPrefix(prefix)
    this.#connection = new RedisConnection(connection)
    this.name = `Redis at ${this.#connection.address}`
    const settings = this.#connection.client.options
    this.#readsReplicas = 'scaleReads' in settings && settings.scaleReads !== 'master'
    const channel = `${this.#prefix}filled:`
    this.#notifications = new FillNotifications(this.#connection, channel + this.#client)
    const texts = cacheScripts(channel)
    this.#scripts = {
      lease: script(texts.lease),
      fill: script(texts.fill),
      release: script(texts.release),
      extend: script(texts.extend),
      change: script(texts.change),
      mark: script(texts.mark),
      claim: script(texts.claim),
    }
  }

  async read(key: string): Promise<StoreRead> {
    const now = this.#clock.now() ?? (await this.#fetchServerTime())
    const record = this.#readsReplicas
      ? ((await this.#run('reading the cache', getFromMaster, this.#key(key), [])) as Buffer | null)
      : await this.#connection.call('reading the cache', (client) => client.getBuffer(this.#key(key)))
    return viewRecord(record, now)
  }

  async lease({ key, floor, minVersion, leaseMs, refresh, floorKeepMs = floorKeepMsDefault }: LeaseRequest): Promise<LeaseAnswer> {
    const name = this.#key(key)
    await this.#notifications.ready()
    const waiter = this.#notifications.register(this.#connection.keyPrefix + name)
    const token = newToken()
    try {
      const sentAt = performance.now()
      const reply = await this.#run('taking a load lease', this.#scripts.lease, name, [
        floor,
        minVersion,
        leaseMs,
        refresh ? 1 : 0,
        token,
        this.#client,
        emptyKeepMs,
        floorKeepMs,
      ])
      const [state, now, leftMs] = numbersOf(reply, 3) as [number, number, number]
      const record = (reply as Buffer[])[3] as Buffer
      this.#clock.sample(now, sentAt, performance.now())
      const read = viewRecord(record, now)
      if (state === 2) return { state: 'wait', read, filled: (forMs, signal) => waiter.wait(Math.min(forMs, leftMs), signal) }
      waiter.unregister()
      return state === 1 ? { state: 'leased', token, read } : { state: 'hit', read }
    } catch (error) {
      waiter.unregister()
      throw error
    }
  }

  async extend(key: string, token: string, leaseMs: number): Promise<boolean> {
    return Number(await this.#run('extending a load lease', this.#scripts.extend, this.#key(key), [token, leaseMs])) === 1
  }

  async fill({
    key,
    token,
    version,
    raise,
    replaces = false,
    body,
    freshMs,
    keepMs,
    floorKeepMs = floorKeepMsDefault,
    withinMs,
  }: FillRequest): Promise<FillAnswer> {
    const until = withinMs === undefined ? '' : await this.#serverTimeAt(performance.now() + withinMs)
    const sentAt = performance.now()
    const args = [
      token ?? '',
      version ?? '',
      raise ? 1 : 0,
      freshMs,
      keepMs,
      Buffer.from(body.buffer, body.byteOffset, body.byteLength),
      raise ? floorKeepMs : emptyKeepMs,
      until,
      replaces ? 1 : 0,
    ]
    const [resultCode, now] = numbersOf(await this.#run('filling the cache', this.#scripts.fill, this.#key(key), args), 2) as [
      number,
      number,
    ]
    this.#clock.sample(now, sentAt, performance.now())
    return fillResults[resultCode - 1] ?? 'superseded'
  }

  async release(key: string, token: string): Promise<void> {
    await this.#run('releasing a load lease', this.#scripts.release, this.#key(key), [token, emptyKeepMs])
  }

  async change(changes: readonly Change[], floorKeepMs: number): Promise<void> {
    // Concurrent scripts on one connection take one round trip, and each key can be in a different cluster slot.
    await Promise.all(
      changes.map(({ kind, name, version }) =>
        kind === 'key'
          ? this.#run('raising a floor', this.#scripts.change, this.#key(name), [version ?? '', floorKeepMs])
          : this.#run('changing a tag', this.#scripts.mark, this.#tag(name), [version ?? '', newToken(), tagKeepMs]),
      ),
    )
  }

  async mark(tag: string, proposed: string): Promise<TagMark> {
    const mark = await this.#run('reading a tag', this.#scripts.mark, this.#tag(tag), ['?', proposed, tagKeepMs])
    const [stamp, floor, changedMs] = mark as [Buffer, Buffer, number | string]
    return { stamp: stamp.toString('latin1'), floor: Number(floor), changedMs: Number(changedMs) }
  }

  async claim(name: string, text: string): Promise<string> {
    const found = (await this.#run('claiming a namespace', this.#scripts.claim, `${this.#prefix}{claim ${name}}`, [
      text,
      claimKeepMs,
    ])) as Buffer
    return found.toString()
  }

  close(): Promise<void> {
    return this.#connection.close()
  }

  /**
   * Errs on the early side. A write that is refused too early only costs a load, but a write that is applied too late
   * stores an outdated value.
   */
  async #serverTimeAt(at: number): Promise<number> {
    if (this.#clock.now() === null) await this.#fetchServerTime()
    return this.#clock.earliestAt(at) ?? 0
  }

  async #fetchServerTime(): Promise<number> {
    const sentAt = performance.now()
    const [seconds, micros] = (await this.#connection.call('reading the clock', (client) => client.time())) as unknown as [
      string | number,
      string | number,
    ]
    this.#clock.sample(Number(seconds) * 1_000 + Number(micros) / 1_000, sentAt, performance.now())
    return this.#clock.now() ?? 0
  }

  /**
   * The braces make a hash tag, so all Redis keys of one cache key are in the same cluster slot. This also holds if the
   * key contains braces, because only the first closing brace counts.
   */
  #key(key: string): string {
    return `${this.#prefix}{${key}}`
  }

  #tag(tag: string): string {
    return `${this.#prefix}{tag ${tag}}`
  }

  #run(operation: string, script: RedisScript, key: string, args: readonly (string | number | Buffer)[]): Promise<unknown> {
    return this.#connection.script(operation, script, key, args, 'bytes')
  }
}

const sampleTtlMs = 60_000
/** Covers the drift between the clocks during `sampleTtlMs`, and the rounding of the server's time to milliseconds. */
const driftMs = 10

/**
 * Estimates the Redis server's clock, so that all processes agree on when a value expires, regardless of their own
 * clocks.
 *
 * Every response that contains the server's time is a sample. The recent sample with the shortest round trip is used,
 * and its error is at most half of that round trip. If a new sample is inconsistent with the estimate, the server's
 * clock was adjusted or another server has taken over. The new sample then replaces the estimate.
 */
class ServerClock {
  /** The server's time minus `performance.now()`, in milliseconds. */
  #offset: number | null = null
  #roundTripMs = Number.POSITIVE_INFINITY
  #sampledAt = 0

  sample(serverMs: number, sentAt: number, receivedAt: number): void {
    const roundTripMs = receivedAt - sentAt
    const offset = serverMs - (sentAt + receivedAt) / 2
    const isConsistent = this.#offset !== null && Math.abs(offset - this.#offset) <= (roundTripMs + this.#roundTripMs) / 2 + driftMs
    if (isConsistent && roundTripMs > this.#roundTripMs && receivedAt - this.#sampledAt < sampleTtlMs) return
    this.#offset = offset
    this.#roundTripMs = roundTripMs
    this.#sampledAt = receivedAt
  }

  /** Returns the earliest server time at which `performance.now()` can equal `at`, or null without a recent sample. */
  earliestAt(at: number): number | null {
    return this.now() === null ? null : at + (this.#offset ?? 0) - this.#roundTripMs / 2
  }

  /** Returns the estimated time on the server. Returns null before the first sample, and when the last sample is too old. */
  now(): number | null {
    const now = performance.now()
    return this.#offset === null || now - this.#sampledAt > 10 * sampleTtlMs ? null : now + this.#offset
  }
}
