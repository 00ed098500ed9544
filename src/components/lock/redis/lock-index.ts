/**
 * The index of the keys that a listing of locks inspects. The index is one sorted set with an entry `<id> <key>` for
 * each acquisition. The score is the acquisition's expiry on the server's clock. An entry is only a hint: the lock's
 * own state determines its holders.
 *
 * Clients write the index in the background, so the index never delays or fails a lock call. The lock scripts cannot
 * write the index, because in a cluster they can access only their own slot. An idle client writes immediately, and a
 * busy client batches its entries. A lock that is released before its batch is written causes no write.
 */
import { type RedisConnection, redisScript } from '../../../connections/redis/connection.ts'
import { pause } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'

/** The delay before the next write. `retryMs` applies instead after a failed write. */
const batchDelayMs = 25
const retryMs = 1_000
/** Beyond this limit, a lease is indexed only at its next extension. */
const pendingEntriesMax = 100_000
const writeEntriesMax = 1_000
const readEntriesMax = 200_000

/**
 * KEYS[1] is the index. ARGV contains pairs of an entry and its lifetime in milliseconds, where 0 removes the entry.
 * Each call can remove more expired entries than it adds.
 */
const writeScript = redisScript(`
local I, time = KEYS[1], redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local longest = 0
for i = 1, #ARGV, 2 do
  local ms = tonumber(ARGV[i + 1])
  if ms == 0 then redis.call('ZREM', I, ARGV[i]) else redis.call('ZADD', I, string.format('%.0f', now + ms), ARGV[i]) end
  longest = math.max(longest, ms)
end
for _ = 1, #ARGV do
  local first = redis.call('ZRANGE', I, 0, 0, 'WITHSCORES')
  if not first[1] or tonumber(first[2]) >= now then break end
  redis.call('ZREM', I, first[1])
end
if longest > 0 and redis.call('PTTL', I) < longest then redis.call('PEXPIRE', I, longest) end
`)

/** This is a script, because a Redis client with the `scaleReads` option would send a plain read to a replica. */
const readScript = redisScript(`return redis.call('ZRANGE', KEYS[1], -${readEntriesMax}, -1)`)

interface PendingEntry {
  readonly key: string
  /** The id of the acquisition. Empty if another client holds the key. */
  readonly id: string
  readonly ms: number
  readonly mayBeIndexed: boolean
}

/** An acquisition has only one key, so its id is enough to identify its entry. An id never starts with a space. */
const nameOf = (key: string, id: string): string => id || ` ${key}`

export class LockIndex {
  readonly #connection: RedisConnection
  readonly #name: string
  readonly #writes = new Coalescer(() => this.#write())
  /** Keyed by `nameOf`. */
  #pending = new Map<string, PendingEntry>()
  #isBatching = false

  constructor(connection: RedisConnection, prefix: string) {
    this.#connection = connection
    this.#name = `${prefix}index`
  }

  /** Records that an acquisition holds the key, or waits for it, for at most `ms`. */
  add(key: string, id: string, ms: number, mayBeIndexed: boolean): void {
    this.#enqueue({ key, id, ms, mayBeIndexed: this.#pending.get(nameOf(key, id))?.mayBeIndexed ?? mayBeIndexed })
  }

  /** Adds a key that another client holds, because that client might not add the key itself. */
  addHeld(key: string, ms: number): void {
    this.add(key, '', ms, true)
  }

  remove(key: string, id: string): void {
    const name = nameOf(key, id)
    if (this.#pending.get(name)?.mayBeIndexed === false) this.#pending.delete(name)
    else this.#enqueue({ key, id, ms: 0, mayBeIndexed: true })
  }

  /** Returns the keys that may be in use. Waits briefly first, so that other clients can write their pending entries. */
  async keys(): Promise<string[]> {
    await Promise.all([this.#writes.run(), pause(2 * batchDelayMs, this.#connection.lifetime.signal)])
    const entries = (await this.#connection.script('listing locks', readScript, this.#name, [])) as string[]
    return [...new Set(entries.reverse().map((entry) => entry.slice(entry.indexOf(' ') + 1)))]
  }

  #enqueue(entry: PendingEntry): void {
    const name = nameOf(entry.key, entry.id)
    if (this.#pending.size < pendingEntriesMax || this.#pending.has(name)) this.#pending.set(name, entry)
    if (!this.#isBatching) detach(this.#flushAndReschedule())
  }

  async #flushAndReschedule(): Promise<void> {
    this.#isBatching = this.#pending.size > 0
    if (!this.#isBatching) return
    const pauseMs = await this.#writes.run().then(
      () => batchDelayMs,
      () => retryMs,
    )
    this.#connection.lifetime.after(pauseMs, 'idle', () => this.#flushAndReschedule())
  }

  async #write(): Promise<void> {
    const remaining = [...this.#pending]
    this.#pending = new Map()
    try {
      for (; remaining.length > 0; remaining.splice(0, writeEntriesMax)) {
        const args = remaining.slice(0, writeEntriesMax).flatMap(([, { key, id, ms }]) => [`${id} ${key}`, Math.ceil(ms)])
        await this.#connection.script('writing the index of locks', writeScript, this.#name, args)
      }
    } finally {
      for (const [name, entry] of remaining) if (!this.#pending.has(name)) this.#enqueue({ ...entry, mayBeIndexed: true })
    }
  }
}
