/**
 * The due follow-ups of a lane that are in memory. Each lane has two queues: one for follow-ups without a delay, and one
 * for follow-ups with a due time. So a million timers do not delay the next step of a flow, and the order of the former
 * does not depend on the clock.
 */
import { applyLane, isOutgoingLane, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import { type DueFollowUp, DueQueue } from './due-queue.ts'
import { FairDueQueue } from './fair-due-queue.ts'

export class Lane {
  readonly immediate: DueQueue
  readonly timed: DueQueue
  readonly queues: readonly DueQueue[]
  #turn = 0

  constructor(name: string) {
    // The follow-ups of the other lanes must keep their order across tenants, because tenants can share a key.
    const Queue = name === applyLane || isOutgoingLane(name) ? DueQueue : FairDueQueue
    this.immediate = new Queue(name, false)
    this.timed = new Queue(name, true)
    this.queues = [this.immediate, this.timed]
  }

  get size(): number {
    return this.immediate.size + this.timed.size
  }

  queueOf({ due }: Pick<StoredFollowUp, 'due'>): DueQueue {
    return due === 0 ? this.immediate : this.timed
  }

  /** Takes turns between the two queues, so that neither can starve the other. `isWanted` is as in `FairDueQueue.values`. */
  *values(isWanted?: (tenant: string) => boolean): Generator<DueFollowUp> {
    const sources = this.queues.filter(({ size }) => size > 0).map((queue) => queue.values(isWanted))
    while (sources.length > 0) {
      const index = this.#turn % sources.length
      const next = (sources[index] as Iterator<DueFollowUp, undefined>).next()
      if (next.done === true) sources.splice(index, 1)
      else {
        yield next.value
        // A caller that stops here has not used this follow-up, so its queue keeps the turn.
        this.#turn += 1
      }
    }
  }
}
