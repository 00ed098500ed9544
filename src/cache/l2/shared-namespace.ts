/**
 * A namespace in the shared store: values packed and unpacked, calls bounded.
 * Every method answers null when the store is out.
 */
import type { CacheStore, Change, FillAnswer, FillRequest, LeaseAnswer, StoreRead } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CacheCore } from '../core.ts'
import type { Invalidator } from '../invalidation/invalidator.ts'
import type { LoadResult } from '../loading/load-context.ts'
import type { LocalState } from '../local-state.ts'
import type { Settings } from '../options.ts'
import type { Flight } from '../loading/single-flight.ts'
import { type TagSnapshot, areTagsValid } from '../invalidation/tags.ts'
import { pack, type Serializer, unpack } from './codec.ts'
import type { EntryContent } from '../l1/entry.ts'
import { LastWriteWins } from './last-write-wins.ts'
import { newToken } from './record.ts'
import type { RendezvousHash } from './rendezvous-hash.ts'
import type { GuardedStore } from './guarded-store.ts'
import { NamespaceEras } from './namespace-eras.ts'

export interface SharedValue {
  /** Null when there is no value that this namespace can read. */
  readonly content: Omit<EntryContent, 'seals'> | null
  readonly tags: readonly { readonly tag: string; readonly stamp: string }[]
  readonly floor: number
  /** On the clock of this process; 0 while the value is not below its floor. */
  readonly belowSince: number
}

/** The right to load a key, and the format in which the value is to be written. */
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

/** What became of a value that the caller sets: the answer of the store, null without one, and the value as others read it. */
interface PutResult {
  readonly result: FillAnswer | null
  readonly loaded: LoadResult
}

/** A `set` under way. */
export interface PendingSet {
  /** Of `InFlightLoads.watch`: told what falls meanwhile. */
  readonly flight: Flight
  readonly version: number | null
  /** What the others are told. */
  readonly changes: readonly Change[]
}

const emptyList: readonly never[] = Object.freeze([])

/** How often marks are read again when a tag changes while they are read. */
const markReadsMax = 3

export class SharedNamespace {
  readonly #core: CacheCore
  readonly #local: LocalState
  readonly #shards: RendezvousHash<GuardedStore>
  readonly #invalidator: Invalidator
  readonly #serializer: Serializer
  readonly #sets = new LastWriteWins<PutResult, LoadResult | null>()
  readonly standings: NamespaceEras

  constructor(core: CacheCore, local: LocalState, shards: RendezvousHash<GuardedStore>, invalidator: Invalidator, serializer: Serializer) {
    this.#core = core
    this.#local = local
    this.#shards = shards
    this.#invalidator = invalidator
    this.#serializer = serializer
    this.standings = new NamespaceEras(core, local, serializer)
  }

  read(key: string): Promise<StoreRead | null> {
    const name = this.#storeKey(key)
    const store = this.#shards.of(name)
    const read = (driver: CacheStore): Promise<StoreRead> => driver.read(name)
    const usable = this.#isUsable('key', key, store)
    if (usable === true) return store.call(read)
    return Promise.resolve(usable).then((isUsable) => (isUsable ? store.call(read) : null))
  }

  async lease(key: string, floor: number, minVersion: number, refresh: boolean, settings: Settings): Promise<SharedLease | null> {
    const name = this.#storeKey(key)
    const store = this.#shards.of(name)
    if (!(await this.#isUsable('key', key, store))) return null
    const { leaseMs, floorKeepMs } = this.#core.limits
    const format = this.standings.formatOf(store)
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

  /** Keeps a lease while its load runs. Returns the way to stop. */
  extendWhileLoading(key: string, token: string): () => void {
    const name = this.#storeKey(key)
    const { leaseMs } = this.#core.limits
    const stop = this.#core.life.every(leaseMs / 2, 'idle', async () => {
      if ((await this.#shards.of(name).call((driver) => driver.extend(name, token, leaseMs))) === false) stop()
    })
    return stop
  }

  /**
   * Stores what was loaded. `loaded` is the value as other processes will read
   * it, so that all see the same. `replaces` as in `FillRequest`. Throws 'cache-value-invalid'.
   */
  fill(
    key: string,
    { token, format }: LoadLease,
    loaded: LoadResult,
    settings: Settings,
    replaces: boolean,
  ): { readonly loaded: LoadResult; readonly answer: Promise<FillAnswer | null> } {
    const name = this.#storeKey(key)
    const store = this.#shards.of(name)
    const { freshMs, version } = loaded
    const body = this.#pack(loaded, format)
    const roundTripped = this.#readBack(body, format, loaded)
    if (freshMs === 0 || body.length > store.driver.bodyBytesMax) {
      if (freshMs > 0) this.#core.stats.tooLarge++
      return { loaded: roundTripped, answer: this.#releaseUnfilled(key, token, version) }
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
    return { loaded: roundTripped, answer: store.call((driver) => driver.fill(request)) }
  }

  /** Ends a lease without a value. Where no bus tells of invalidations, the answer does, as that of a fill would. */
  #releaseUnfilled(key: string, token: string, version: number): Promise<FillAnswer | null> {
    if (this.#core.busInTouch()) return this.release(key, token).then(() => 'too-large')
    const name = this.#storeKey(key)
    return this.#shards.of(name).call(async (driver) => {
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
    await this.#shards.of(name).call((driver) => driver.release(name, token).then(() => true))
  }

  /**
   * Puts a value that the caller sets, with the changes that `afterSets` names; the
   * floor goes up with its version. Null when the store has a newer one. Rejects when
   * it is not certain that no older one is served.
   */
  set({ flight, version, changes }: PendingSet, value: unknown, freshMs: number, settings: Settings): Promise<LoadResult | null> {
    const store = (): Promise<PutResult> => this.#put(flight, version, value, freshMs, settings)
    const finish = async (stored: PutResult | null): Promise<LoadResult | null> => {
      const isBelowFloor = stored?.result === 'below-floor'
      // The store knows; should the other nodes not be reached, the change is delivered as any other, until it is done.
      const isPublished =
        (isBelowFloor || stored?.result === 'stored') &&
        (await this.#invalidator.tell(this.#local.namespace, changes).then(
          () => true,
          () => false,
        ))
      if (!isPublished) await this.#invalidator.deliver(this.#local.namespace, changes)
      return stored === null || isBelowFloor ? null : stored.loaded
    }
    return this.#sets.write(flight.key, { raisesFloor: version !== null, store, finish })
  }

  /**
   * What a change comes to when a `set` of its key that was called before may land
   * after it, and when that is over. Null when there is none. A value without a version
   * gets the floor that it finds, be it the new one: only a cut is sure to drop it.
   */
  afterSets(change: Change): { readonly changes: readonly Change[]; readonly stored: Promise<void> } | null {
    const stored = change.kind === 'key' ? this.#sets.whenStored(change.name, change.version !== null) : null
    if (stored === null) return null
    return { changes: change.version === null ? [change] : [{ ...change, version: null }, change], stored }
  }

  /** Stores a value that the caller sets, if the store can take it and none of its tags has changed since. */
  async #put(flight: Flight, version: number | null, value: unknown, freshMs: number, settings: Settings): Promise<PutResult> {
    const { key, tags } = flight
    const name = this.#storeKey(key)
    const store = this.#shards.of(name)
    const usable = await this.#isUsable('key', key, store)
    const format = this.standings.formatOf(store)
    const original: LoadResult = {
      value,
      version: version ?? this.#local.floors.get(key),
      freshMs,
      loadMs: 0,
      seals: await this.seals(tags),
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

  /** The floor that the store has for a key; 0 when it is out. */
  async floorOf(key: string): Promise<number> {
    return (await this.read(key))?.floor ?? 0
  }

  /** The tags of a load that begins now, as they stand. */
  async seals(tags: readonly string[]): Promise<readonly TagSnapshot[]> {
    if (tags.length === 0) return emptyList
    const known = this.#core.busInTouch() ? this.#local.tags.known(tags) : null
    if (known !== null) return known
    // Without the store the seals are of this process only, and fall when the store is back.
    return (await this.#fetchTagMarks(tags)) ?? this.#local.seal(tags)
  }

  /** The seals of a stored value, or null when one of its tags has fallen or is not to be had. */
  async sealsOf({ content, tags }: SharedValue): Promise<readonly TagSnapshot[] | null> {
    const names = tags.map(({ tag }) => tag)
    const current = (this.#core.busInTouch() ? this.#local.tags.known(names) : null) ?? (await this.#fetchTagMarks(names))
    if (current === null || content === null) return null
    const snapshots = current.map((snapshot, index) => ({ ...snapshot, stamp: tags[index]?.stamp ?? '' }))
    return areTagsValid(snapshots, Number.MAX_SAFE_INTEGER) ? snapshots : null
  }

  /** Without a bus a value must not stay long in L1: nobody tells when it falls. */
  forL1(content: EntryContent): EntryContent {
    const { bus, l1, limits, now } = this.#core
    if (bus !== null || !l1) return content
    return { ...content, freshUntil: Math.min(content.freshUntil, now() + limits.l1TtlMsWithoutBus) }
  }

  /** What a record means to this namespace, on the clock of this process. */
  decode(key: string, { entry, floor, belowMs }: StoreRead): SharedValue {
    const now = this.#core.now()
    const packed =
      entry === null ? null : unpack(entry.body, this.#serializer, this.standings.formatOf(this.#shards.of(this.#storeKey(key))))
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

  /** Whether the store may be asked about a name: not while it does not know that it fell, nor before the namespace is ours. */
  #isUsable(kind: 'key' | 'tag', name: string, store: GuardedStore): boolean | Promise<boolean> {
    const { namespace } = this.#local
    if (this.standings.refused !== null || this.#invalidator.isCut(namespace, kind, name) || this.#invalidator.isCleared(namespace, store))
      return false
    return this.standings.stands(store)
  }

  async #fetchTagMarks(tags: readonly string[]): Promise<readonly TagSnapshot[] | null> {
    const { tags: local } = this.#local
    for (let read = 0; read < markReadsMax; read++) {
      // In this order: a cut either waits for the store already, or is counted after this.
      const before = local.changesOf(tags)
      for (const tag of tags) {
        if (!(await this.#isUsable('tag', tag, this.#shards.of(this.#storeKey(tag))))) return null
      }
      const marks = await Promise.all(
        tags.map((tag) => {
          const name = this.#storeKey(tag)
          return this.#shards.of(name).call((driver) => driver.mark(name, newToken()))
        }),
      )
      if (marks.includes(null)) return null
      // A tag that fell while its mark was read: the mark may be the old one.
      if (local.changesOf(tags) !== before) continue
      for (const [index, tag] of tags.entries()) {
        const mark = marks[index]
        if (mark === null || mark === undefined) continue
        local.learn(tag, { ...mark, floor: Math.max(mark.floor, this.#invalidator.floorOf(this.#local.namespace, tag)) })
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

/** How long the store keeps a value: also while it may be served stale. */
function keepMsOf(freshMs: number, { staleMs, staleIfErrorMs }: Settings): number {
  return freshMs + Math.max(staleMs, staleIfErrorMs)
}
