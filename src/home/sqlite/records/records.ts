/**
 * The records that home stores, and the changes that a batch, an append or a redrive makes to them. Every method that
 * writes must be called inside a transaction on home's file (home/sqlite/home.ts).
 */
import { DecisionTable } from '../../../databases/sqlite/system-tables/decision-table.ts'
import type { Decision } from '../../../databases/participant-contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { BatchRecord, DeadLetter, Entry, HomeCounts, KnownId, RedriveResult } from '../../contract.ts'
import { planRedrive, splitNewAndKnown } from '../../stored-commands.ts'
import { withChecksum, parseChecked } from './checksum.ts'
import { Commands } from './commands.ts'
import { DeadLetters } from './dead-letters.ts'
import { Events } from './events.ts'
import { FollowUps } from './follow-ups.ts'
import type { AppFile } from '../app-file.ts'
import type { FileMarker } from '../last-batch-marker.ts'
import { Outcomes } from './outcomes.ts'
import { RedoLog } from '../redo/redo-log.ts'

export class Records {
  readonly commands: Commands
  readonly outcomes: Outcomes
  readonly dead: DeadLetters
  readonly events: Events
  readonly followUps: FollowUps
  readonly redo: RedoLog
  readonly decisions: DecisionTable
  readonly #file: AppFile

  /** If `findsOutcomes` is false, as for a backup copy, the large index of ids is not built. Throws 'data-corrupt'. */
  constructor(file: AppFile, { home, openMs }: FileMarker, findsOutcomes = true) {
    this.#file = file
    this.commands = new Commands(file, home)
    this.outcomes = new Outcomes(file, home, openMs ?? 0, findsOutcomes)
    this.dead = new DeadLetters(file)
    this.events = new Events(file)
    this.followUps = new FollowUps(file)
    this.redo = new RedoLog(file)
    this.decisions = new DecisionTable(file)
  }

  commit({ outcomes, done, parked, blocked, dead, events, positions, setAside = [], followUps }: BatchRecord, openMs: number): void {
    this.outcomes.insert(outcomes, openMs)
    const removed = this.commands.remove([...done, ...parked.map(({ position }) => position)])
    this.#park(parked)
    for (const { key, retryAt } of blocked) this.commands.block(key, retryAt)
    this.dead.insert(dead)
    this.events.insert(events, setAside)
    if (followUps !== undefined) this.followUps.change(followUps)
    if (positions !== undefined) this.#file.statement('replace into headrace_position values (1, ?, ?)').run(...withChecksum(positions))
    for (const key of new Set(removed.flatMap((taken) => (taken.parked === 1 ? [taken.entry.key] : [])))) this.commands.freeIfEmpty(key)
  }

  positions(): string | null {
    const row = this.#file.statement('select positions, crc from headrace_position').get() as { positions: string; crc: number } | undefined
    return row === undefined ? null : parseChecked<string>(this.#file, 'the position in the log', row.positions, row.crc)
  }

  append(entries: readonly Entry[]): KnownId[] {
    const outcomes = this.outcomes.find(entries.map(({ id }) => id))
    const { fresh, known } = splitNewAndKnown(entries, {
      decided: (id) => outcomes.get(id),
      waiting: (id) => this.commands.find(id) ?? undefined,
    })
    this.commands.insert(
      fresh.filter(({ suspect }) => !suspect),
      0,
    )
    this.#park(fresh.filter(({ suspect }) => suspect))
    return known
  }

  suspect(positions: readonly number[]): void {
    this.#park(this.commands.remove(positions).map(({ entry }) => ({ ...entry, suspect: true })))
  }

  /** Adds these deltas, which may be negative, to the counts of a parked command. */
  adjustAttempts(position: number, attempts: number, kills: number): void {
    this.#park(
      this.commands
        .remove([position])
        .map(({ entry }) => ({ ...entry, attempts: Math.max(0, entry.attempts + attempts), kills: entry.kills + kills })),
    )
  }

  redrive(deadLetters: readonly DeadLetter[]): RedriveResult[] {
    if (deadLetters.length === 0) return []
    const keys = [...new Set(deadLetters.map(({ key }) => key))]
    const { results, parked, resumedKeys, rescheduled, ids } = planRedrive(deadLetters, {
      outcomes: this.outcomes.find(deadLetters.map(({ id }) => id)),
      waits: (id) => this.commands.find(id) !== null,
      blocking: this.dead.blocking(keys),
    })
    this.outcomes.delete(ids)
    this.followUps.reschedule(rescheduled)
    for (const { position } of deadLetters) this.dead.delete(position)
    this.#park(parked)
    for (const key of resumedKeys) {
      this.commands.block(key, 0)
      this.commands.freeIfEmpty(key)
    }
    return results
  }

  /** Returns true if this dead letter alone was blocking its key, so that the key's commands can resume. */
  drop({ position, key, blocks, followUp }: DeadLetter): boolean {
    this.dead.delete(position)
    if (followUp !== undefined) this.followUps.change({ deleteNumbers: [followUp.number], deleteNames: [], insert: [] })
    if (!blocks || this.dead.blocking([key]).length > 0) return false
    this.commands.block(key, 0)
    this.commands.freeIfEmpty(key)
    return true
  }

  /** Deletes some outcomes in the expired rows `due`, and returns their number. The outcomes of dead letters are retained. */
  dropSome(due: { readonly first: number; readonly last: number } | null, openMs: number): number {
    return due === null ? 0 : this.outcomes.dropSome(due, this.dead.size === 0 ? null : (position) => this.dead.has(position), openMs)
  }

  /** The first decision wins. Throws 'transaction-aborted' if recovery has already stored one. */
  decide(decision: Decision): Decision {
    if (this.decisions.find(decision.gid) !== null) throw new HeadraceError('transaction-aborted')
    this.decisions.insert(decision)
    return decision
  }

  counts(): HomeCounts {
    const { waiting, waitingBytes, parked, blockedCount } = this.commands
    return {
      waiting,
      waitingBytes,
      parked,
      outcomes: this.outcomes.size,
      dead: this.dead.size,
      blockedKeys: blockedCount,
      events: this.events.size,
      deadEvents: this.events.deadSize,
      followUps: this.followUps.size,
      oldestAcceptedAt: this.commands.oldestAcceptedAt(),
    }
  }

  #park(entries: readonly Entry[]): void {
    this.commands.insert(entries, 1)
    for (const key of new Set(entries.map((entry) => entry.key))) this.commands.blockIfFree(key)
  }
}
