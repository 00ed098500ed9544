/**
 * The messages of a partition that wait for the handler, by key: the messages of
 * a key one after the other, those of other keys beside them. A message without a
 * key has a lane of its own.
 *
 * A lane (one key): ready → running → ready …, or, when its first message
 * failed, → waiting → ready. A lane that waits holds up nobody else. What
 * stands in waiting lanes is *parked*, and counted apart.
 *
 * A key that failed is *suspect* until a message of it is done at its first try:
 * its messages go to the handler alone, so that it fails no batch of others.
 */
import type { QueueMessage, Tries } from '../contract.ts'
import { Deque } from '../../std/collections/deque.ts'
import { parseMessageBody } from '../message.ts'
import type { StatusWriter } from '../status/status-writer.ts'

export interface LaneItem {
  readonly message: QueueMessage
  readonly value: unknown
  /** Why it cannot be handled; null when it can. */
  readonly malformed: string | null
  /** Tries that failed, or died with their process. */
  attempts: number
  /** Those that died. */
  crashes: number
  /** Its last try may have died with its process: that is to be written down before the next one. */
  interrupted: boolean
  /** Was part of a batch that failed: from now on it is tried alone. */
  isIsolated: boolean
  /** Null when nobody follows it. */
  readonly statusWriter: StatusWriter | null
}

export function laneItemOf(message: QueueMessage, statusWriter: StatusWriter | null): LaneItem {
  const parsed = parseMessageBody(message)
  const { attempts, crashes, interrupted } = message
  const [value, malformed] = 'value' in parsed ? [parsed.value, null] : [undefined, parsed.malformed]
  return { message, value, malformed, attempts, crashes, interrupted, isIsolated: false, statusWriter }
}

/** Its tries, with the one that may have died. */
export function attemptCountsOf({ attempts, crashes, interrupted }: LaneItem): Tries {
  const died = interrupted ? 1 : 0
  return { attempts: attempts + died, crashes: crashes + died }
}

interface Lane {
  readonly key: string
  readonly items: Deque<LaneItem>
  state: 'ready' | 'running' | 'waiting'
}

/** Messages of one call of the handler. */
export interface LaneBatch {
  readonly lane: Lane
  readonly items: LaneItem[]
}

export function itemsOf(taken: readonly LaneBatch[]): readonly LaneItem[] {
  const [first] = taken
  return taken.length === 1 && first !== undefined ? first.items : taken.flatMap(({ items }) => items)
}

/** Whether it goes to the handler without others. */
const mustRunAlone = ({ isIsolated, interrupted, attempts, crashes, malformed }: LaneItem): boolean =>
  isIsolated || interrupted || attempts > 0 || crashes > 0 || malformed !== null

/** Suspect keys that are remembered; past it the one that has been suspect longest is forgotten, and may fail one more batch. */
const suspectsMax = 10_000

export class KeyLanes {
  readonly #lanes = new Map<string, Lane>()
  readonly #ready = new Deque<Lane>()
  readonly #suspectKeys = new Set<string>()
  #held = 0
  #parked = 0
  #bodyCharacters = 0

  /** Messages that wait or run, the parked ones not included. */
  get held(): number {
    return this.#held - this.#parked
  }

  get parked(): number {
    return this.#parked
  }

  /** Of all bodies. */
  get bodyCharacters(): number {
    return this.#bodyCharacters
  }

  get hasReady(): boolean {
    return this.#ready.length > 0
  }

  push(item: LaneItem): void {
    const { partition, position } = item.message
    const key = partition < 0 ? `${partition} ${position}` : item.message.key
    this.#held += 1
    this.#bodyCharacters += item.message.body.length
    const existing = this.#lanes.get(key)
    if (existing === undefined) {
      const lane: Lane = { key, items: new Deque(), state: 'ready' }
      lane.items.push(item)
      this.#lanes.set(key, lane)
      this.#ready.push(lane)
      return
    }
    existing.items.push(item)
    if (existing.state === 'waiting') this.#parked += 1
  }

  /** Up to `max` messages for one call: of one key in order, of several keys side by side. */
  take(max: number): LaneBatch[] {
    const taken: LaneBatch[] = []
    for (let count = 0; count < max; ) {
      const first = this.#ready.peek()
      const head = first?.items.peek()
      if (first === undefined || head === undefined) break
      const runsAlone = mustRunAlone(head) || this.#suspectKeys.has(first.key)
      if (runsAlone && count > 0) break
      const lane = this.#ready.shift() as Lane
      lane.state = 'running'
      const items: LaneItem[] = []
      for (let item = lane.items.peek(); item !== undefined && count < max; item = lane.items.peek()) {
        if (count > 0 && mustRunAlone(item)) break
        items.push(item)
        lane.items.shift()
        count += 1
        if (runsAlone) break
      }
      taken.push({ lane, items })
      if (runsAlone) break
    }
    return taken
  }

  /** The messages are done with. True when the lane has more to do. */
  finish({ lane, items }: LaneBatch): boolean {
    this.#held -= items.length
    for (const { message } of items) this.#bodyCharacters -= message.body.length
    if (this.#suspectKeys.size > 0 && items.every(({ attempts, malformed }) => attempts === 0 && malformed === null))
      this.#suspectKeys.delete(lane.key)
    if (lane.items.length === 0) {
      this.#lanes.delete(lane.key)
      return false
    }
    this.#markReady(lane)
    return true
  }

  /** The messages go back to the front of their lane, which is ready at once. */
  putBack({ lane, items }: LaneBatch): void {
    for (const item of items.reverse()) lane.items.unshift(item)
    this.#markReady(lane)
  }

  /** The message goes back to the front of its lane, which waits until `resume`. */
  park({ lane, items }: LaneBatch): void {
    this.#suspectKeys.add(lane.key)
    if (this.#suspectKeys.size > suspectsMax) this.#suspectKeys.delete(this.#suspectKeys.values().next().value as string)
    for (const item of items.reverse()) lane.items.unshift(item)
    lane.state = 'waiting'
    this.#parked += lane.items.length
  }

  resume({ lane }: LaneBatch): void {
    this.#parked -= lane.items.length
    this.#markReady(lane)
  }

  #markReady(lane: Lane): void {
    lane.state = 'ready'
    this.#ready.push(lane)
  }
}
