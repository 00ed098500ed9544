/**
 * Decides which commands to refuse when too many callers are waiting for an outcome.
 *
 * A short burst waits briefly and is then served. If commands arrive faster than they can be written for a longer time,
 * a long queue adds no throughput and only delays every caller. RFC 8289 (CoDel) distinguishes these two cases in the
 * same way.
 *
 *   normal   ──the queue is over capacity, and is no shorter overloadIntervalMs later──> shedding
 *   shedding ──no arrivals, or the queue is within capacity, for overloadIntervalMs────> normal
 *
 * No commands are shed while the owner catches up after a stall (see `stall-grace-period.ts`).
 *
 * While shedding, the available capacity is divided among the tenants round-robin before each batch. In each round,
 * every tenant may keep one more command, starting with its highest priority. So a tenant that uses less than its fair
 * share is never refused, and unused shares go to the other tenants. Until shedding starts, the only work per command
 * is to record it, regardless of the number of tenants.
 */
import type { Priority } from '../../queue/contract.ts'
import { Deque } from '../../std/collections/deque.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { GracePeriod } from './stall-grace-period.ts'
import type { CommandState } from '../command.ts'

/** The queue must stay over capacity for this long to count as an overload, in milliseconds. This is the interval from RFC 8289. */
const overloadIntervalMs = 100

/** The error for callers whose commands are shed. They all share one instance, because there can be many of them. */
export const overloadError = new HeadraceError(
  'queue-slow',
  'Commands arrive faster than they can be written. Send the command again after the pause.',
  {
    retryAfterMs: 1_000,
  },
)

export class LoadShedder {
  readonly #gracePeriod: GracePeriod
  /** The commands that have arrived since `selectToShed` last chose which commands to refuse. */
  #newest: CommandState[] = []
  /**
   * The commands that arrived before the last check for commands to shed (`selectToShed`), in order of position. This
   * queue may still contain commands that have been refused or completed.
   */
  #commands = new Deque<CommandState>()
  #isShedding = false
  /** The start of the current interval in which the queue is over capacity, and the queue length at that time. */
  #intervalStartedAt = 0
  #countAtIntervalStart = 0
  /** The position of the last command that was added to a batch. */
  lastBatchedPosition = 0
  /** The time at which the queue was last seen to be over capacity. */
  #overCapacityAt = Number.NEGATIVE_INFINITY

  constructor(tookOver: boolean) {
    this.#gracePeriod = new GracePeriod(tookOver)
  }

  add(command: CommandState): void {
    this.#newest.push(command)
  }

  /**
   * Records the end of an iteration of the owner's batch loop. The iteration began when `selectToShed` was called to
   * choose the commands to refuse.
   */
  endIteration(commands: number, hasFailed: boolean): void {
    this.#gracePeriod.endIteration(commands, hasFailed)
  }

  /**
   * Returns the commands to refuse because they exceed the queue's capacity. Called before each batch is formed. The
   * capacity is the largest of three numbers:
   *
   * - The maximum batch size.
   * - The number of queued commands that no caller waits for. These commands delay the callers no matter which commands
   *   are refused.
   * - The number of commands that an earlier call of this method allowed to stay, and that are still waiting.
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
    // If all waiting commands happen to fit into one batch just once, the overload is not yet considered over.
    const isOverload = this.#isShedding && performance.now() - this.#overCapacityAt < overloadIntervalMs
    this.#gracePeriod.beginIteration(isOverload ? 'overload' : fits ? 'calm' : 'backlog')
    return mustShed ? this.#shedByFairShare(capacity) : []
  }

  /** Called when the queue is over capacity. Returns true if this is a sustained overload and not a short burst. */
  #isSustained(commands: Deque<CommandState>): boolean {
    const now = performance.now()
    // Restart overload detection if the queue was last over capacity long before the oldest waiting command arrived. Between
    // those two times, either no commands arrived or all of them fit in the queue.
    const isNew = (commands.peek() as CommandState).takenAt - this.#overCapacityAt >= overloadIntervalMs
    this.#overCapacityAt = now
    if (isNew) this.#isShedding = false
    else if (this.#isShedding || now - this.#intervalStartedAt < overloadIntervalMs) return this.#isShedding
    else this.#isShedding = commands.length >= this.#countAtIntervalStart
    // Start a new interval for observing whether the queue of waiting commands shrinks. Either the queue has only just exceeded
    // its capacity, or it may hold a burst that is already shrinking.
    this.#intervalStartedAt = now
    this.#countAtIntervalStart = commands.length
    return this.#isShedding
  }

  /** Shares the capacity for waiting commands among the tenants round-robin, and returns the commands that do not fit. */
  #shedByFairShare(capacity: number): readonly CommandState[] {
    const ranked: Record<Priority, CommandState[]> = { high: [], normal: [], low: [] }
    /** The number of slots (places for waiting commands) that have been assigned to each tenant. */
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

/**
 * Returns true if the command can still be refused. That is the case if it has not been written anywhere, and its
 * caller has neither received nor requested a confirmation that it is persisted.
 */
function mayShed({ stage, inHome, persistRequested }: CommandState): boolean {
  return (stage === 'ready' || stage === 'home') && !inHome && !persistRequested
}
