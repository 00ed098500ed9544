/**
 * Tags: names that many entries share, so that they fall together.
 *
 * Every tag has a mark: a stamp, which an invalidation without a version
 * changes, and a floor, which one with a version raises. An entry keeps the
 * stamps it was loaded under and a reference to the marks, so that a fallen tag
 * costs nothing but the change of one mark, however many entries carry it.
 */
import { hash32 } from '../../std/hash.ts'
import type { TagMark } from '../contract.ts'
import type { VersionFloors } from './version-floors.ts'

/** The tag that every key carries, by which `clear()` lets a whole namespace fall. Users cannot name it. */
export const allKeysTag = ''

/** Longer than a load may take: a change that is older concerns none that is under way. */
const changeRetentionMs = 600_000

/** Tags share so many counts of their changes, by their hashes. */
const changeCounterCount = 1_024

/** Of a seal that never holds. */
export const invalidStamp = 'changed'

interface Mark {
  stamp: string
  floor: number
  /** Made here, while no shared store could be asked. */
  own: boolean
}

/** The mark of a tag, and how it stood when the load began. */
export interface TagSnapshot {
  readonly tag: string
  readonly mark: Mark
  readonly stamp: string
  readonly floor: number
}

export class Tags {
  readonly #marks = new Map<string, Mark>()
  /** They outlive the marks, and are there for tags that have none yet. */
  readonly #floors: VersionFloors
  readonly #max: number
  readonly #now: () => number
  #lastStampNumber = 0
  /** When each tag was changed last, also tags that no entry carries; the oldest go first. */
  readonly #changedAt = new Map<string, number>()
  /** Changes up to here may be forgotten. */
  #historyEvictedUntil = Number.NEGATIVE_INFINITY
  readonly #changeCounters = new Uint32Array(changeCounterCount)
  #clearCount = 0

  constructor(max: number, floors: VersionFloors, now: () => number) {
    this.#floors = floors
    this.#max = max
    this.#now = now
  }

  /** Differs after every change of one of these tags that is made here or told by the bus, and seldom after one of another tag. */
  changesOf(tags: readonly string[]): number {
    let changes = this.#clearCount
    for (const tag of tags) changes += this.#changeCounters[counterIndexOf(tag)] ?? 0
    return changes
  }

  /** The marks of these tags as the shared store has them, or null when one is not known. */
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

  /** The marks of these tags; new ones for those that are not known: right when there is no shared store. */
  sealed(tags: readonly string[]): TagSnapshot[] {
    return tags.map((tag) => {
      let mark = this.#marks.get(tag)
      if (mark === undefined) {
        mark = { stamp: this.#newStamp(), floor: this.#floors.get(tag), own: true }
        this.#marks.set(tag, mark)
      }
      return snapshotOf(tag, mark)
    })
  }

  /**
   * The marks of tags that a load has chosen after it began at `since`, known ones
   * all. A tag that was changed meanwhile gets a stamp that never holds: whether the
   * load has read what was before the change or after it, nobody knows.
   */
  chosen(snapshots: readonly TagSnapshot[], since: number): TagSnapshot[] {
    return snapshots.map((snapshot) => {
      const changedAt = this.#changedAt.get(snapshot.tag) ?? this.#historyEvictedUntil
      return changedAt >= since ? { ...snapshot, stamp: invalidStamp } : snapshot
    })
  }

  /** Takes over what the shared store says of a tag. */
  learn(tag: string, { stamp, floor, changedMs }: TagMark): void {
    // The store counts whole milliseconds: by up to one, the change may be later than it says.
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

  /** Lets everything that carries the tag fall. `deleteMark` when the shared store has the next stamp. */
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

  /** Forgets all marks, but not the floors; what was sealed under them falls. */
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
    // Taken out and put in again, it is the last to go.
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

/** Whether no tag has changed since the seals were taken. */
export function areTagsUnchanged(snapshots: readonly TagSnapshot[]): boolean {
  for (const { mark, stamp, floor } of snapshots) {
    if (mark.stamp !== stamp || mark.floor !== floor) return false
  }
  return true
}

/** Whether every tag still has the stamp of the load, and no floor above the version. */
export function areTagsValid(snapshots: readonly TagSnapshot[], version: number): boolean {
  for (const { mark, stamp } of snapshots) {
    if (mark.stamp !== stamp || mark.floor > version) return false
  }
  return true
}

/** The highest floor among the tags, as it was when the seals were taken. */
export function highestTagFloor(snapshots: readonly TagSnapshot[]): number {
  let highest = 0
  for (const { floor } of snapshots) highest = Math.max(highest, floor)
  return highest
}
