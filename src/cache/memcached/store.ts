/**
 * The shared store of the cache on Memcached: the protocol of the record
 * (`cache/l2/record.ts`) by compare-and-swap, since Memcached has no
 * scripts. Every step reads the record, works out the next one, and writes it
 * unless somebody else was first; then it starts over.
 *
 * What Memcached cannot do: it does not push, so waiters look again, at growing
 * pauses; it has no clock to read, so times go by the clocks of the nodes, which
 * must agree to a few milliseconds of a time to live; and it evicts floors with
 * their keys. A load under way is evicted with them, so it cannot fill; a load
 * that begins afterwards on a replica that lags is stopped only by the floors
 * that its own node remembers.
 */
import { setTimeout as pause } from 'node:timers/promises'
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
import { type CacheRecord, decodeRecord, emptyRecord, encodeRecord, headerBytes, newToken, noToken, viewRecord } from '../l2/record.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { MemcachedConnection, type MemcachedOptions, type WriteResult } from './connection.ts'

const emptyKeepMs = 60_000
const tagKeepMs = 7 * 86_400_000
const claimKeepMs = 30 * 86_400_000

/** Tries of one step while others write the same key. */
const attemptsMax = 100
const retryPauseMsMax = 4

/** A waiter looks again after 4 ms, then twice as long each time, up to 64. */
const pollIntervalMs = 4
const pollIntervalMsMax = 64

/** What Memcached needs of an item besides its value: key, flags, links. */
const itemOverheadBytes = 512

interface RecordUpdate<T> {
  /** Null leaves the record as it is. */
  readonly record: CacheRecord | null
  readonly keepMs: number
  readonly result: T
}

interface LeaseStep {
  readonly record: CacheRecord
  readonly state: LeaseAnswer['state']
  readonly leftMs: number
  /** Whose lease it is. */
  readonly holder: string
}

/** The shared tier on Memcached: `createCache({ store: memcachedCache({ url }) })`. */
export function memcachedCache(options: MemcachedOptions = {}): CacheStore {
  return new MemcachedCacheStore(options)
}

class MemcachedCacheStore implements CacheStore {
  readonly engine = 'memcached'
  readonly push = false
  readonly name: string
  readonly bodyBytesMax: number
  readonly #connection: MemcachedConnection
  /** The longest that a cache on this store has asked for: what is written sets the time of its key anew. */
  #floorKeepMs = 0
  /** The same for a value that is over its time. */
  #staleKeepMs = emptyKeepMs

  constructor(options: MemcachedOptions) {
    this.#connection = new MemcachedConnection(options)
    this.name = `Memcached at ${this.#connection.address}`
    this.bodyBytesMax = (options.itemBytesMax ?? 1024 ** 2) - headerBytes - itemOverheadBytes
  }

  async read(key: string): Promise<StoreRead> {
    return viewRecord(await this.#connection.get(`k:${key}`), Date.now())
  }

  async lease(request: LeaseRequest): Promise<LeaseAnswer> {
    const { key, floor, minVersion, leaseMs, refresh, floorKeepMs = floorKeepMsDefault, staleKeepMs = 0 } = request
    this.#staleKeepMs = Math.max(this.#staleKeepMs, staleKeepMs)
    this.#floorKeepMs = Math.max(this.#floorKeepMs, floorKeepMs)
    const token = newToken()
    const { record, state, leftMs, holder } = await this.#update<LeaseStep>(key, (record) => {
      const now = Date.now()
      const raised = floor > record.floor
      if (raised) raise(record, floor, now)
      const hit = record.version >= Math.max(0, record.floor, minVersion) && record.freshUntil > now
      const keep = { record: raised ? record : null, keepMs: this.#ttlMsOf(record, now) }
      if (hit && !refresh) return { ...keep, result: { record, state: 'hit', leftMs: 0, holder: '' } }
      if (record.leaseUntil > now && record.leaseFloor >= record.floor) {
        return { ...keep, result: { record, state: 'wait', leftMs: record.leaseUntil - now, holder: record.token } }
      }
      const leased = { ...record, leaseUntil: now + leaseMs, token, leaseFloor: record.floor }
      return {
        record: leased,
        keepMs: Math.max(this.#ttlMsOf(leased, now), 2 * leaseMs),
        result: { record: leased, state: 'leased', leftMs: 0, holder: token },
      }
    })
    const read = viewRecord(encodeRecord(record), Date.now())
    if (state === 'leased') return { state, token, read }
    if (state === 'hit') return { state, read }
    return { state, read, filled: (forMs, signal) => this.#pollLease(key, holder, Math.min(forMs, leftMs), signal) }
  }

  extend(key: string, token: string, leaseMs: number): Promise<boolean> {
    return this.#update(key, (record) => {
      if (record.token !== token) return { record: null, keepMs: 0, result: false }
      const now = Date.now()
      return { record: { ...record, leaseUntil: now + leaseMs }, keepMs: Math.max(this.#ttlMsOf(record, now), 2 * leaseMs), result: true }
    })
  }

  fill({
    key,
    token,
    version,
    raise: raisesFloor,
    replaces = false,
    body,
    freshMs,
    keepMs,
    floorKeepMs = floorKeepMsDefault,
    withinMs = Number.POSITIVE_INFINITY,
  }: FillRequest): Promise<FillAnswer> {
    this.#floorKeepMs = Math.max(this.#floorKeepMs, floorKeepMs)
    const until = performance.now() + withinMs
    return this.#update<FillAnswer>(
      key,
      (record) => {
        const now = Date.now()
        if ((token !== null && token !== record.token) || performance.now() > until)
          return { record: null, keepMs: 0, result: 'superseded' }
        const fillVersion = version ?? record.floor
        if (raisesFloor && fillVersion > record.floor) raise(record, fillVersion, now)
        const ended = { ...record, leaseUntil: 0, token: noToken }
        if (fillVersion < record.floor || (version !== null && !replaces && fillVersion < record.version && record.freshUntil > now))
          return { record: ended, keepMs: this.#ttlMsOf(record, now), result: 'below-floor' }
        const filled = { ...ended, version: fillVersion, freshUntil: now + freshMs, belowSince: 0, body }
        return { record: filled, keepMs: record.floor > 0 ? Math.max(keepMs, this.#floorKeepMs) : keepMs, result: 'stored' }
      },
      'too-large',
    )
  }

  async release(key: string, token: string): Promise<void> {
    await this.#update(key, (record) => {
      if (record.token !== token) return { record: null, keepMs: 0, result: undefined }
      return { record: { ...record, leaseUntil: 0, token: noToken }, keepMs: this.#ttlMsOf(record, Date.now()), result: undefined }
    })
  }

  async change(changes: readonly Change[], floorKeepMs: number): Promise<void> {
    this.#floorKeepMs = Math.max(this.#floorKeepMs, floorKeepMs)
    await Promise.all(
      changes.map(({ kind, name, version }) => {
        if (kind === 'tag') return this.#mark(name, newToken(), version === null ? 'cut' : version)
        return this.#update(name, (record, found) => {
          const now = Date.now()
          if (version !== null) {
            if (version <= record.floor) return { record: null, keepMs: 0, result: undefined }
            raise(record, version, now)
            return { record, keepMs: this.#ttlMsOf(record, now), result: undefined }
          }
          // Without a record there is no lease, but there may be a `set` on its way that has found none, too.
          return { record: { ...emptyRecord(), floor: record.floor }, keepMs: found ? this.#floorKeepMs : emptyKeepMs, result: undefined }
        })
      }),
    )
  }

  mark(tag: string, proposed: string): Promise<TagMark> {
    return this.#mark(tag, proposed, 'look')
  }

  async claim(name: string, text: string): Promise<string> {
    for (let attempts = 0; attempts < attemptsMax; attempts++) {
      const found = await this.#connection.get(`c:${name}`)
      if (found !== null) return found.toString()
      if ((await this.#connection.add(`c:${name}`, Buffer.from(text), claimKeepMs)) === 'stored') return text
    }
    throw this.#contentionError(name)
  }

  close(): Promise<void> {
    return this.#connection.close()
  }

  /** One step on a record. `step` may change the record it is given. */
  async #update<T>(key: string, step: (record: CacheRecord, found: boolean) => RecordUpdate<T>, tooLarge?: T): Promise<T> {
    const name = `k:${key}`
    for (let attempts = 0; attempts < attemptsMax; attempts++) {
      const item = await this.#connection.gets(name)
      const old = decodeRecord(item?.value ?? null)
      const { record, keepMs, result } = step(old ?? emptyRecord(), old !== null)
      if (record === null) return result
      const bytes = encodeRecord(record)
      const stored: WriteResult =
        item === null ? await this.#connection.add(name, bytes, keepMs) : await this.#connection.cas(name, item, bytes, keepMs)
      if (stored === 'stored') return result
      if (stored === 'too-large') {
        if (tooLarge === undefined)
          throw new HeadraceError(
            'engine-failed',
            `${this.name} does not accept a record of ${bytes.length} bytes: raise its -I, or lower itemBytesMax.`,
          )
        await this.#resetRecord(key)
        return tooLarge
      }
      if (attempts > 2) await pause(Math.random() * retryPauseMsMax)
    }
    throw this.#contentionError(key)
  }

  /** The value does not fit: those who wait for it need not. */
  async #resetRecord(key: string): Promise<void> {
    await this.#update(key, ({ floor }) => {
      const record = { ...emptyRecord(), floor }
      return { record, keepMs: this.#ttlMsOf(record, Date.now()), result: undefined }
    })
  }

  /** How long a record that is written again is kept: Memcached does not tell what was left of its time. */
  #ttlMsOf({ freshUntil, floor }: CacheRecord, now: number): number {
    return Math.max(freshUntil - now + this.#staleKeepMs, emptyKeepMs, floor > 0 ? this.#floorKeepMs : 0)
  }

  /** The mark of a tag is "stamp floor changed-at". */
  async #mark(tag: string, proposed: string, to: number | 'look' | 'cut'): Promise<TagMark> {
    const name = `t:${tag}`
    for (let attempts = 0; attempts < attemptsMax; attempts++) {
      const item = await this.#connection.gets(name)
      const [oldStamp, oldFloor = '0', oldChangedAt = '0'] = item === null ? [] : item.value.toString('latin1').split(' ')
      const stamp = oldStamp === undefined || to === 'cut' ? proposed : oldStamp
      const floor = typeof to === 'number' ? Math.max(to, Number(oldFloor)) : Number(oldFloor)
      const now = Date.now()
      const changedAt = to === 'look' ? Number(oldChangedAt) : now
      const mark = { stamp, floor, changedMs: now - changedAt }
      if (to === 'look' && stamp === oldStamp) return mark
      const bytes = Buffer.from(`${stamp} ${floor} ${changedAt}`, 'latin1')
      const stored =
        item === null ? await this.#connection.add(name, bytes, tagKeepMs) : await this.#connection.cas(name, item, bytes, tagKeepMs)
      if (stored === 'stored') return mark
      if (attempts > 2) await pause(Math.random() * retryPauseMsMax)
    }
    throw this.#contentionError(tag)
  }

  /** Waits until the lease is no longer that of `holder`. */
  async #pollLease(key: string, holder: string, forMs: number, signal?: AbortSignal): Promise<void> {
    const until = performance.now() + forMs
    for (let pauseMs = pollIntervalMs; ; pauseMs = Math.min(2 * pauseMs, pollIntervalMsMax)) {
      const leftMs = until - performance.now()
      if (leftMs <= 0 || signal?.aborted === true) return
      await pause(Math.min(pauseMs * (0.75 + Math.random() / 2), leftMs))
      try {
        const record = decodeRecord(await this.#connection.get(`k:${key}`))
        if (record === null || record.token !== holder) return
      } catch {
        // The caller finds out by itself.
        return
      }
    }
  }

  #contentionError(key: string): HeadraceError {
    return new HeadraceError(
      'engine-unavailable',
      `${this.name}: too many concurrent writes to the key ${JSON.stringify(key.slice(0, 80))}.`,
    )
  }
}

function raise(record: CacheRecord, to: number, now: number): void {
  record.floor = to
  if (record.version >= 0 && record.version < to && record.belowSince === 0) record.belowSince = now
}
