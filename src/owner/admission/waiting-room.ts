/**
 * The waiting room holds the requests that do not fit into the next batch. They are not accepted yet: they have no
 * position, they are not written to home, and they are dropped if their callers leave.
 *
 * A request is refused when it arrives, if it would wait longer than `waitingRoomMsMax` or if memory is nearly full.
 * Both checks count only the requests that would be served before it (`fair-queue.ts`). So the tenant or key that has
 * filled the room is refused, while other requests still enter.
 *
 * Later arrivals can make a request wait longer than was expected. A request that has waited beyond the limit is
 * *overdue*. Overdue requests get half of each batch, oldest first.
 */
import type { Limits } from '../../app/options.ts'
import type { Priority } from '../../components/queue/contract.ts'
import { FifoSet } from '../../std/collections/fifo-set.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CommandState } from '../command-state.ts'
import type { AdmissionControl } from './admission-control.ts'
import { FairQueue, type Flow } from './fair-queue.ts'

/** The multiple of `waitingRoomMsMax` that a request may wait, and the share of the room's memory that may be ahead of it. */
const allowances: Readonly<Record<Priority, { readonly wait: number; readonly memory: number }>> = {
  low: { wait: 0.5, memory: 0.5 },
  normal: { wait: 1, memory: 0.9 },
  high: { wait: 2, memory: 0.95 },
}
/** A caller that only needs its command stored waits for its turn for at most this long. */
const storeWaitMsMax = 1_000
/**
 * A new process needs up to this much more time for each of its first commands, and at most three times the time, while
 * its code is being compiled. It will soon be faster, so this time does not count toward the expected wait.
 */
const warmUp = { commands: 20_000, extraMs: 0.5 }

export class WaitingRoom implements Iterable<CommandState> {
  readonly #limits: Limits
  readonly #waitMsMax: number
  readonly #admission: AdmissionControl
  readonly #queue = new FairQueue<CommandState>()
  /** All requests, and those of each key, in order of arrival. */
  readonly #all = new FifoSet<CommandState>()
  readonly #byKey = new Map<string, FifoSet<CommandState>>()
  readonly #toStore = new Set<CommandState>()
  #isTurnOfOldest = false
  /** The bytes by which the last `take` has exceeded its share. The next share is smaller by as much. */
  #excessBytes = 0
  /** A crowd shares these errors, because creating an error costs more than admitting a request. */
  readonly #tooSlow: HeadraceError
  readonly #tooFull: HeadraceError

  constructor(limits: Limits, admission: AdmissionControl) {
    this.#limits = limits
    this.#waitMsMax = limits.waitingRoomMsMax
    this.#admission = admission
    const refusal = (reason: string): HeadraceError =>
      new HeadraceError('queue-slow', `${reason} Send the command again after the pause.`, { retryAfterMs: 1_000 })
    this.#tooSlow = refusal(
      `The command would wait too long; waitingRoomMsMax is ${this.#waitMsMax} ms, expectedWaitMsMax ${limits.expectedWaitMsMax} ms.`,
    )
    this.#tooFull = refusal(`The waiting room is full; inFlightMax is ${limits.inFlightMax}, memoryBytesMax ${limits.memoryBytesMax}.`)
  }

  get size(): number {
    return this.#all.size
  }

  get oldestMs(): number {
    const oldest = this.#all.first
    return oldest === undefined ? 0 : performance.now() - oldest.takenAt
  }

  hasKey(key: string): boolean {
    return this.#byKey.size > 0 && this.#byKey.has(key)
  }

  hasCapacity(bytes: number): boolean {
    return this.#admission.roomBytes + bytes <= this.#limits.memoryBytesMax
  }

  /**
   * Returns the error with which a new request is refused, or null if it may wait. Only `expectedWaitMsMax` applies
   * without a priority, which is the case for a command that joins the room only because its key is there.
   */
  refusal(flow: Flow, bytes: number, priority: Priority | null): HeadraceError | null {
    const { inFlightMax, memoryBytesMax, expectedWaitMsMax } = this.#limits
    const { throughput, commandsAhead, bytesAhead, roomBytes, decided } = this.#admission
    const ahead = this.#queue.countAhead(flow)
    const meanBytes = roomBytes / (this.size || 1)
    const measuredMs = throughput.isKnown ? throughput.estimateMs(commandsAhead + ahead, bytesAhead + ahead * meanBytes) : 0
    const waitMs = decided < warmUp.commands ? Math.max(measuredMs / 3, measuredMs - ahead * warmUp.extraMs) : measuredMs
    if (waitMs > expectedWaitMsMax) return this.#tooSlow
    if (priority === null) return null
    const { wait, memory } = allowances[priority]
    if (waitMs > wait * this.#waitMsMax) return this.#tooSlow
    const shareOfOne = Math.max(1 / inFlightMax, meanBytes / memoryBytesMax)
    return this.size > 0 && (ahead * shareOfOne >= memory || !this.hasCapacity(bytes)) ? this.#tooFull : null
  }

  add(command: CommandState): void {
    this.#queue.add(command)
    this.#all.add(command)
    this.#byKey.getOrInsertComputed(command.entry.key, () => new FifoSet()).add(command)
    if (command.persistRequested) this.storeSoon(command)
    this.#admission.roomBytes += command.entry.input.length
    this.#admission.inRoom += 1
  }

  /** Records that the caller of a request in the room waits only until its command is stored. */
  storeSoon(command: CommandState): void {
    this.#toStore.add(command)
  }

  /** The request must be in the room. */
  delete(command: CommandState): void {
    const { key, input } = command.entry
    const sameKey = this.#byKey.get(key) as FifoSet<CommandState>
    sameKey.delete(command)
    if (sameKey.size === 0) this.#byKey.delete(key)
    this.#queue.delete(command)
    this.#all.delete(command)
    this.#toStore.delete(command)
    this.#admission.roomBytes -= input.length
    this.#admission.inRoom -= 1
  }

  /** Removes and returns the requests that fill this fraction of a batch. More are returned if further requests must be stored now. */
  take(fraction: number): CommandState[] {
    const { batchCommandsMax, batchBytesMax } = this.#limits
    const count = Math.max(1, Math.round(fraction * batchCommandsMax))
    const overdueBy = this.#overdueBy
    const taken: CommandState[] = []
    let bytesLeft = fraction * batchBytesMax - this.#excessBytes
    while (this.size > 0 && taken.length < count && bytesLeft > 0) {
      const oldest = this.#all.first as CommandState
      const next = this.#isTurnOfOldest && oldest.takenAt < overdueBy ? oldest : (this.#queue.nextTurn() as CommandState)
      this.#isTurnOfOldest = !this.#isTurnOfOldest
      bytesLeft -= next.entry.input.length
      taken.push(this.#remove(next))
    }
    this.#excessBytes = Math.min(batchBytesMax, Math.max(0, -bytesLeft))
    const arrivedBy = performance.now() - storeWaitMsMax
    for (const command of this.#toStore)
      if (command.takenAt <= arrivedBy) for (const each of this.takeKey(command.entry.key, command)) taken.push(each)
    return taken
  }

  overdue(): CommandState[] {
    const overdueBy = this.#overdueBy
    return [...this.#all].filter(({ takenAt }) => takenAt < overdueBy)
  }

  /** Removes and returns the requests for a key in order of arrival: all of them, or those up to and including `last`. */
  takeKey(key: string, last?: CommandState): CommandState[] {
    const taken: CommandState[] = []
    const sameKey = this.#byKey.get(key)
    for (let next = sameKey?.first; next !== undefined; next = next === last ? undefined : sameKey?.first) taken.push(this.#remove(next))
    return taken
  }

  get #overdueBy(): number {
    return performance.now() - Math.min(this.#waitMsMax, this.#limits.expectedWaitMsMax)
  }

  #remove(command: CommandState): CommandState {
    this.delete(command)
    return command
  }

  [Symbol.iterator](): Iterator<CommandState> {
    return this.#all[Symbol.iterator]()
  }
}
