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
import { applyLane, type FollowUpFailure, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import type { DueFollowUp, DueQueue } from './due-queue.ts'
import { FailingPerforms } from './failing-performs.ts'
import { Lane } from './lane.ts'

export type Stage = 'queued' | 'changing' | 'performing' | 'forwarding' | 'backlog' | 'accepted'

interface Loaded {
  readonly name: string | undefined
  readonly stage: Stage
  readonly queue: DueQueue | null
}

/** A row that the next commit stores in place of another row. */
export interface Replacement extends DueFollowUp {
  /** If true, the row gets a new number, and so goes to the end of its lane. */
  readonly isRenumbered: boolean
}

export class LoadedFollowUps {
  readonly lanes = new Map<string, Lane>()
  readonly changing = new Map<number, Replacement>()
  readonly queues: DueQueue[] = []
  readonly failingPerforms = new FailingPerforms()
  readonly #byNumber = new Map<number, Loaded>()
  readonly #numberByName = new Map<string, number>()

  lane(name: string): Lane {
    let lane = this.lanes.get(name)
    if (lane === undefined) {
      lane = new Lane(name)
      this.lanes.set(name, lane)
      this.queues.push(...lane.queues)
    }
    return lane
  }

  stageOf(number: number): Stage | undefined {
    return this.#byNumber.get(number)?.stage
  }

  enqueue(item: DueFollowUp): void {
    const queue = this.lane(item.row.lane).queueOf(item.row)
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
    const queue = this.lane(row.lane).queueOf(row)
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
