/**
 * Sends a share of the commands a second time, with the same id and input, and
 * compares the two answers: a command that was decided once must be answered
 * alike, byte for byte, however often it is asked.
 *
 * Half of the repeats are due at once, so that they meet the first request in
 * flight; the others come up to `delayCommandsMax` commands later.
 */
import type { Random } from '../../std/random.ts'
import type { CompletedJob, Job } from './response.ts'

/** How many commands later a repeat comes at most. Bounds the memory: about this many times the share are held back. */
const delayCommandsMax = 2_000

export interface RepeatCounts {
  /** Repeats that were answered. */
  sent: number
  /** Repeats whose outcome was the same, byte for byte. */
  same: number
  /** Repeats whose outcome was another. Each is a defect. */
  different: number
  /** Repeats that could not be compared: one of the two requests has no outcome. */
  open: number
}

export interface ResponseDifference {
  readonly id: string
  readonly first: string
  readonly second: string
}

/** Differences kept for the report; more are only counted. */
const differencesMax = 10

export class IdempotencyCheck {
  readonly counts: RepeatCounts = { sent: 0, same: 0, different: 0, open: 0 }
  readonly differences: ResponseDifference[] = []
  readonly #fraction: number
  readonly #random: Random
  readonly #ready: Job[] = []
  readonly #delayed = new Map<number, Job[]>()
  /** The first answer of a pair whose second is on its way; null for one without an outcome. */
  readonly #firstResponses = new Map<number, string | null>()
  readonly #planned = new Set<number>()

  constructor(fraction: number, random: Random) {
    this.#fraction = fraction
    this.#random = random
  }

  /** Decides whether the command is sent again, and when. */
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

  /** Command `index` goes out now: what was held back until then becomes ready. */
  releaseDue(index: number): void {
    const bucket = this.#delayed.get(index)
    if (bucket === undefined) return
    this.#delayed.delete(index)
    for (const job of bucket) this.#ready.push(job)
  }

  /** No more commands come: everything held back becomes ready. */
  releaseAll(): void {
    for (const index of [...this.#delayed.keys()].sort((a, b) => a - b)) this.releaseDue(index)
  }

  next(now: number): Job | undefined {
    const job = this.#ready.shift()
    return job === undefined ? undefined : { ...job, dueAt: now }
  }

  /** Takes note of an answer, of the command itself or of its repeat, whichever comes first. */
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
