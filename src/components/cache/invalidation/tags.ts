/**
 * Tags are names that many cache entries share, so that the entries can be invalidated together.
 *
 * The current state of a tag is its *mark*, which has two parts. The *stamp* is a string that changes with every
 * invalidation without a version. The *version floor* is the lowest valid version, and an invalidation with a version
 * raises it.
 *
 * Each entry stores a *snapshot* of each of its tags: the stamp at the time of the load, and a reference to the mark.
 * Invalidating a tag therefore changes only one mark, however many entries have the tag.
 */
import { hash32 } from '../../../std/hash.ts'
import type { TagMark } from '../contract.ts'
import type { VersionFloors } from './version-floors.ts'

/**
 * The implicit tag of every key. `clear()` uses it to invalidate a whole namespace. Users cannot specify this tag,
 * because empty tags are rejected.
 */
export const allKeysTag = ''

/**
 * How long the time of a tag's last change is relevant. No load may take longer than this, so an older change cannot
 * affect an in-flight load.
 */
const changeRetentionMs = 600_000

/** Each tag is hashed to one counter of changes, so several tags can share a counter. */
const changeCounterCount = 1_024

/** No tag ever has this stamp, so a snapshot with this stamp is never valid. */
export const invalidStamp = 'changed'

interface Mark {
  stamp: string
  floor: number
  /** True if this process created the stamp itself, because no shared store could be queried. */
  own: boolean
}

export interface TagSnapshot {
  readonly tag: string
  readonly mark: Mark
  readonly stamp: string
  readonly floor: number
}

export class Tags {
  readonly #marks = new Map<string, Mark>()
  /** Separate from `#marks`, so that a floor survives the removal of its mark, and can exist before the mark does. */
  readonly #floors: VersionFloors
  readonly #max: number
  readonly #now: () => number
  #lastStampNumber = 0
  /** Includes tags that no entry has. The oldest times are evicted first. */
  readonly #changedAt = new Map<string, number>()
  /** Tag changes up to this time may have been evicted from the history in `#changedAt`. */
  #historyEvictedUntil = Number.NEGATIVE_INFINITY
  readonly #changeCounters = new Uint32Array(changeCounterCount)
  #clearCount = 0

  constructor(max: number, floors: VersionFloors, now: () => number) {
    this.#floors = floors
    this.#max = max
    this.#now = now
  }

  /**
   * Returns a number that changes whenever any node invalidates one of these tags, as far as this process knows. In
   * rare cases, invalidating another tag also changes the number.
   */
  changesOf(tags: readonly string[]): number {
    let changes = this.#clearCount
    for (const tag of tags) changes += this.#changeCounters[counterIndexOf(tag)] ?? 0
    return changes
  }

  /** Returns snapshots of these tags, as last read from the shared store. Returns null if the store's state of any tag is unknown. */
  known(tags: readonly string[]): TagSnapshot[] | null {
    const snapshots: TagSnapshot[] = []
    for (const tag of tags) {
      const mark = this.#marks.get(tag)
      if (mark === undefined || mark.own) return null
      snapshots.push(snapshotOf(tag, mark))
    }
    return snapshots
  }

  has(tag: string): boolean {
    return this.#marks.has(tag)
  }

  /** Returns snapshots of these tags, and creates the mark of an unknown tag. That is correct if there is no shared store. */
  sealed(tags: readonly string[]): TagSnapshot[] {
    return tags.map((tag) => {
      const mark = this.#marks.getOrInsertComputed(tag, () => ({ stamp: this.#newStamp(), floor: this.#floors.get(tag), own: true }))
      return snapshotOf(tag, mark)
    })
  }

  /**
   * Checks the current `snapshots` of tags that a load declared only after its start at `since`. This process must
   * already know their marks. A tag that has changed since then gets `invalidStamp`, because it is unknown whether the
   * load read its data before or after the change.
   */
  chosen(snapshots: readonly TagSnapshot[], since: number): TagSnapshot[] {
    return snapshots.map((snapshot) => {
      const changedAt = this.#changedAt.get(snapshot.tag) ?? this.#historyEvictedUntil
      return changedAt >= since ? { ...snapshot, stamp: invalidStamp } : snapshot
    })
  }

  learn(tag: string, { stamp, floor, changedMs }: TagMark): void {
    // The shared store counts whole milliseconds, so the tag may have changed up to 1 ms later than reported.
    if (changedMs < changeRetentionMs) this.#recordChangeTime(tag, this.#now() - changedMs + 1)
    if (floor > 0) this.#floors.raise(tag, floor)
    const mark = this.#marks.get(tag)
    if (mark === undefined) {
      this.#marks.set(tag, { stamp, floor: this.#floors.get(tag), own: false })
      return
    }
    mark.stamp = stamp
    mark.own = false
    mark.floor = Math.max(mark.floor, floor)
  }

  raise(tag: string, version: number): void {
    this.#countChange(tag)
    this.#floors.raise(tag, version)
    this.#recordChangeTime(tag, this.#now())
    const mark = this.#marks.get(tag)
    if (mark !== undefined && mark.floor < version) mark.floor = version
  }

  /** Changes the tag's stamp. If the shared store assigns the new stamp, pass `deleteMark` to forget the local mark too. */
  cut(tag: string, deleteMark: boolean): void {
    this.#countChange(tag)
    this.#recordChangeTime(tag, this.#now())
    const mark = this.#marks.get(tag)
    if (mark === undefined) return
    mark.stamp = this.#newStamp()
    if (deleteMark) this.#marks.delete(tag)
  }

  get full(): boolean {
    return this.#marks.size > this.#max
  }

  /** Discards all marks, which invalidates all tagged entries. The version floors remain. */
  clear(): void {
    this.#clearCount++
    for (const mark of this.#marks.values()) mark.stamp = this.#newStamp()
    this.#marks.clear()
  }

  #countChange(tag: string): void {
    const index = counterIndexOf(tag)
    this.#changeCounters[index] = (this.#changeCounters[index] ?? 0) + 1
  }

  #recordChangeTime(tag: string, at: number): void {
    const latest = Math.max(at, this.#changedAt.get(tag) ?? at)
    // Deleting and reinserting the tag moves it to the end of the Map, so it is evicted last.
    this.#changedAt.delete(tag)
    this.#changedAt.set(tag, latest)
    if (this.#changedAt.size <= this.#max) return
    const [oldest] = this.#changedAt
    if (oldest === undefined) return
    this.#changedAt.delete(oldest[0])
    this.#historyEvictedUntil = Math.max(this.#historyEvictedUntil, oldest[1])
  }

  #newStamp(): string {
    return `local-${++this.#lastStampNumber}`
  }
}

const counterIndexOf = (tag: string): number => (hash32(tag) >>> 0) % changeCounterCount

function snapshotOf(tag: string, mark: Mark): TagSnapshot {
  return { tag, mark, stamp: mark.stamp, floor: mark.floor }
}

export function areTagsUnchanged(snapshots: readonly TagSnapshot[]): boolean {
  for (const { mark, stamp, floor } of snapshots) {
    if (mark.stamp !== stamp || mark.floor !== floor) return false
  }
  return true
}

/** Returns true if no tag has changed its stamp, or has a floor above `version`. */
export function areTagsValid(snapshots: readonly TagSnapshot[], version: number): boolean {
  for (const { mark, stamp } of snapshots) {
    if (mark.stamp !== stamp || mark.floor > version) return false
  }
  return true
}

export function highestTagFloor(snapshots: readonly TagSnapshot[]): number {
  let highest = 0
  for (const { floor } of snapshots) highest = Math.max(highest, floor)
  return highest
}
