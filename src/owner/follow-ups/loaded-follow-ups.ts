/**
 * Tracks which stored follow-ups the owner holds in memory, and where. Only the owner changes the stored rows, so this
 * object can tell without a read whether a follow-up has been cancelled.
 *
 *   in home only ──read──> queued ──> in the backlog ──> applied, and the row is deleted
 *        ▲                   │              └──> accepted: home stores the command, or its dead letter
 *        └── changing <── performing
 *
 * A follow-up that is 'changing' waits for a commit that replaces its row, for example with the result of `perform`. A
 * follow-up for another partition is 'forwarding' from the time at which it leaves its queue until its row is deleted.
 */
import { applyLane, type FollowUpFailure, isOutgoingLane, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import { type DueFollowUp, DueQueue } from './due-queue.ts'
import { FailingPerforms } from './failing-performs.ts'
import { FairDueQueue } from './fair-due-queue.ts'

export type Stage = 'queued' | 'changing' | 'performing' | 'forwarding' | 'backlog' | 'accepted'

interface Loaded {
  readonly name: string | undefined
  readonly stage: Stage
  readonly queue: DueQueue | null
}

export interface Replacement extends DueFollowUp {
  /** If true, the row gets a new number, and so goes to the end of its lane. */
  readonly isRenumbered: boolean
}

export class LoadedFollowUps {
  readonly queuePairs = new Map<string, DueQueuePair>()
  readonly changing = new Map<number, Replacement>()
  readonly queues: DueQueue[] = []
  readonly failingPerforms = new FailingPerforms()
  readonly #byNumber = new Map<number, Loaded>()
  readonly #numberByName = new Map<string, number>()

  queuePairOf(lane: string): DueQueuePair {
    let pair = this.queuePairs.get(lane)
    if (pair === undefined) {
      pair = new DueQueuePair(lane)
      this.queuePairs.set(lane, pair)
      this.queues.push(...pair.queues)
    }
    return pair
  }

  stageOf(number: number): Stage | undefined {
    return this.#byNumber.get(number)?.stage
  }

  enqueue(item: DueFollowUp): void {
    const queue = this.queuePairOf(item.row.lane).queueOf(item.row)
    this.#move(item.row, 'queued', queue)
    queue.add(item)
  }

  /** Has the next commit store the failure, with which the follow-up then becomes a dead letter. */
  fail(row: StoredFollowUp, failure: FollowUpFailure, performError?: StoredFollowUp['performError']): void {
    this.failingPerforms.recordDeadLetter(row)
    this.replace({ row: { ...row, lane: applyLane, due: 0, failure, performError }, checked: null, isRenumbered: true })
  }

  /** Like `fail`, but the command's `onPerformFailed` runs in place of the dead letter, if the app defines it. */
  endAttempts(row: StoredFollowUp, failure: FollowUpFailure): void {
    this.fail(row, failure, { ...failure, attempts: row.progress?.attempts ?? 0 })
  }

  replace(replacement: Replacement): void {
    this.#move(replacement.row, 'changing', null)
    this.changing.set(replacement.row.number, replacement)
  }

  setStage(row: Pick<StoredFollowUp, 'number' | 'name'>, stage: Exclude<Stage, 'queued' | 'changing'>): void {
    this.#move(row, stage, null)
  }

  /** Records a row that a commit has stored. If possible, the row is queued without being read from home. */
  stored(item: DueFollowUp): void {
    const { row } = item
    const queue = this.queuePairOf(row.lane).queueOf(row)
    if (item.checked !== null && queue.hasPlaceFor(row)) this.enqueue(item)
    else queue.expect({ due: row.due as number, number: row.number }, row.tenant)
  }

  forget(number: number): void {
    const loaded = this.#byNumber.get(number)
    if (loaded === undefined) return
    this.#byNumber.delete(number)
    if (loaded.name !== undefined) this.#numberByName.delete(loaded.name)
    if (loaded.stage === 'changing') this.changing.delete(number)
    else loaded.queue?.delete(number)
  }

  /** Drops the queued follow-ups, so that all rows in home are read again, in their order. */
  rewind(queues = this.queues): void {
    for (const queue of queues) {
      for (const { row } of [...queue.values()]) this.forget(row.number)
      queue.rewind()
    }
  }

  forgetName(name: string): void {
    const number = this.#numberByName.get(name)
    if (number !== undefined) this.forget(number)
  }

  #move({ number, name }: Pick<StoredFollowUp, 'number' | 'name'>, stage: Stage, queue: DueQueue | null): void {
    this.forget(number)
    this.#byNumber.set(number, { name, stage, queue })
    if (name !== undefined) this.#numberByName.set(name, number)
  }
}

/**
 * The due follow-ups of a lane that are in memory. There are two queues: one for follow-ups without a delay, and one
 * for follow-ups with a due time. So a million timers do not delay the next step of a flow, and the order of the former
 * does not depend on the clock.
 */
class DueQueuePair {
  readonly immediate: DueQueue
  readonly timed: DueQueue
  readonly queues: readonly DueQueue[]
  #turn = 0

  constructor(lane: string) {
    // The follow-ups of the other lanes must keep their order across tenants, because tenants can share a key.
    const Queue = lane === applyLane || isOutgoingLane(lane) ? DueQueue : FairDueQueue
    this.immediate = new Queue(lane, false)
    this.timed = new Queue(lane, true)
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
