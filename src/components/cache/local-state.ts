/**
 * The in-process state of a cache namespace: its entries in the in-process tier (L1), its version floors, its tags and
 * its in-flight loads.
 *
 * Invariant: if `holds` returns true for an entry, the entry is at or above the version floors of its key and of its
 * tags. The entry was also loaded after every invalidation of that key and those tags that this process has applied.
 */
import type { Change } from './contract.ts'
import { hash32 } from '../../std/hash.ts'
import { DefensiveCopies } from './defensive-copies.ts'
import type { CacheCore } from './core.ts'
import { type EntryContent, Entry } from './l1/entry.ts'
import { InFlightLoads } from './loading/in-flight-loads.ts'
import type { Flight, StaleValue } from './loading/flight.ts'
import { VersionFloors } from './invalidation/version-floors.ts'
import { entryOverheadBytes, measure, stringBytes } from './l1/size-and-freeze.ts'
import { allKeysTag, type TagSnapshot, highestTagFloor, areTagsValid, Tags } from './invalidation/tags.ts'

export class LocalState {
  readonly namespace: string
  readonly index = new Map<string, Entry>()
  readonly floors: VersionFloors
  readonly tags: Tags
  readonly flights = new InFlightLoads()
  flushes = 0
  readonly #core: CacheCore
  readonly #freeze: boolean
  readonly #retainsBelowFloor: boolean
  readonly #sharedTags: boolean
  readonly #seed: number

  /**
   * If `keepBelow` is true, entries below their floor are retained, because a `get` may accept them as stale values. If
   * `sharedTags` is true, a shared store assigns the stamps of tags.
   */
  constructor(
    namespace: string,
    core: CacheCore,
    options: { readonly freeze: boolean; readonly keepBelow: boolean; readonly sharedTags: boolean },
  ) {
    this.namespace = namespace
    this.#core = core
    this.#freeze = options.freeze
    this.#retainsBelowFloor = options.keepBelow
    this.#sharedTags = options.sharedTags
    this.#seed = hash32(namespace)
    this.floors = new VersionFloors(core.limits.floorsMax)
    this.tags = new Tags(core.limits.tagsMax, new VersionFloors(core.limits.floorsMax), core.now)
  }

  /** Returns true if the entry has not been invalidated, by key or by tag. Does not check whether the entry has expired. */
  holds(entry: Entry): boolean {
    return entry.belowSince === 0 && (entry.seals === null || areTagsValid(entry.seals, entry.version))
  }

  /** Returns null if one of the entry's tags was invalidated without a version, which forbids serving it even as stale. */
  staleOf(entry: Entry, now: number): StaleValue | null {
    let belowSince = entry.belowSince
    if (entry.seals !== null && belowSince === 0 && !areTagsValid(entry.seals, entry.version)) {
      if (entry.seals.some(({ mark, stamp }) => mark.stamp !== stamp)) return null
      entry.fall(now)
      belowSince = now
    }
    return { value: entry.value, version: entry.version, freshUntil: entry.freshUntil, belowSince, seals: entry.seals, isKept: true }
  }

  /** Returns the minimum version for a load that starts now: the highest floor of the key and its tags. */
  floorOf(key: string, snapshots: readonly TagSnapshot[]): number {
    return Math.max(this.floors.get(key), highestTagFloor(snapshots))
  }

  /** Returns true if no invalidation has made the result of the load outdated. */
  storable(flight: Flight, version: number, snapshots: readonly TagSnapshot[]): boolean {
    return (
      !flight.cut &&
      !flight.overtaken &&
      version >= flight.raisedTo &&
      version >= this.floors.get(flight.key) &&
      areTagsValid(snapshots, version)
    )
  }

  /**
   * Stores a value in L1, unless L1 has a valid, fresh entry with a higher version. An expired entry is always
   * replaced. Its database row may have been deleted, and the new value then has no version and could never pass the
   * version check.
   *
   * `force` skips the version check. It is for a value that the caller sets without a version, or that the shared store
   * has accepted.
   */
  put(key: string, content: EntryContent, earlyRefresh: number, force = false): void {
    if (!this.#core.l1) return
    const { pool, stats } = this.#core
    const old = this.index.get(key)
    if (old !== undefined && !force && old.version > content.version && this.holds(old) && this.#core.now() < old.freshUntil) return
    const { bytes, isPlain } = measure(content.value, this.#freeze)
    const size = entryOverheadBytes + stringBytes(key) + bytes
    const stored = isPlain ? content : { ...content, value: this.forMany(content.value) }
    const entry = new Entry(this.index, key, old?.hash ?? (hash32(key) ^ this.#seed) >>> 0, size, stored, earlyRefresh, !this.#core.bypass)
    this.index.set(key, entry)
    if (old === undefined ? pool.add(entry) : pool.replace(old, entry)) return
    stats.tooLarge++
    this.index.delete(key)
  }

  /** Prepares a value for sharing between callers, so that no caller can modify the value that other callers see. */
  readonly forMany = (value: unknown): unknown => (this.#freeze ? DefensiveCopies.of(value) : value)

  apply({ kind, name, version }: Change): void {
    if (kind === 'tag') this.flights.overtake(name)
    if (kind === 'key') {
      if (version === null) this.#cut(name)
      else this.raise(name, version)
    } else if (name === allKeysTag) {
      this.flush()
    } else if (version === null) {
      this.#core.stats.cuts++
      this.tags.cut(name, this.#sharedTags)
    } else {
      this.#core.stats.raises++
      this.tags.raise(name, version)
    }
  }

  raise(key: string, version: number): void {
    if (!this.floors.raise(key, version)) return
    this.#core.stats.raises++
    this.flights.raise(key, version)
    const entry = this.index.get(key)
    if (entry === undefined || entry.version >= version) return
    if (!this.#retainsBelowFloor) this.drop(entry)
    else entry.fall(this.#core.now())
  }

  #cut(key: string): void {
    this.#core.stats.cuts++
    this.flights.cut(key)
    this.forget(key)
  }

  forget(key: string): void {
    const entry = this.index.get(key)
    if (entry !== undefined) this.drop(entry)
  }

  drop(entry: Entry): void {
    this.#core.pool.remove(entry)
    this.index.delete(entry.key)
  }

  /** Returns snapshots of these tags as this process knows them. Used when no shared store can be queried. */
  seal(tags: readonly string[]): readonly TagSnapshot[] {
    if (tags.length === 0) return noSnapshots
    const snapshots = this.tags.sealed(tags)
    if (this.tags.full) {
      this.flush()
      return this.tags.sealed(tags)
    }
    return snapshots
  }

  /**
   * Empties L1 and prevents all in-flight loads from storing their results, because any invalidation may have been
   * missed. The version floors stay valid, because they only increase.
   */
  flush(): void {
    this.#core.stats.flushes++
    this.flushes++
    this.flights.cutAll()
    for (const entry of this.index.values()) this.#core.pool.remove(entry)
    this.index.clear()
    this.tags.clear()
  }
}

const noSnapshots: readonly TagSnapshot[] = Object.freeze([])
