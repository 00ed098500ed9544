/**
 * Reads the due follow-ups of a lane from home, in order, and holds a bounded number of them in memory.
 *
 * A queue remembers the place up to which it has read. Rows stay in home until they are applied, and that place keeps
 * the queue from reading them again, or from scanning the index entries of deleted rows.
 */
import { type DuePage, type FollowUpStore, type LanePlace, type StoredFollowUp, substituteKeyOf } from '../../home/follow-up-contract.ts'
import type { ValidatedCommand } from '../admission/validate.ts'

/** A queue reads again when less than half a page is left, so it holds at most 1.5 pages. */
export const pageRowsMax = 1_024
export const pageBytesMax = 4 * 1024 ** 2
/** Counting due rows scans them, so the count for metrics stops at this number. */
const countMax = 100_000

export interface DueFollowUp {
  readonly row: StoredFollowUp
  /** Null if the follow-up has not been validated by this owner. */
  readonly checked: ValidatedCommand | null
}

export const keyOfFollowUp = ({ row, checked }: DueFollowUp): string => checked?.key ?? row.key ?? substituteKeyOf(row)

export const sizeOf = ({ input, caller, performed = '' }: StoredFollowUp): number => input.length + caller.length + performed.length

export class DueQueue {
  protected readonly lane: string
  protected bytes = 0
  protected after: LanePlace
  readonly #isTimed: boolean
  readonly #items = new Map<number, DueFollowUp>()
  /** No row that is still to be read is due before this time. */
  #nextDue = Number.POSITIVE_INFINITY

  constructor(lane: string, isTimed: boolean) {
    this.lane = lane
    this.#isTimed = isTimed
    this.after = this.#start
  }

  get #start(): LanePlace {
    return this.#isTimed ? { due: 1, number: 0 } : { due: 0, number: 0 }
  }

  get size(): number {
    return this.#items.size
  }

  get nextDue(): number {
    return this.#nextDue
  }

  get isCaughtUp(): boolean {
    return this.#nextDue === Number.POSITIVE_INFINITY
  }

  values(_isWanted?: (tenant: string) => boolean): IteratorObject<DueFollowUp> {
    return this.#items.values()
  }

  needsRead(now: number): boolean {
    return this.#nextDue <= now && this.#items.size * 2 < pageRowsMax && this.bytes * 2 < pageBytesMax
  }

  /** Returns the next due rows that pass `isNew`. No commit may change the follow-ups during the call. */
  async read(store: FollowUpStore, now: number, isNew: (row: StoredFollowUp) => boolean): Promise<readonly StoredFollowUp[]> {
    const { rows, isFull, nextDue } = await store.due({ ...this.#range(now), limit: pageRowsMax, bytesMax: pageBytesMax })
    const last = rows.at(-1)
    if (last !== undefined) this.after = { due: last.due as number, number: last.number }
    this.#nextDue = isFull ? this.after.due : ((this.#isTimed ? nextDue : null) ?? Number.POSITIVE_INFINITY)
    return rows.filter(isNew)
  }

  hasUnread(now: number): boolean {
    return this.#nextDue <= now
  }

  async countUnread(store: FollowUpStore, now: number, after = this.after): Promise<number> {
    return this.hasUnread(now) ? store.countDue({ ...this.#range(now), after, limit: countMax }) : 0
  }

  #range(now: number): Pick<DuePage, 'lane' | 'after' | 'until'> {
    return { lane: this.lane, after: this.after, until: this.#isTimed ? now : 0 }
  }

  rewind(): void {
    this.after = this.#start
    this.#nextDue = this.after.due
  }

  /** Records that a commit has stored a row, so that a later read finds it. */
  expect({ due, number }: LanePlace, _tenant?: string): void {
    const after = this.after
    if (due < after.due || (due === after.due && number <= after.number)) this.after = { due, number: number - 1 }
    this.#nextDue = Math.min(this.#nextDue, due)
  }

  /** Returns true if a row that a commit has just stored may be added without being read. */
  hasPlaceFor({ number }: StoredFollowUp): boolean {
    return this.isNext(number) && this.size < pageRowsMax && this.bytes < pageBytesMax
  }

  /** Returns true if no unread row comes before a row without a delay that has this number. */
  protected isNext(number: number): boolean {
    return !this.#isTimed && this.isCaughtUp && number > this.after.number
  }

  add(item: DueFollowUp): void {
    const { number } = item.row
    this.#items.set(number, item)
    this.bytes += sizeOf(item.row)
    if (this.isNext(number)) this.after = { due: 0, number }
  }

  delete(number: number): DueFollowUp | undefined {
    const item = this.#items.get(number)
    if (item !== undefined) this.bytes -= sizeOf(item.row)
    this.#items.delete(number)
    return item
  }
}
