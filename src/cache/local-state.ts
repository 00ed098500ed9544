/**
 * The part of a namespace that lives in this process: its entries in L1, its
 * floors, its tags, and the loads under way.
 *
 * What must hold: an entry that `holds` lets pass is at or above the floor of
 * its key and of its tags, and was loaded after every invalidation of them that
 * has been applied here.
 */
import type { Change } from './contract.ts'
import { hash32 } from '../std/hash.ts'
import { DefensiveCopies } from './defensive-copies.ts'
import type { CacheCore } from './core.ts'
import { type EntryContent, Entry } from './l1/entry.ts'
import { InFlightLoads } from './loading/in-flight-loads.ts'
import type { Flight, StaleValue } from './loading/single-flight.ts'
import { VersionFloors } from './invalidation/version-floors.ts'
import { entryOverheadBytes, measure, stringBytes } from './l1/size-and-freeze.ts'
import { allKeysTag, type TagSnapshot, highestTagFloor, areTagsValid, Tags } from './invalidation/tags.ts'

export class LocalState {
  readonly namespace: string
  readonly index = new Map<string, Entry>()
  readonly floors: VersionFloors
  readonly tags: Tags
  readonly flights = new InFlightLoads()
  /** How often it was emptied. */
  flushes = 0
  readonly #core: CacheCore
  readonly #freeze: boolean
  readonly #retainsBelowFloor: boolean
  readonly #sharedTags: boolean
  readonly #seed: number

  /** `keepBelow`: entries below their floor are kept, since a get may ask for them. `sharedTags`: the marks of tags are made by a shared store. */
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

  /** Whether the entry may be served without further thought, but for its time. */
  holds(entry: Entry): boolean {
    return entry.belowSince === 0 && (entry.seals === null || areTagsValid(entry.seals, entry.version))
  }

  /** The entry as a stale value, unless an invalidation without a version has dropped it. */
  staleOf(entry: Entry, now: number): StaleValue | null {
    let belowSince = entry.belowSince
    if (entry.seals !== null && belowSince === 0 && !areTagsValid(entry.seals, entry.version)) {
      if (entry.seals.some(({ mark, stamp }) => mark.stamp !== stamp)) return null
      entry.fall(now)
      belowSince = now
    }
    return { value: entry.value, version: entry.version, freshUntil: entry.freshUntil, belowSince, seals: entry.seals, isKept: true }
  }

  /** The version that a load which begins now must reach. */
  floorOf(key: string, snapshots: readonly TagSnapshot[]): number {
    return Math.max(this.floors.get(key), highestTagFloor(snapshots))
  }

  /** Whether the result of a flight is still good to store. */
  storable(flight: Flight, version: number, snapshots: readonly TagSnapshot[]): boolean {
    return (
      !flight.cut &&
      !flight.overtaken &&
      version >= flight.raisedTo &&
      version >= this.floors.get(flight.key) &&
      areTagsValid(snapshots, version)
    )
  }

  /** Puts a value in L1, unless a newer one is there and fresh: a row that is gone has no version. `force` is for a value that the caller sets without a version, or that the store has taken. */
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

  /** A value as it is kept for several readers, of whom none is to change it for the others. */
  readonly forMany = (value: unknown): unknown => (this.#freeze ? DefensiveCopies.of(value) : value)

  apply({ kind, name, version }: Change): void {
    if (kind === 'tag') this.flights.overtakeSets(name)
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

  /** Takes the value of a key out of L1. */
  forget(key: string): void {
    const entry = this.index.get(key)
    if (entry !== undefined) this.drop(entry)
  }

  drop(entry: Entry): void {
    this.#core.pool.remove(entry)
    this.index.delete(entry.key)
  }

  /** The marks as they stand when there is no shared store to ask. */
  seal(tags: readonly string[]): readonly TagSnapshot[] {
    if (tags.length === 0) return noSnapshots
    const snapshots = this.tags.sealed(tags)
    if (this.tags.full) {
      this.flush()
      return this.tags.sealed(tags)
    }
    return snapshots
  }

  /** Empties L1 and lets no load under way fill it: anything may have been missed. Floors stay, since they only grow. */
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
