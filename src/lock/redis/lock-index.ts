/**
 * Which keys a listing looks at: one sorted set with an entry `<id> <key>` for each
 * acquisition, scored by its end on the server's clock. An entry is only a hint: the
 * lock itself tells who holds it.
 *
 * Clients write the index beside their calls, and no lock waits for it or fails by it.
 * The scripts of a lock cannot: in a cluster they reach only their own slot. An idle
 * client writes at once, a busy one gathers, and what is released by then costs nothing.
 */
import { type RedisConnection, redisScript } from '../../connections/redis/connection.ts'
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { Coalescer } from '../../std/async/coalescer.ts'

/** After a write, and after one that has failed. */
const batchDelayMs = 25
const retryMs = 1_000
/** Entries that wait to be written. Past it a lease is entered at its next extension. */
const pendingEntriesMax = 100_000
/** Entries in one write, and in one listing. */
const writeEntriesMax = 1_000
const readEntriesMax = 200_000

/** KEYS[1] index; ARGV entry, ms (0 removes it), … Drops more entries that have ended than it adds. */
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

/** A script, since a client with `scaleReads` would ask a replica. */
const readScript = redisScript(`return redis.call('ZRANGE', KEYS[1], -${readEntriesMax}, -1)`)

interface PendingEntry {
  readonly ms: number
  /** Whether the index may have the entry already. */
  readonly mayBeIndexed: boolean
}

export class LockIndex {
  readonly #connection: RedisConnection
  readonly #name: string
  readonly #writes = new Coalescer(() => this.#write())
  /** By entry. */
  #pending = new Map<string, PendingEntry>()
  #isBatching = false

  constructor(connection: RedisConnection, prefix: string) {
    this.#connection = connection
    this.#name = `${prefix}index`
  }

  /** An acquisition holds the key or waits for it, for `ms` at most. */
  add(key: string, id: string, ms: number, mayBeIndexed: boolean): void {
    const entry = `${id} ${key}`
    this.#enqueue(entry, { ms, mayBeIndexed: this.#pending.get(entry)?.mayBeIndexed ?? mayBeIndexed })
  }

  /** Somebody else holds the key, who may keep no index. */
  addHeld(key: string, ms: number): void {
    this.add(key, '', ms, true)
  }

  remove(key: string, id: string): void {
    const entry = `${id} ${key}`
    if (this.#pending.get(entry)?.mayBeIndexed === false) this.#pending.delete(entry)
    else this.#enqueue(entry, { ms: 0, mayBeIndexed: true })
  }

  /** The keys that may be in use, once the other clients have had time to write. */
  async keys(): Promise<string[]> {
    await Promise.all([this.#writes.run(), pause(2 * batchDelayMs, this.#connection.lifetime.signal)])
    const entries = (await this.#connection.script('listing locks', readScript, this.#name, [])) as string[]
    return [...new Set(entries.reverse().map((entry) => entry.slice(entry.indexOf(' ') + 1)))]
  }

  #enqueue(entry: string, pending: PendingEntry): void {
    if (this.#pending.size < pendingEntriesMax || this.#pending.has(entry)) this.#pending.set(entry, pending)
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
        const args = remaining.slice(0, writeEntriesMax).flatMap(([entry, { ms }]) => [entry, Math.ceil(ms)])
        await this.#connection.script('writing the index of locks', writeScript, this.#name, args)
      }
    } finally {
      for (const [entry, { ms }] of remaining) if (!this.#pending.has(entry)) this.#enqueue(entry, { ms, mayBeIndexed: true })
    }
  }
}
