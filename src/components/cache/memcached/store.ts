/**
 * The cache's shared store on Memcached. Memcached has no scripts, so the operations on a record (`cache/l2/record.ts`)
 * use compare-and-swap. Each operation reads the record, computes the new record and writes it. If another client wrote
 * the record first, the operation starts again.
 *
 * Limitations of Memcached:
 * - It has no notifications, so callers that wait for a load poll at increasing intervals.
 * - It has no clock that clients can read, so times come from the clocks of the nodes. These clocks must agree to
 *   within a few milliseconds for TTLs to be accurate.
 * - It evicts a key's version floor together with the key. The lease of an in-flight load is evicted too, so that load
 *   cannot store its result. But if a later load reads from a lagging replica, only the version floors in its own
 *   node's memory can stop the outdated value.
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
import { HeadraceError } from '../../../std/errors/errors.ts'
import { MemcachedConnection, type MemcachedOptions, type WriteResult } from './connection.ts'

const emptyKeepMs = 60_000
const tagKeepMs = 7 * 86_400_000
const claimKeepMs = 30 * 86_400_000

const attemptsMax = 100
const retryPauseMsMax = 4

/** The interval doubles with each poll. */
const pollIntervalMs = 4
const pollIntervalMsMax = 64

/** The space that Memcached needs for an item in addition to its value: the key, flags and list pointers. */
const itemOverheadBytes = 512

interface RecordUpdate<T> {
  readonly record: CacheRecord | null
  readonly keepMs: number
  readonly result: T
}

interface LeaseStep {
  readonly record: CacheRecord
  readonly state: LeaseAnswer['state']
  readonly leftMs: number
  readonly holder: string
}

/**
 * Creates the shared cache tier on Memcached.
 *
 * ```ts
 * const cache = createCache({
 *   store: memcachedCache({ url: process.env.MEMCACHED_URL }),
 *   l1TtlMsWithoutBus: 500, // how long other processes may serve an invalidated value
 * })
 * ```
 */
export function memcachedCache(options: MemcachedOptions = {}): CacheStore {
  return new MemcachedCacheStore(options)
}

class MemcachedCacheStore implements CacheStore {
  readonly engine = 'memcached'
  readonly push = false
  readonly name: string
  readonly bodyBytesMax: number
  readonly #connection: MemcachedConnection
  /** The longest retention of floors that any cache has requested. Every write resets its key's expiry, and so needs it. */
  #floorKeepMs = 0
  /** Likewise for expired values. */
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
          // Write a record even if the key has none, and so no lease to revoke. A concurrent `set` may also have found
          // no record, and its compare-and-swap must fail.
          return { record: { ...emptyRecord(), floor: record.floor }, keepMs: found ? this.#floorKeepMs : emptyKeepMs, result: undefined }
        })
      }),
    )
  }

  mark(tag: string, proposed: string): Promise<TagMark> {
    return this.#mark(tag, proposed, 'read')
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

  /** `step` may modify the record that it receives. */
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

  /** Clears the value and the lease after a loaded value was too large, so that other callers stop waiting for it. */
  async #resetRecord(key: string): Promise<void> {
    await this.#update(key, ({ floor }) => {
      const record = { ...emptyRecord(), floor }
      return { record, keepMs: this.#ttlMsOf(record, Date.now()), result: undefined }
    })
  }

  /** The TTL of a rewritten record must be recomputed, because Memcached does not report the remaining TTL. */
  #ttlMsOf({ freshUntil, floor }: CacheRecord, now: number): number {
    return Math.max(freshUntil - now + this.#staleKeepMs, emptyKeepMs, floor > 0 ? this.#floorKeepMs : 0)
  }

  /** Reads or updates a `TagMark`, which is stored as the text "stamp floor changed-at". */
  async #mark(tag: string, proposed: string, to: number | 'read' | 'cut'): Promise<TagMark> {
    const name = `t:${tag}`
    for (let attempts = 0; attempts < attemptsMax; attempts++) {
      const item = await this.#connection.gets(name)
      const [oldStamp, oldFloor = '0', oldChangedAt = '0'] = item === null ? [] : item.value.toString('latin1').split(' ')
      const stamp = oldStamp === undefined || to === 'cut' ? proposed : oldStamp
      const floor = typeof to === 'number' ? Math.max(to, Number(oldFloor)) : Number(oldFloor)
      const now = Date.now()
      const changedAt = to === 'read' ? Number(oldChangedAt) : now
      const mark = { stamp, floor, changedMs: now - changedAt }
      if (to === 'read' && stamp === oldStamp) return mark
      const bytes = Buffer.from(`${stamp} ${floor} ${changedAt}`, 'latin1')
      const stored =
        item === null ? await this.#connection.add(name, bytes, tagKeepMs) : await this.#connection.cas(name, item, bytes, tagKeepMs)
      if (stored === 'stored') return mark
      if (attempts > 2) await pause(Math.random() * retryPauseMsMax)
    }
    throw this.#contentionError(tag)
  }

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
        // Stop waiting. The caller's next request to Memcached will detect the failure.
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
