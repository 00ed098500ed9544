/** Collects the SQL statements of one commit to home, and their effects on the counters that the owner keeps in memory. */
import type { PipelineStatement, Result } from '../../connections/postgres/pipeline.ts'
import type { BatchRecord, DeadLetter, Entry, QueuedEvent } from '../contract.ts'
import { toStoredEvent } from '../dead-events.ts'
import type { FollowUpChanges } from '../follow-up-contract.ts'
import * as followUpSql from './follow-up-statements.ts'
import * as sql from './statements.ts'
import type { TableRotation } from './table-rotation.ts'

/** The counters of home's contents. The owner keeps them in memory because they are read often. */
export type Counts = {
  -readonly [Name in 'waiting' | 'waitingBytes' | 'parked' | 'blockedKeys' | 'dead' | 'events' | 'deadEvents' | 'followUps']: number
} & {
  lastEvent: number
}

/** Stores the result of `make` in a separate commit. Nothing else writes to home while `make` runs. */
export type WriteRotation = (make: (changes: CommitChanges) => Promise<TableRotation> | TableRotation) => Promise<void>

export class CommitChanges {
  readonly parts: PipelineStatement[] = []
  /** The functions that update the counters from each statement's result, by the statement's index in `parts`. */
  readonly #effects = new Map<number, (result: Result) => void>()
  readonly #counts: Counts

  constructor(counts: Counts) {
    this.#counts = counts
  }

  /** Updates the counters. Call this after the commit has succeeded. */
  applyResults(results: readonly Result[]): void {
    for (const [index, effect] of this.#effects) effect(results[index] as Result)
  }

  record({ done, parked, blocked, dead, events, positions, setAside = [], followUps }: BatchRecord): void {
    this.removeCommands(parked.map(({ position }) => position))
    this.park(parked)
    // If `blocked` has several entries for one key, the last entry wins.
    this.#block([...new Map(blocked.map((each) => [each.key, each])).values()])
    if (this.#counts.parked > 0) this.freeKeys([], done)
    this.removeCommands(done)
    this.addDeadLetters(dead)
    if (events.length + setAside.length > 0) {
      this.#add(sql.insertEvents(this.#counts.lastEvent + 1, [...events, ...setAside.map(toStoredEvent)]), () => {
        this.#counts.lastEvent += events.length + setAside.length
        this.#counts.events += events.length
        this.#counts.deadEvents += setAside.length
      })
    }
    if (followUps !== undefined) this.changeFollowUps(followUps)
    if (positions !== undefined) this.#add(sql.savePositions(positions))
  }

  changeFollowUps({ deleteNumbers, deleteNames, insert, schedules, positions, allowsPerform }: FollowUpChanges): void {
    const countDeleted = ({ rowCount }: Result): void => {
      this.#counts.followUps -= rowCount ?? 0
    }
    if (deleteNumbers.length > 0) this.#add(followUpSql.deleteFollowUps(deleteNumbers), countDeleted)
    if (deleteNames.length > 0) this.#add(followUpSql.deleteNamedFollowUps(deleteNames), countDeleted)
    if (insert.length > 0) {
      this.#add(followUpSql.insertFollowUps(insert), () => {
        this.#counts.followUps += insert.length
      })
    }
    if (schedules !== undefined) this.#add(followUpSql.saveSchedules(schedules))
    if (positions !== undefined) this.#add(sql.savePositions(positions))
    if (allowsPerform === true) this.#add(followUpSql.saveLocation())
  }

  rescheduleFollowUps(numbers: readonly number[]): void {
    if (numbers.length > 0) this.#add(followUpSql.rescheduleFollowUps(numbers))
  }

  /** Each command must be new to home, or must have been deleted earlier in the same commit. */
  insertCommands(entries: readonly Entry[], parked = false): void {
    if (entries.length === 0) return
    this.#add(sql.insertCommands(entries, parked), () => {
      this.#counts.waiting += entries.length
      this.#counts.waitingBytes += entries.reduce((sum, { input }) => sum + input.length, 0)
      if (parked) this.#counts.parked += entries.length
    })
  }

  park(entries: readonly Entry[]): void {
    if (entries.length === 0) return
    this.insertCommands(entries, true)
    this.#add(sql.blockKeysIfFree(entries.map(({ key }) => key)), ({ rowCount }) => {
      this.#counts.blockedKeys += rowCount ?? 0
    })
  }

  removeCommands(positions: readonly number[]): void {
    if (positions.length === 0 || this.#counts.waiting === 0) return
    this.#add(sql.deleteCommands(positions), ({ rows }) => {
      for (const { parked, units } of rows) {
        this.#counts.waiting -= 1
        this.#counts.waitingBytes -= Number(units)
        if (parked === true) this.#counts.parked -= 1
      }
    })
  }

  resumeKeys(keys: readonly string[]): void {
    this.#block(keys.map((key) => ({ key, retryAt: 0 })))
  }

  #block(blocked: BatchRecord['blocked']): void {
    if (blocked.length === 0) return
    this.#add(sql.blockKeys(blocked), ({ rows }) => {
      this.#counts.blockedKeys += rows.filter(({ added }) => added === true).length
    })
  }

  /** Unblocks the keys that have no parked commands left (see `freeEmptyKeys`). */
  freeKeys(keys: readonly string[], leaving: readonly number[] = []): void {
    if (keys.length + leaving.length === 0) return
    this.#add(sql.freeEmptyKeys(keys, leaving), ({ rowCount }) => {
      this.#counts.blockedKeys -= rowCount ?? 0
    })
  }

  addDeadLetters(deadLetters: readonly DeadLetter[]): void {
    if (deadLetters.length === 0) return
    this.#add(sql.insertDeadLetters(deadLetters), () => {
      this.#counts.dead += deadLetters.length
    })
  }

  removeDeadLetters(positions: readonly number[]): void {
    this.#add(sql.deleteDeadLetters(positions), () => {
      this.#counts.dead -= positions.length
    })
  }

  deleteEvents(numbers: readonly number[]): void {
    this.#add(sql.deleteEvents(numbers), ({ rows }) => {
      this.#counts.events -= rows.length
    })
  }

  /**
   * Switches each event from waiting to dead, or from dead to waiting. Uses a delete and an insert, so that the app's
   * database role needs no UPDATE privilege on the event table.
   */
  markEvents(events: readonly QueuedEvent[]): void {
    if (events.length === 0) return
    const deadDelta = events.reduce((sum, { refusal }) => sum + (refusal ? 1 : -1), 0)
    this.#add(sql.deleteEvents(events.map(({ n }) => n)))
    this.#add(sql.reinsertEvents(events), () => {
      this.#counts.events -= deadDelta
      this.#counts.deadEvents += deadDelta
    })
  }

  dropEvent(n: number): void {
    this.#add(sql.deleteEvents([n]), () => {
      this.#counts.deadEvents -= 1
    })
  }

  add(...parts: readonly PipelineStatement[]): void {
    for (const part of parts) this.#add(part)
  }

  #add(part: PipelineStatement, effect?: (result: Result) => void): void {
    if (effect !== undefined) this.#effects.set(this.parts.length, effect)
    this.parts.push(part)
  }
}
