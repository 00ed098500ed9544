/**
 * Too many callers: who of those that wait for an outcome may stay.
 *
 * A burst waits for a moment, and is served. When more comes than can be written
 * for longer than that, a long queue serves nobody sooner: it only lets all of
 * them wait. (RFC 8289 tells the two apart in the same way.)
 *
 *   open ──more wait than have room, and no fewer overloadIntervalMs later──> full
 *   full ──nobody came, or all had room, for overloadIntervalMs──> open
 *
 * It stays open while the loop catches up after a stop (grace-period.ts).
 *
 * While it is full, the room is dealt out before each batch, as one deals cards:
 * each tenant in turn has one command more, the one of highest priority first.
 * So nobody is refused who asks for less than a fair share, and what some leave
 * of theirs is there for the others. Until then nothing is done for a command but
 * to remember it, however many tenants there are.
 */
import type { Priority } from '../../queue/contract.ts'
import { Deque } from '../../std/collections/deque.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { GracePeriod } from './grace-period.ts'
import type { CommandState } from '../command.ts'

/** How long a crowd must last to be one, in milliseconds: the interval of RFC 8289. */
const overloadIntervalMs = 100

/** What callers hear who have to go: one error for all of them, since they are many. */
export const overloadError = new HeadraceError(
  'queue-slow',
  'Commands arrive faster than they can be written. Send the command again after the pause.',
  {
    retryAfterMs: 1_000,
  },
)

export class LoadShedder {
  readonly #gracePeriod: GracePeriod
  /** Those that came since the last look. */
  #newest: CommandState[] = []
  /** The others, in order of position. Some that were refused or answered are still among them. */
  #commands = new Deque<CommandState>()
  #isShedding = false
  /** When more began to wait than have room, and how many did. */
  #intervalStartedAt = 0
  #countAtIntervalStart = 0
  /** Position of the last command that went into a batch. */
  lastBatchedPosition = 0
  /** When more were seen last than have room. */
  #overCapacityAt = Number.NEGATIVE_INFINITY

  constructor(tookOver: boolean) {
    this.#gracePeriod = new GracePeriod(tookOver)
  }

  add(command: CommandState): void {
    this.#newest.push(command)
  }

  /** The loop is through with what it took after `selectToShed`. */
  endIteration(commands: number, hasFailed: boolean): void {
    this.#gracePeriod.endIteration(commands, hasFailed)
  }

  /**
   * A batch is about to be taken. Returns those that have to go. Room is for as many as the batch
   * takes; or as many as there are commands that nobody waits for, since these
   * make callers wait whoever is refused; and for who had room before.
   */
  selectToShed(commandsAhead: number, batchCommandsMax: number): readonly CommandState[] {
    const commands = this.#commands
    const isWaiting = ({ stage, entry }: CommandState): boolean => stage !== 'over' && entry.position > this.lastBatchedPosition
    for (let first = commands.peek(); first !== undefined && !isWaiting(first); first = commands.peek()) commands.shift()
    const previousCapacity = this.#isShedding ? commands.length : 0
    for (const command of this.#newest) if (isWaiting(command)) commands.push(command)
    this.#newest = []
    const capacity = Math.max(batchCommandsMax, commandsAhead - commands.length, previousCapacity)
    const fits = commands.length <= capacity
    const isBacklog = !fits && this.#gracePeriod.isActive
    if (isBacklog) this.#overCapacityAt = Number.NEGATIVE_INFINITY
    const mustShed = !fits && !isBacklog && this.#isSustained(commands)
    // One batch with room for all does not end an overload.
    const isOverload = this.#isShedding && performance.now() - this.#overCapacityAt < overloadIntervalMs
    this.#gracePeriod.beginIteration(isOverload ? 'overload' : fits ? 'calm' : 'backlog')
    return mustShed ? this.#shedByFairShare(capacity) : []
  }

  /** More wait than have room: whether they are more than a burst. */
  #isSustained(commands: Deque<CommandState>): boolean {
    const now = performance.now()
    // The first of them came long after the last crowd: nobody came in between, or all had room.
    const isNew = (commands.peek() as CommandState).takenAt - this.#overCapacityAt >= overloadIntervalMs
    this.#overCapacityAt = now
    if (isNew) this.#isShedding = false
    else if (this.#isShedding || now - this.#intervalStartedAt < overloadIntervalMs) return this.#isShedding
    else this.#isShedding = commands.length >= this.#countAtIntervalStart
    // It has just begun, or may be a burst on its way out.
    this.#intervalStartedAt = now
    this.#countAtIntervalStart = commands.length
    return this.#isShedding
  }

  /** Gives each tenant a place in turn, and returns those for whom none is left. */
  #shedByFairShare(capacity: number): readonly CommandState[] {
    const ranked: Record<Priority, CommandState[]> = { high: [], normal: [], low: [] }
    /** How many places each tenant has. */
    const slotsByTenant = new Map<string, number>()
    const takeSlot = ({ entry: { tenant } }: CommandState): number => {
      const slot = slotsByTenant.get(tenant) ?? 0
      slotsByTenant.set(tenant, slot + 1)
      return slot
    }
    let left = capacity
    for (const command of this.#commands) {
      if (mayShed(command)) ranked[command.definition?.options.priority ?? 'normal'].push(command)
      else {
        takeSlot(command)
        left -= 1
      }
    }
    const rounds: CommandState[][] = []
    for (const command of [...ranked.high, ...ranked.normal, ...ranked.low]) {
      const slot = takeSlot(command)
      const round = rounds[slot]
      if (round === undefined) rounds[slot] = [command]
      else round.push(command)
    }
    const shed = new Set(rounds.flat().slice(Math.max(0, left)))
    const staying = new Deque<CommandState>()
    for (const command of this.#commands) if (!shed.has(command)) staying.push(command)
    this.#commands = staying
    return [...shed]
  }
}

/** Whether it may still be refused: it is written nowhere, and nobody was told that it is kept, or is about to be. */
function mayShed({ stage, inHome, persistRequested }: CommandState): boolean {
  return (stage === 'ready' || stage === 'home') && !inHome && !persistRequested
}
