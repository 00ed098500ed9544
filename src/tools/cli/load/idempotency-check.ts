/**
 * Checks idempotency during a load run. A fraction of the commands is sent a second time with the same id and input (a
 * "repeat"), and the two responses are compared. Once a command has an outcome, every request for it must get the same
 * response, byte for byte.
 *
 * Half of the repeats are sent immediately, so that they arrive while the first request is in flight. The other half
 * are sent up to `delayCommandsMax` commands later.
 */
import type { Random } from '../../../std/random.ts'
import type { CompletedJob, Job } from './response.ts'

/** Bounds the memory: the number of delayed repeats is roughly this limit times the fraction of commands that are repeated. */
const delayCommandsMax = 2_000

export interface RepeatCounts {
  /** The number of repeats that have completed. */
  sent: number
  same: number
  /** Each difference is a defect. */
  different: number
  /** The number of repeats that could not be compared, because at least one of the two requests returned no outcome. */
  open: number
}

export interface ResponseDifference {
  readonly id: string
  readonly first: string
  readonly second: string
}

/** Further differences are only counted. */
const differencesMax = 10

export class IdempotencyCheck {
  readonly counts: RepeatCounts = { sent: 0, same: 0, different: 0, open: 0 }
  readonly differences: ResponseDifference[] = []
  readonly #fraction: number
  readonly #random: Random
  readonly #ready: Job[] = []
  readonly #delayed = new Map<number, Job[]>()
  /** The first body of each pair whose second response is pending, by command index. Null if the body contained no outcome. */
  readonly #firstResponses = new Map<number, string | null>()
  readonly #planned = new Set<number>()

  constructor(fraction: number, random: Random) {
    this.#fraction = fraction
    this.#random = random
  }

  /** Decides at random whether the command is repeated, and when. */
  planRepeat(job: Job): void {
    if (this.#fraction === 0 || !this.#random.chance(this.#fraction)) return
    this.#planned.add(job.index)
    const repeatJob = { ...job, repeat: true }
    if (this.#random.chance(0.5)) {
      this.#ready.push(repeatJob)
      return
    }
    const due = job.index + 1 + this.#random.int(delayCommandsMax)
    const bucket = this.#delayed.get(due)
    if (bucket === undefined) this.#delayed.set(due, [repeatJob])
    else bucket.push(repeatJob)
  }

  /** Called when command `index` is sent. Marks the delayed repeats that are now due as ready to send. */
  releaseDue(index: number): void {
    const bucket = this.#delayed.get(index)
    if (bucket === undefined) return
    this.#delayed.delete(index)
    for (const job of bucket) this.#ready.push(job)
  }

  releaseAll(): void {
    for (const index of [...this.#delayed.keys()].sort((a, b) => a - b)) this.releaseDue(index)
  }

  next(now: number): Job | undefined {
    const job = this.#ready.shift()
    return job === undefined ? undefined : { ...job, dueAt: now }
  }

  /** The responses to a command and to its repeat may arrive in either order. */
  onCompleted({ job, response }: CompletedJob): void {
    if (!this.#planned.has(job.index)) return
    if (job.repeat) this.counts.sent += 1
    const decided = response.kind === 'committed' || response.kind === 'rejected' || response.kind === 'failed'
    const firstResponse = this.#firstResponses.get(job.index)
    if (firstResponse === undefined) {
      this.#firstResponses.set(job.index, decided ? response.body : null)
      return
    }
    this.#firstResponses.delete(job.index)
    this.#planned.delete(job.index)
    if (firstResponse === null || !decided) this.counts.open += 1
    else if (firstResponse === response.body) this.counts.same += 1
    else {
      this.counts.different += 1
      if (this.differences.length < differencesMax) this.differences.push({ id: job.id, first: firstResponse, second: response.body })
    }
  }
}
