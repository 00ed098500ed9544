/**
 * A cache namespace in the shared store (L2). It encodes and decodes values, and every call to the store has a timeout.
 * Methods return null when the store is unavailable.
 */
import type { CacheStore, Change, FillAnswer, FillRequest, LeaseAnswer, StoreRead } from '../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { CacheCore } from '../core.ts'
import type { Invalidator } from '../invalidation/invalidator.ts'
import type { LoadResult } from '../loading/load-context.ts'
import type { LocalState } from '../local-state.ts'
import type { Settings } from '../options.ts'
import type { Flight } from '../loading/flight.ts'
import { type TagSnapshot, areTagsValid } from '../invalidation/tags.ts'
import { pack, type Serializer, unpack } from './codec.ts'
import type { EntryContent } from '../l1/entry.ts'
import { LastWriteWins } from './last-write-wins.ts'
import { newToken } from './record.ts'
import type { RendezvousHash } from './rendezvous-hash.ts'
import type { CircuitBreakerStore } from './circuit-breaker-store.ts'
import { NamespaceEras } from './namespace-eras.ts'

export interface SharedValue {
  /** Null if the store has no value that this namespace can decode. */
  readonly content: Omit<EntryContent, 'seals'> | null
  readonly tags: readonly { readonly tag: string; readonly stamp: string }[]
  readonly floor: number
  /** When the floor rose above the value's version, on this process's clock. 0 if the value is not below the floor. */
  readonly belowSince: number
}

/** The right to load a key. `format` names the serializer and the era, and must be written with the loaded value. */
export interface LoadLease {
  readonly state: 'leased'
  readonly token: string
  readonly format: string
  readonly read: SharedValue
}

export type SharedLease =
  | LoadLease
  | { readonly state: 'hit'; readonly read: SharedValue }
  | { readonly state: 'wait'; readonly read: SharedValue; readonly filled: (forMs: number, signal?: AbortSignal) => Promise<void> }

/** `result` is the store's response, or null if there was none. `loaded` is the value as other processes will read it. */
interface PutResult {
  readonly result: FillAnswer | null
  readonly loaded: LoadResult
}

export interface PendingSet {
  /** Records the invalidations that arrive during the `set`. Created by `InFlightLoads.watch`. */
  readonly flight: Flight
  readonly version: number | null
  /** The invalidations to send to the other nodes. */
  readonly changes: readonly Change[]
}

const emptyList: readonly never[] = Object.freeze([])

/** The state of tags is read again if a tag changes during the read. */
const markReadsMax = 3

export class SharedNamespace {
  readonly #core: CacheCore
  readonly #local: LocalState
  readonly #shards: RendezvousHash<CircuitBreakerStore>
  readonly #invalidator: Invalidator
  readonly #serializer: Serializer
  readonly #sets = new LastWriteWins<PutResult, LoadResult | null>()
  readonly eras: NamespaceEras

  constructor(
    core: CacheCore,
    local: LocalState,
    shards: RendezvousHash<CircuitBreakerStore>,
    invalidator: Invalidator,
    serializer: Serializer,
  ) {
    this.#core = core
    this.#local = local
    this.#shards = shards
    this.#invalidator = invalidator
    this.#serializer = serializer
    this.eras = new NamespaceEras(core, local, serializer)
  }

  read(key: string): Promise<StoreRead | null> {
    const name = this.#storeKey(key)
    const store = this.#shards.storeFor(name)
    const read = (driver: CacheStore): Promise<StoreRead> => driver.read(name)
    const usable = this.#isUsable('key', key, store)
    if (usable === true) return store.call(read)
    return Promise.resolve(usable).then((isUsable) => (isUsable ? store.call(read) : null))
  }

  async lease(key: string, floor: number, minVersion: number, refresh: boolean, settings: Settings): Promise<SharedLease | null> {
    const name = this.#storeKey(key)
    const store = this.#shards.storeFor(name)
    if (!(await this.#isUsable('key', key, store))) return null
    const { leaseMs, floorKeepMs } = this.#core.limits
    const format = this.eras.formatOf(store)
    const result: LeaseAnswer | null = await store.call(
      (driver) => driver.lease({ key: name, floor, minVersion, leaseMs, refresh, floorKeepMs, staleKeepMs: keepMsOf(0, settings) }),
      (late) => {
        if (late.state === 'wait') return late.filled(0)
        return late.state === 'leased' ? this.release(key, late.token) : undefined
      },
    )
    if (result === null) return null
    const read = this.decode(key, result.read)
    return result.state === 'leased' ? { ...result, format, read } : { ...result, read }
  }

  /** Returns a function that stops extending the lease. */
  extendWhileLoading(key: string, token: string): () => void {
    const name = this.#storeKey(key)
    const { leaseMs } = this.#core.limits
    const stop = this.#core.lifetime.every(leaseMs / 2, 'idle', async () => {
      if ((await this.#shards.storeFor(name).call((driver) => driver.extend(name, token, leaseMs))) === false) stop()
    })
    return stop
  }

  /**
   * Writes the result of a load to the store. The returned `loaded` is the value after serialization and
   * deserialization, so that all processes see the same value. See `FillRequest` for `replaces`. Throws
   * 'cache-value-invalid'.
   */
  fill(
    key: string,
    { token, format }: LoadLease,
    loaded: LoadResult,
    settings: Settings,
    replaces: boolean,
  ): { readonly loaded: LoadResult; readonly result: Promise<FillAnswer | null> } {
    const name = this.#storeKey(key)
    const store = this.#shards.storeFor(name)
    const { freshMs, version } = loaded
    const body = this.#pack(loaded, format)
    const roundTripped = this.#readBack(body, format, loaded)
    if (freshMs === 0 || body.length > store.driver.bodyBytesMax) {
      if (freshMs > 0) this.#core.stats.tooLarge++
      return { loaded: roundTripped, result: this.#releaseUnfilled(key, token, version) }
    }
    const { floorKeepMs } = this.#core.limits
    const request: FillRequest = {
      key: name,
      token,
      version,
      raise: false,
      replaces,
      body,
      freshMs,
      keepMs: keepMsOf(freshMs, settings),
      floorKeepMs,
    }
    return { loaded: roundTripped, result: store.call((driver) => driver.fill(request)) }
  }

  /**
   * Releases a lease without caching a value. If the bus is not connected, also asks the store whether the key was
   * invalidated during the load, and reports that as a fill would.
   */
  #releaseUnfilled(key: string, token: string, version: number): Promise<FillAnswer | null> {
    if (this.#core.isBusConnected()) return this.release(key, token).then(() => 'too-large')
    const name = this.#storeKey(key)
    return this.#shards.storeFor(name).call(async (driver) => {
      try {
        const [held, { floor }] = await Promise.all([driver.extend(name, token, this.#core.limits.leaseMs), driver.read(name)])
        if (!held) return 'superseded'
        return version < floor ? 'below-floor' : 'too-large'
      } finally {
        await driver.release(name, token)
      }
    })
  }

  async release(key: string, token: string): Promise<void> {
    const name = this.#storeKey(key)
    await this.#shards.storeFor(name).call((driver) => driver.release(name, token).then(() => true))
  }

  /**
   * Stores a value, raises the floor to its version if it has one, and publishes `changes` (from `orderAfterSets`).
   * Returns null if the store has a newer value. Rejects if it cannot confirm that no older value is served.
   */
  set({ flight, version, changes }: PendingSet, value: unknown, freshMs: number, settings: Settings): Promise<LoadResult | null> {
    const store = (): Promise<PutResult> => this.#put(flight, version, value, freshMs, settings)
    const finish = async (stored: PutResult | null): Promise<LoadResult | null> => {
      const isBelowFloor = stored?.result === 'below-floor'
      // If the shared store has applied the `set`, only the other nodes need to be notified. If that fails, deliver the change
      // like a normal invalidation, which is retried until it succeeds.
      const isPublished =
        (isBelowFloor || stored?.result === 'stored') &&
        (await this.#invalidator.publish(this.#local.namespace, changes).then(
          () => true,
          () => false,
        ))
      if (!isPublished) await this.#invalidator.deliver(this.#local.namespace, changes)
      return stored === null || isBelowFloor ? null : stored.loaded
    }
    return this.#sets.write(flight.key, { raisesFloor: version !== null, store, finish })
  }

  /**
   * Makes an invalidation wait for an earlier `set` of the same key, which could otherwise reach the shared store after
   * the invalidation. Returns the invalidations to apply, and a promise that resolves when that `set` has finished.
   * Returns null if there is no such `set`.
   *
   * The returned list always includes an invalidation without a version. A value that is set without a version takes
   * the store's current version floor as its version, even a newly raised floor, so raising the floor alone may not
   * drop the value.
   */
  orderAfterSets(change: Change): { readonly changes: readonly Change[]; readonly stored: Promise<void> } | null {
    const stored = change.kind === 'key' ? this.#sets.whenStored(change.name, change.version !== null) : null
    if (stored === null) return null
    return { changes: change.version === null ? [change] : [{ ...change, version: null }, change], stored }
  }

  /** Writes the value of a `set`, if the store can accept it and none of its tags has changed since the call. */
  async #put(flight: Flight, version: number | null, value: unknown, freshMs: number, settings: Settings): Promise<PutResult> {
    const { key, tags } = flight
    const name = this.#storeKey(key)
    const store = this.#shards.storeFor(name)
    const usable = await this.#isUsable('key', key, store)
    const format = this.eras.formatOf(store)
    const original: LoadResult = {
      value,
      version: version ?? this.#local.floors.get(key),
      freshMs,
      loadMs: 0,
      seals: await this.snapshotTags(tags),
    }
    const body = this.#pack(original, format)
    const loaded = this.#readBack(body, format, original)
    if (freshMs === 0 || body.length > store.driver.bodyBytesMax || !usable || flight.overtaken) return { result: null, loaded }
    const { floorKeepMs, storeTimeoutMs: withinMs } = this.#core.limits
    const request: FillRequest = {
      key: name,
      token: null,
      version,
      raise: version !== null,
      body,
      freshMs,
      keepMs: keepMsOf(freshMs, settings),
      floorKeepMs,
      withinMs,
    }
    return { result: await store.call((driver) => driver.fill(request)), loaded }
  }

  /** Returns the version floor that the store has for a key, or 0 if the store is unavailable. */
  async floorOf(key: string): Promise<number> {
    return (await this.read(key))?.floor ?? 0
  }

  async snapshotTags(tags: readonly string[]): Promise<readonly TagSnapshot[]> {
    if (tags.length === 0) return emptyList
    const known = this.#core.isBusConnected() ? this.#local.tags.known(tags) : null
    if (known !== null) return known
    // If the store is unavailable, take local snapshots. They become invalid when the store is available again.
    return (await this.#fetchTagMarks(tags)) ?? this.#local.seal(tags)
  }

  /** Returns null if one of the value's tags has been invalidated, or if the state of a tag cannot be read. */
  async validSnapshotsOf({ content, tags }: SharedValue): Promise<readonly TagSnapshot[] | null> {
    const names = tags.map(({ tag }) => tag)
    const current = (this.#core.isBusConnected() ? this.#local.tags.known(names) : null) ?? (await this.#fetchTagMarks(names))
    if (current === null || content === null) return null
    const snapshots = current.map((snapshot, index) => ({ ...snapshot, stamp: tags[index]?.stamp ?? '' }))
    return areTagsValid(snapshots, Number.MAX_SAFE_INTEGER) ? snapshots : null
  }

  /** Without a bus, this process is not notified of other processes' invalidations, so a value's time in L1 is limited. */
  limitL1Ttl(content: EntryContent): EntryContent {
    const { bus, l1, limits, now } = this.#core
    if (bus !== null || !l1) return content
    return { ...content, freshUntil: Math.min(content.freshUntil, now() + limits.l1TtlMsWithoutBus) }
  }

  /** Also converts the record's times to this process's clock. */
  decode(key: string, { entry, floor, belowMs }: StoreRead): SharedValue {
    const now = this.#core.now()
    const packed =
      entry === null ? null : unpack(entry.body, this.#serializer, this.eras.formatOf(this.#shards.storeFor(this.#storeKey(key))))
    return {
      content:
        packed === null || entry === null
          ? null
          : { value: packed.value, loadMs: packed.loadMs, version: entry.version, freshUntil: now + entry.freshMs },
      tags: packed === null ? emptyList : packed.tags,
      floor,
      belowSince: belowMs === 0 ? 0 : now - belowMs,
    }
  }

  /**
   * Returns false while an invalidation that drops the key or tag has not reached the store, and until the serializer
   * is registered for the namespace.
   */
  #isUsable(kind: 'key' | 'tag', name: string, store: CircuitBreakerStore): boolean | Promise<boolean> {
    const { namespace } = this.#local
    if (
      this.eras.conflictError !== null ||
      this.#invalidator.hasPendingCut(namespace, kind, name) ||
      this.#invalidator.hasPendingClear(namespace, store)
    )
      return false
    return this.eras.ensureEra(store)
  }

  async #fetchTagMarks(tags: readonly string[]): Promise<readonly TagSnapshot[] | null> {
    const { tags: local } = this.#local
    for (let read = 0; read < markReadsMax; read++) {
      // Read the count before `#isUsable` checks for undelivered invalidations. A concurrent local invalidation without
      // a version is then always noticed: either that check finds it, or it changes the count afterwards.
      const before = local.changesOf(tags)
      for (const tag of tags) {
        if (!(await this.#isUsable('tag', tag, this.#shards.storeFor(this.#storeKey(tag))))) return null
      }
      const marks = await Promise.all(
        tags.map((tag) => {
          const name = this.#storeKey(tag)
          return this.#shards.storeFor(name).call((driver) => driver.mark(name, newToken()))
        }),
      )
      if (marks.includes(null)) return null
      // If a tag was invalidated during the read, the state that the store returned may be outdated, so read again.
      if (local.changesOf(tags) !== before) continue
      for (const [index, tag] of tags.entries()) {
        const mark = marks[index]
        if (mark === null || mark === undefined) continue
        local.learn(tag, { ...mark, floor: Math.max(mark.floor, this.#invalidator.pendingFloorOf(this.#local.namespace, tag)) })
      }
      if (local.full) this.#local.flush()
      return local.known(tags)
    }
    return null
  }

  #pack({ value, loadMs, seals: snapshots }: LoadResult, format: string): Uint8Array {
    return pack({ value, loadMs, tags: snapshots }, this.#serializer, format, this.#core.limits.compressOverBytes)
  }

  #readBack(body: Uint8Array, format: string, loaded: LoadResult): LoadResult {
    const packed = unpack(body, this.#serializer, format)
    if (packed === null)
      throw new HeadraceError('cache-value-invalid', `The serializer '${this.#serializer.id}' cannot read its own output.`)
    return { ...loaded, value: packed.value }
  }

  #storeKey(key: string): string {
    return `${this.#local.namespace}:${key}`
  }
}

function keepMsOf(freshMs: number, { staleMs, staleIfErrorMs }: Settings): number {
  return freshMs + Math.max(staleMs, staleIfErrorMs)
}
