/** What one commit changes in home: its statements, and what they change in the numbers that the owner keeps. */
import type { Part, Result } from '../../connections/postgres/pipeline.ts'
import type { BatchRecord, DeadLetter, Entry, QueuedEvent } from '../contract.ts'
import { keptEvent } from '../dead-events.ts'
import * as sql from './statements.ts'
import type { Turns } from './table-rotation.ts'

/** Kept in memory, since they are asked for often. */
export type Counts = {
  -readonly [Name in 'waiting' | 'waitingBytes' | 'parked' | 'blockedKeys' | 'dead' | 'events' | 'deadEvents']: number
} & {
  lastEvent: number
}

/** One commit of its own, which has these turns. Nobody else writes to home while `make` runs. */
export type WriteTurns = (make: (changes: Changes) => Promise<Turns> | Turns) => Promise<void>

export class Changes {
  readonly parts: Part[] = []
  /** By the place of their statement. */
  readonly #effects = new Map<number, (result: Result) => void>()
  readonly #counts: Counts

  constructor(counts: Counts) {
    this.#counts = counts
  }

  /** The statements were answered, and are true. */
  happened(results: readonly Result[]): void {
    for (const [place, effect] of this.#effects) effect(results[place] as Result)
  }

  record({ done, parked, blocked, dead, events, positions, setAside = [] }: BatchRecord): void {
    this.take(parked.map(({ position }) => position))
    this.park(parked)
    // Of several entries for one key the last counts.
    this.#block([...new Map(blocked.map((each) => [each.key, each])).values()])
    if (this.#counts.parked > 0) this.freeKeys([], done)
    this.take(done)
    this.bury(dead)
    if (events.length + setAside.length > 0) {
      this.#add(sql.insertEvents(this.#counts.lastEvent + 1, [...events, ...setAside.map(keptEvent)]), () => {
        this.#counts.lastEvent += events.length + setAside.length
        this.#counts.events += events.length
        this.#counts.deadEvents += setAside.length
      })
    }
    if (positions !== undefined) this.#add(sql.keepPositions(positions))
  }

  /** Commands that are new to home, or that were taken out by the same commit. */
  keep(entries: readonly Entry[], parked = false): void {
    if (entries.length === 0) return
    this.#add(sql.insertCommands(entries, parked), () => {
      this.#counts.waiting += entries.length
      this.#counts.waitingBytes += entries.reduce((sum, { input }) => sum + input.length, 0)
      if (parked) this.#counts.parked += entries.length
    })
  }

  park(entries: readonly Entry[]): void {
    if (entries.length === 0) return
    this.keep(entries, true)
    this.#add(sql.blockFor(entries.map(({ key }) => key)), ({ rowCount }) => {
      this.#counts.blockedKeys += rowCount ?? 0
    })
  }

  take(positions: readonly number[]): void {
    if (positions.length === 0 || this.#counts.waiting === 0) return
    this.#add(sql.takeCommands(positions), ({ rows }) => {
      for (const { parked, units } of rows) {
        this.#counts.waiting -= 1
        this.#counts.waitingBytes -= Number(units)
        if (parked === true) this.#counts.parked -= 1
      }
    })
  }

  goOn(keys: readonly string[]): void {
    this.#block(keys.map((key) => ({ key, retryAt: 0 })))
  }

  #block(blocked: BatchRecord['blocked']): void {
    if (blocked.length === 0) return
    this.#add(sql.block(blocked), ({ rows }) => {
      this.#counts.blockedKeys += rows.filter(({ added }) => added === true).length
    })
  }

  /** As `freeEmpty`. */
  freeKeys(keys: readonly string[], leaving: readonly number[] = []): void {
    if (keys.length + leaving.length === 0) return
    this.#add(sql.freeEmpty(keys, leaving), ({ rowCount }) => {
      this.#counts.blockedKeys -= rowCount ?? 0
    })
  }

  bury(letters: readonly DeadLetter[]): void {
    if (letters.length === 0) return
    this.#add(sql.insertLetters(letters), () => {
      this.#counts.dead += letters.length
    })
  }

  raise(positions: readonly number[]): void {
    this.#add(sql.deleteLetters(positions), () => {
      this.#counts.dead -= positions.length
    })
  }

  forgetEvents(numbers: readonly number[]): void {
    this.#add(sql.forgetEvents(numbers), ({ rows }) => {
      this.#counts.events -= rows.length
    })
  }

  /** Each of them changes sides. By a delete and an insert: the account of an app needs no right to update events. */
  markEvents(events: readonly QueuedEvent[]): void {
    if (events.length === 0) return
    const moreDead = events.reduce((sum, { refusal }) => sum + (refusal ? 1 : -1), 0)
    this.#add(sql.forgetEvents(events.map(({ n }) => n)))
    this.#add(sql.reinsertEvents(events), () => {
      this.#counts.events -= moreDead
      this.#counts.deadEvents += moreDead
    })
  }

  dropEvent(n: number): void {
    this.#add(sql.forgetEvents([n]), () => {
      this.#counts.deadEvents -= 1
    })
  }

  add(...parts: readonly Part[]): void {
    for (const part of parts) this.#add(part)
  }

  #add(part: Part, effect?: (result: Result) => void): void {
    if (effect !== undefined) this.#effects.set(this.parts.length, effect)
    this.parts.push(part)
  }
}
