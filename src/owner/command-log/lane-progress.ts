/**
 * Tracks the progress in each lane of a log, and determines which read positions a commit of home must store. A lane is
 * the unit in which a log orders messages, such as a Kafka partition. Each entry goes through these states:
 *
 *   read ──> open ──> done ──> passed (a commit has stored a position after the entry)
 *
 * An entry is done when home has its command, or when the entry is not a valid command. The commit that decides a
 * command also passes its entry, unless an earlier entry of the same lane is still open. An invalid entry is stored as
 * a dead event by the commit that passes it, so it is stored only once.
 *
 * An entry of another partition of the app is *skipped*. Only the last skipped position of a lane is kept, and that
 * position causes no commit until `flushSkipped` is called.
 */
import type { BatchRecord, SetAsideEvent } from '../../home/contract.ts'
import type { LogEntry } from '../../components/log/contract.ts'
import { Deque } from '../../std/collections/deque.ts'

export interface TrackedEntry {
  readonly entry: LogEntry
  /** The number of this entry among all entries that this owner has read. */
  readonly serial: number
  isDone: boolean
  deadEvent: SetAsideEvent | null
}

export interface LogRecord<Passed = void> {
  readonly record: Pick<BatchRecord, 'positions' | 'setAside'>
  /** Call this once the commit is on disk, and before the `LogRecord` for the next commit is requested. */
  committed(): Passed
}

export class LaneProgress {
  /** The entries that have not been passed. A lane without such entries is removed. */
  readonly #lanes = new Map<string, Deque<TrackedEntry>>()
  /** The last entry of each lane, if that entry was skipped and has not been flushed. */
  readonly #skipped = new Map<string, TrackedEntry>()
  readonly #positions: Map<string, string>
  /** True if home has never stored any read positions, not even an empty set. */
  #isNew: boolean
  serial = 0
  /** The number of dead events that have not been committed yet, and the total size of their messages in bytes. */
  deadEvents = 0
  deadEventBytes = 0

  /** The stored positions of topics that are no longer read are preserved, because those topics may be read again later. */
  constructor(storedPositions: string | null) {
    this.#positions = new Map(Object.entries(JSON.parse(storedPositions ?? '{}') as Record<string, string>))
    this.#isNew = storedPositions === null
  }

  get positions(): ReadonlyMap<string, string> {
    return this.#positions
  }

  /** True if a commit would pass at least one entry, even if the commit contained no command. */
  get needsCommit(): boolean {
    for (const lane of this.#lanes.values()) if (lane.peek()?.isDone === true) return true
    return false
  }

  /** The serial number of the first entry that has not been passed. */
  get firstSerial(): number {
    let first = this.serial + 1
    for (const lane of this.#lanes.values()) first = Math.min(first, lane.peek()?.serial ?? first)
    return first
  }

  add(tracked: TrackedEntry): void {
    const name = tracked.entry.lane
    const lane = this.#lanes.getOrInsertComputed(name, () => new Deque())
    lane.push(tracked)
    if (this.#skipped.size > 0) this.#skipped.delete(name)
  }

  skip({ lane, position }: LogEntry): void {
    this.#skipped.set(lane, { entry: { lane, position, message: null }, serial: ++this.serial, isDone: true, deadEvent: null })
  }

  isSkipping(lane: string): boolean {
    return this.#skipped.has(lane)
  }

  /** Lets the next commit pass the skipped entries. */
  flushSkipped(): void {
    for (const [name, tracked] of this.#skipped) {
      const lane = this.#lanes.get(name)
      // A lane that is blocked must not grow with each flush.
      if (lane?.at(lane.length - 1)?.entry.message !== null) this.add(tracked)
    }
  }

  /** `deadEvent` is set if the entry is not a valid command. */
  finish(tracked: TrackedEntry, deadEvent: SetAsideEvent | null): void {
    tracked.isDone = true
    tracked.deadEvent = deadEvent
    if (deadEvent !== null) this.#countDeadEvent(tracked, 1)
  }

  /** Returns the record for a commit that completes the entries in `finishing`, or null if that commit would pass no entry. */
  advance(finishing: ReadonlySet<unknown>): LogRecord<LogEntry[]> | null {
    const passed: LogEntry[] = []
    const setAside: SetAsideEvent[] = []
    const moved = new Map<string, string>()
    for (const [name, lane] of this.#lanes) {
      const before = passed.length
      for (let next = lane.peek(); next !== undefined && (next.isDone || finishing.has(next)); next = lane.at(passed.length - before)) {
        passed.push(next.entry)
        if (next.deadEvent !== null) setAside.push(next.deadEvent)
      }
      const position = passed.length === before ? '' : (passed.at(-1) as LogEntry).position
      if (position !== '') moved.set(name, position)
    }
    if (passed.length === 0) return null
    const positions = moved.size === 0 && !this.#isNew ? undefined : JSON.stringify(Object.fromEntries([...this.#positions, ...moved]))
    return { record: { positions, setAside }, committed: () => this.#markPassed(passed, moved) }
  }

  #countDeadEvent({ entry }: TrackedEntry, delta: 1 | -1): void {
    this.deadEvents += delta
    this.deadEventBytes += delta * (entry.message?.body?.length ?? 0)
  }

  #markPassed(passed: LogEntry[], moved: ReadonlyMap<string, string>): LogEntry[] {
    this.#isNew = false
    for (const [name, position] of moved) this.#positions.set(name, position)
    for (const { lane: name } of passed) {
      const lane = this.#lanes.get(name)
      const tracked = lane?.shift()
      if (tracked?.deadEvent != null) this.#countDeadEvent(tracked, -1)
      if (lane?.length === 0) this.#lanes.delete(name)
    }
    return passed
  }
}
