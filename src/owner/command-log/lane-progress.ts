/**
 * How far each lane of a log is done, and what a commit of home has to keep of that.
 *
 *   read ──> open ──> done ──> passed: a commit has kept a position behind it
 *
 * An entry is done when home has its command, or when it is no command. The commit that
 * decides a command passes its entry too, unless an earlier entry of its lane is open.
 * An entry that is no command is set aside by the commit that passes it, and so only once.
 */
import type { BatchRecord, SetAsideEvent } from '../../home/contract.ts'
import type { LogEntry } from '../../command-log/contract.ts'
import { Deque } from '../../std/collections/deque.ts'

export interface TrackedEntry {
  readonly entry: LogEntry
  /** Its place among all entries that this owner has read. */
  readonly serial: number
  isDone: boolean
  deadEvent: SetAsideEvent | null
}

/** What one commit has to keep of the log. */
export interface LogRecord<Passed = void> {
  readonly record: Pick<BatchRecord, 'positions' | 'setAside'>
  /** Call it when that commit is on disk, before the next record is asked for. */
  committed(): Passed
}

export class LaneProgress {
  /** Those with entries that are not passed. */
  readonly #lanes = new Map<string, Deque<TrackedEntry>>()
  readonly #positions: Map<string, string>
  /** Home has no positions yet, not even none. */
  #isNew: boolean
  /** Entries that were read. */
  serial = 0
  /** Letters that no commit has yet, and the bytes of their messages. */
  deadEvents = 0
  deadEventBytes = 0

  /** `storedPositions` is what home has. Lanes of topics that are not read any more keep their positions: they may be read again. */
  constructor(storedPositions: string | null) {
    this.#positions = new Map(Object.entries(JSON.parse(storedPositions ?? '{}') as Record<string, string>))
    this.#isNew = storedPositions === null
  }

  get positions(): ReadonlyMap<string, string> {
    return this.#positions
  }

  /** Whether a commit without any command would pass something. */
  get needsCommit(): boolean {
    for (const lane of this.#lanes.values()) if (lane.peek()?.isDone === true) return true
    return false
  }

  /** Every entry before this serial is passed. */
  get firstSerial(): number {
    let first = this.serial + 1
    for (const lane of this.#lanes.values()) first = Math.min(first, lane.peek()?.serial ?? first)
    return first
  }

  add(tracked: TrackedEntry): void {
    const name = tracked.entry.lane
    let lane = this.#lanes.get(name)
    if (lane === undefined) {
      lane = new Deque()
      this.#lanes.set(name, lane)
    }
    lane.push(tracked)
  }

  /** The entry is done; with a letter, it is no command. */
  finish(tracked: TrackedEntry, deadEvent: SetAsideEvent | null): void {
    tracked.isDone = true
    tracked.deadEvent = deadEvent
    if (deadEvent !== null) this.#countDeadEvent(tracked, 1)
  }

  /** For a commit that makes the entries in `finishing` done. Null when it passes nothing. */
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
