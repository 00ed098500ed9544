/** One value in the in-process tier (L1), with the data that determines when it may be served. */
import { DefensiveCopies } from '../defensive-copies.ts'
import { QueueNode } from './s3-fifo.ts'
import type { TagSnapshot } from '../invalidation/tags.ts'

export interface EntryContent {
  readonly value: unknown
  readonly version: number
  /** The time at which the value expires, in milliseconds on the monotonic clock. */
  readonly freshUntil: number
  /** How long the load of the value took, in milliseconds. This determines how early the value is refreshed. */
  readonly loadMs: number
  readonly seals: readonly TagSnapshot[]
}

export class Entry extends QueueNode {
  /**
   * Before this time, in whole milliseconds, a hit needs to check only the clock. This fast path requires that the
   * value is fresh, is not close to expiry, is not below its version floor, has no tags and needs no defensive copy,
   * and that L1 does not depend on the bus. Otherwise the field is 0.
   *
   * It is stored as a small integer, because every hit reads it.
   */
  plainUntil: number
  /** The value in its stored form. Pass it through `valueForReader` before returning it to a caller. */
  readonly value: unknown
  readonly index: Map<string, Entry>
  readonly key: string
  readonly version: number
  readonly freshUntil: number
  /** Before this time, the value is too far from expiry to be refreshed early, so a hit skips the random draw. */
  readonly calmUntil: number
  readonly loadMs: number
  readonly seals: readonly TagSnapshot[] | null
  /** The time at which the version floor rose above this entry's version, or 0 if the entry is not below the floor. */
  belowSince = 0
  /** After a failed load, the earliest time at which the load may be retried. */
  retryAt = 0

  constructor(
    index: Map<string, Entry>,
    key: string,
    hash: number,
    size: number,
    content: EntryContent,
    earlyRefresh: number,
    allowsFastPath: boolean,
  ) {
    super(hash, size)
    this.plainUntil = 0
    this.value = content.value
    this.index = index
    this.key = key
    this.version = content.version
    this.freshUntil = content.freshUntil
    this.loadMs = content.loadMs
    this.calmUntil = content.freshUntil - content.loadMs * earlyRefresh * randomFactorMax
    this.seals = content.seals.length === 0 ? null : content.seals
    if (allowsFastPath && this.seals === null && !(this.value instanceof DefensiveCopies)) this.plainUntil = toIntegerMs(this.calmUntil)
  }

  /** Records that the version floor has risen above this entry's version. */
  fall(now: number): void {
    if (this.belowSince === 0) this.belowSince = now
    this.plainUntil = 0
  }
}

/** Rounds down. The result is a 32-bit integer for the first 24 days of the clock. */
export function toIntegerMs(ms: number): number {
  return ms > -(2 ** 31) && ms < 2 ** 31 ? ms | 0 : Math.floor(ms)
}

/**
 * How early a value is refreshed depends on the factor -ln(x), for a random x between 0 and 1. Only one x in nine
 * million gives a larger factor than this.
 */
const randomFactorMax = 16

/**
 * Decides at random whether to reload a value before it expires. The probability increases as the expiry approaches,
 * and is higher for slower loads (XFetch: "Optimal probabilistic cache stampede prevention", Vattani, Chierichetti and
 * Lowenstein, VLDB 2015).
 */
export function shouldRefreshEarly(freshUntil: number, loadMs: number, earlyRefresh: number, now: number, random: () => number): boolean {
  return earlyRefresh > 0 && now - loadMs * earlyRefresh * Math.log(1 - random()) >= freshUntil
}
