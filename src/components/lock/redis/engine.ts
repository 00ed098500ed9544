/**
 * The lock engine for Redis or Valkey, on a single server or a cluster. The protocol is in `scripts.ts`, the
 * notifications are in `notifications.ts`, and the index for listings is in `lock-index.ts`.
 *
 * Redis may lose the most recent writes in a failover, and loses all data on a restart if persistence is off. Two
 * clients can then both believe that they hold a lock, until the older holder contacts Redis again. Tokens still
 * increase, so the fence in the database keeps writes safe.
 */
import type { Redis } from 'ioredis'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import {
  type LockAnswer,
  type LockEnd,
  type LockEngine,
  type LockEvents,
  type LockHolder,
  type LockRequest,
  type LockStatus,
  readWriteLimit,
} from '../contract.ts'
import { clientName } from '../../../std/os/client-name.ts'
import {
  addressOf,
  RedisConnection,
  type RedisConnectionOptions,
  type RedisScript,
  redisScript as script,
  redisConnectionOptions,
} from '../../../connections/redis/connection.ts'
import { detach } from '../../../std/async/detach.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import { LockIndex } from './lock-index.ts'
import { lockScripts, tokenMemoryMsOf, withTokenMemory } from './scripts.ts'
import { RedisLockNotifications } from './notifications.ts'

export interface RedisLocksOptions extends RedisConnectionOptions {
  /** The prefix of every Redis key and channel: 1 to 64 letters, digits, `:`, `_`, `.` or `-`. Default: 'headrace:lock:'. */
  readonly prefix?: string | undefined
  /** The maximum number of waiters for one key. Default: 10000. */
  readonly waitersMax?: number | undefined
  /** How long the last fencing token of a key is retained after the key's last lease, in milliseconds. Default: one hour. */
  readonly tokenMemoryMs?: number | undefined
}

/** The number of keys that one SCAN call examines, and of locks that a listing reads concurrently. */
const scanKeys = 1_000
const concurrentReadsMax = 200

/**
 * Creates a lock engine for Redis.
 *
 * ```ts
 * const locks = createLocks(redisLocks({ url: process.env.REDIS_URL }))
 * await locks.using('report', () => sendReport())
 * await locks.close()
 * ```
 */
export function redisLocks(options: RedisLocksOptions = {}): LockEngine {
  return new RedisLockEngine(options)
}

class RedisLockEngine implements LockEngine {
  readonly engine = 'redis'
  readonly client: string
  readonly tellsGaps: boolean
  readonly #connection: RedisConnection
  readonly #prefix: string
  readonly #notifications: RedisLockNotifications
  readonly #index: LockIndex
  readonly #tokenMemoryMs: number
  readonly #scripts: { readonly [K in keyof ReturnType<typeof lockScripts>]: RedisScript }

  constructor(options: RedisLocksOptions) {
    checkNames('redisLocks', options, [...redisConnectionOptions, 'prefix', 'waitersMax', 'tokenMemoryMs'])
    const { prefix = 'headrace:lock:', waitersMax = 10_000, tokenMemoryMs = 3_600_000, ...connection } = options
    if (!/^[A-Za-z0-9:_.-]{1,64}$/.test(prefix))
      throw new HeadraceError('option-invalid', 'prefix must be 1 to 64 letters, digits, colons, dots, dashes or underscores.')
    checkInteger('waitersMax', waitersMax, 1, 1_000_000)
    checkInteger('tokenMemoryMs', tokenMemoryMs, 1_000, 30 * 86_400_000)
    this.#connection = new RedisConnection(connection)
    this.tellsGaps = !this.#connection.cluster
    this.client = withTokenMemory(clientName(), tokenMemoryMs)
    this.#prefix = prefix
    this.#tokenMemoryMs = tokenMemoryMs
    this.#notifications = new RedisLockNotifications(this.#connection, prefix, this.client)
    this.#index = new LockIndex(this.#connection, prefix)
    const texts = lockScripts({ prefix, cluster: this.#connection.cluster, waitersMax, memoryMs: tokenMemoryMs })
    this.#scripts = {
      acquire: script(texts.acquire),
      release: script(texts.release),
      extend: script(texts.extend),
      break: script(texts.break),
      status: script(texts.status),
    }
    warnOfEviction(this.#connection)
  }

  listen(events: LockEvents): void {
    this.#notifications.listen(events)
  }

  async acquire(request: LockRequest): Promise<LockAnswer> {
    const { key, id, permits, limit, ttlMs, waitMs, tokenFloor } = request
    const redisKey = this.#redisKey(key)
    if (waitMs > 0) {
      if (this.#connection.cluster) {
        // In a cluster, each lock needs its own notification channel, so subscribe only if the lock is not free.
        const first = await this.acquire({ ...request, waitMs: 0 })
        if (first.state !== 'refused') return first
      }
      const subscribing = this.#notifications.ready(redisKey, waitMs)
      if (subscribing !== undefined) await subscribing
    }
    const keepMs = ttlMs + this.#tokenMemoryMs
    const floor = String(tokenFloor).padStart(16, '0')
    const args = permits === readWriteLimit ? [id, keepMs, waitMs, floor] : [id, keepMs, waitMs, floor, ` ${permits} ${limit} `]
    const reply = await this.#connection.script('taking a lock', this.#scripts.acquire, redisKey, args)
    const result = toAcquireResult(reply, ttlMs)
    if (result.state === 'granted') this.#index.add(key, id, ttlMs, typeof reply !== 'string')
    else if (result.state === 'queued') this.#index.add(key, id, waitMs + ttlMs, true)
    else if (result.state === 'refused') this.#index.addHeld(key, result.endsInMs)
    return result
  }

  async extend(key: string, id: string, token: number, ttlMs: number): Promise<LockEnd> {
    const result = toLockEnd(
      await this.#connection.script('extending a lock', this.#scripts.extend, this.#redisKey(key), [id, token, ttlMs]),
    )
    if (result.held) this.#index.add(key, id, ttlMs, true)
    return result
  }

  async release(key: string, id: string): Promise<LockEnd> {
    const result = toLockEnd(await this.#connection.script('releasing a lock', this.#scripts.release, this.#redisKey(key), [id]))
    this.#index.remove(key, id)
    return result
  }

  async break(key: string, id = ''): Promise<number> {
    return Number(await this.#connection.script('breaking a lock', this.#scripts.break, this.#redisKey(key), [id]))
  }

  async list(max: number, scan = false): Promise<LockStatus[]> {
    const found = new Map<string, LockStatus>()
    for await (const keys of this.#keys(scan)) {
      for (let from = 0; from < keys.length && found.size < max; from += concurrentReadsMax)
        for (const status of await Promise.all(keys.slice(from, from + concurrentReadsMax).map((key) => this.status(key))))
          if (status !== null) found.set(status.key, status)
      if (found.size >= max) break
    }
    return [...found.values()].slice(0, max)
  }

  /**
   * Yields the keys that may be in use. They come from a scan if `scan` is true or a single SCAN call suffices, and
   * otherwise from the index, which can miss a key.
   */
  async *#keys(scan: boolean): AsyncGenerator<string[]> {
    const { cluster, keyPrefix } = this.#connection
    if (cluster && this.#connection.client.status !== 'ready') await this.#connection.call('listing locks', (client) => client.ping())
    // The Redis client adds its `keyPrefix` to keys but not to patterns, and does not strip the prefix from SCAN results.
    const pattern = `${keyPrefix.replace(/[\\*?[\]]/g, '\\$&')}${this.#prefix}{*}`
    for (const node of this.#connection.masters()) {
      let cursor = '0'
      do {
        const [next, names] = await this.#connection.call('listing locks', () => node.scan(cursor, 'MATCH', pattern, 'COUNT', scanKeys))
        cursor = next
        if (cursor !== '0' && !scan) return yield await this.#index.keys()
        yield names.map((name) => decodeKey(name.slice(keyPrefix.length + this.#prefix.length + 1, -1)))
      } while (cursor !== '0')
    }
  }

  close(): Promise<void> {
    return this.#connection.close()
  }

  async status(key: string): Promise<LockStatus | null> {
    const reply = await this.#connection.script('listing locks', this.#scripts.status, this.#redisKey(key), [])
    const [time, value, waiters, flat] = reply as [unknown, string, unknown, string[]]
    const now = Number(time)
    const waiting = Number(waiters)
    const [last = '', second = '', third = '', fourth = '', id = ''] = value.slice(1).split(' ')
    const hasSingleHolder = value.startsWith('x')
    const entries = hasSingleHolder
      ? [id, `${third} ${last} ${Math.floor(Number(last) / 1_000) + Number(second) - tokenMemoryMsOf(id, this.#tokenMemoryMs)}`]
      : flat
    const holders: LockHolder[] = []
    for (let i = 0; i + 1 < entries.length; i += 2) {
      const [permits = 0, token = 0, expiry = 0] = (entries[i + 1] ?? '').split(' ').map(Number)
      if (expiry > now) holders.push({ id: entries[i] ?? '', token, permits, remainingMs: expiry - now })
    }
    if (holders.length === 0 && waiting === 0) return null
    return {
      key,
      limit: Number(hasSingleHolder ? fourth : second),
      lastToken: Number(last),
      holders,
      waiting,
    }
  }

  /** The part in braces is the hash tag, so all data of one lock is in the same cluster slot. */
  #redisKey(key: string): string {
    return `${this.#prefix}{${encodeKey(key)}}`
  }
}

function toAcquireResult(reply: unknown, ttlMs: number): LockAnswer {
  if (typeof reply === 'string') return { state: 'granted', token: Number(reply), remainingMs: ttlMs }
  const [state, value, ms, tokenBefore] = (reply as unknown[]).map(Number) as [number, number, number, number]
  switch (state) {
    case 1:
      return { state: 'granted', token: value, remainingMs: ms }
    case 0:
      return { state: 'queued', endsInMs: ms, tokenBefore }
    case -1:
      return { state: 'refused', endsInMs: ms, tokenBefore }
    case -2:
      return { state: 'limit-differs', limit: value }
    default:
      return { state: 'full' }
  }
}

function toLockEnd(reply: unknown): LockEnd {
  if (!Array.isArray(reply)) return { held: true, tokenBefore: null }
  const [held, tokenBefore] = reply.map(Number) as [number, number]
  return { held: held === 1, tokenBefore }
}

/** Escapes braces in a lock key, because they would change where the Redis hash tag ends. */
const encodeKey = (key: string): string =>
  /[%{}]/.test(key) ? key.replace(/[%{}]/g, (character) => `%${character.charCodeAt(0).toString(16)}`) : key
const decodeKey = (text: string): string => text.replace(/%(25|7b|7d)/g, (_, hex: string) => String.fromCharCode(Number.parseInt(hex, 16)))

/**
 * Warns, once per address, if a Redis server may evict locks. Every lock has an expiry, so the `volatile-` policies can
 * evict locks too. The check runs on each new connection, which may reach a different server. It runs in the
 * background, and never delays or fails a lock call.
 */
function warnOfEviction(connection: RedisConnection): void {
  const { client, lifetime } = connection
  const operation = 'reading the eviction policy'
  const warned = new Set<string>()
  const checkPolicy = async (master: Redis): Promise<void> => {
    // Read the eviction policy with INFO, because managed Redis services forbid CONFIG.
    const policy = /^maxmemory_policy:(\S+)/m.exec(await connection.withTimeout(operation, master.info('memory')))?.[1]
    const address = addressOf(master)
    if (policy === undefined || policy === 'noeviction' || warned.has(address)) return
    warned.add(address)
    const message = `Redis at ${address} has maxmemory-policy ${policy}: when it is full, it may evict a lock that is held, and a second caller gets the lock. Set the policy to noeviction, or put the locks on another server.`
    process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_REDIS_EVICTION' })
  }
  const checkAllMasters = (): void => {
    for (const master of connection.masters()) detach(checkPolicy(master).catch(() => {}))
  }
  client.on('ready', checkAllMasters)
  lifetime.onClose(() => client.off('ready', checkAllMasters))
  if (client.status === 'ready') checkAllMasters()
}
