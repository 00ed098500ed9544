/**
 * Records what the owner does, as far as home does not store it. All records are bounded, and are lost when the owner
 * stops. Only `inspect.ts` reads them.
 */
import type { Entry, StoredOutcome } from '../../home/contract.ts'
import type { FollowUpOrigin } from '../../home/follow-up-contract.ts'
import { partsOfId } from '../../home/history-search.ts'
import type { FailedAttempt } from '../../link/history-contract.ts'
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import type { CommittedBatch, EndedCall } from '../../owner/observer.ts'
import { originOf } from '../../owner/failures/error-origin.ts'
import { followUpRejectionCode, scopedId } from '../../owner/outcome.ts'
import { ActivitySamples } from './activity-samples.ts'
import { RecentCommands } from './recent-commands.ts'
import { Rejections } from './rejections.ts'
import { StepLog } from './step-log.ts'

const failingCommandsMax = 500
const attemptsMax = 10
/** The mean duration of `perform` mostly reflects this many calls. */
const performCallsMax = 50
/** The limit is per status. Copying all inputs would slow a busy owner, which forgets them within seconds anyway. */
const inputsPerSampleMax = 1_000
/** The time of the redrive is kept for this many commands that have no new outcome yet. */
const redrivenMax = 100_000

export class HistoryRecorder {
  /** When the owner started, in milliseconds since 1970. */
  readonly startedAt = Date.now()
  readonly recent = new RecentCommands(performance.now())
  readonly samples = new ActivitySamples(performance.now())
  readonly steps = new StepLog()
  readonly rejections = new Rejections()
  readonly #attempts = new Map<string, readonly FailedAttempt[]>()
  readonly #performs = new Map<string, { readonly calls: number; readonly meanMs: number }>()
  /** The time of each redrive on the monotonic clock, by the position of the command. */
  readonly #redrivenAt = new Map<number, number>()
  readonly #acceptanceClock: () => number

  /** `acceptanceClock` is the clock from which commands get their `acceptedAt`. */
  constructor(acceptanceClock: () => number = Date.now) {
    this.#acceptanceClock = acceptanceClock
  }

  recordBatch({ outcomes, repeated, retryDecisions }: Omit<CommittedBatch, 'times'>): void {
    const { samples, recent } = this
    const period = samples.current
    const now = performance.now()
    const wallTime = this.#acceptanceClock()
    const hasRedriven = this.#redrivenAt.size > 0
    let name = ''
    let sameName = 0
    for (const [command, outcome] of outcomes) {
      if (repeated.size > 0 && repeated.has(command)) continue
      const { status } = outcome
      const { entry, definition, takenAt } = command
      // The monotonic clock is more precise, but it misses the time that a command has waited in home or in a queue.
      let ms = Math.max(now - takenAt, wallTime - entry.acceptedAt - 1)
      if (hasRedriven) ms = this.#takeMsSinceRedrive(entry.position, now) ?? ms
      const ownName = definition?.name ?? entry.command
      if (ownName !== name) {
        samples.addToName(name, sameName)
        name = ownName
        sameName = 0
      }
      sameName += 1
      if (status === 'committed') period.committed += 1
      else period[status] += 1
      samples.addLatency(ms)
      recent.add(entry, ownName, ms, period[status] <= inputsPerSampleMax)
      if (entry.followUp !== undefined) this.#recordFollowUp(entry, entry.followUp, outcome, ms)
    }
    samples.addToName(name, sameName)
    if (outcomes.size > 0) period.batches += 1
    period.batched += outcomes.size
    recent.endBatch(now)
    for (const { entry, failure, deadLetter, error } of retryDecisions) {
      // A postponed command has not failed. A follow-up with a failure of its own has become a dead letter without running.
      const cause = entry.followUp?.failure === undefined ? (failure ?? deadLetter) : null
      if (cause === null) continue
      const { code, message } = cause
      this.#addAttempt(attemptsKey(entry.id, entry.position), {
        code,
        message,
        origin: originOf(error),
        step: 'run',
        attempt: Math.max(1, entry.attempts),
      })
    }
  }

  #recordFollowUp(entry: Entry, origin: FollowUpOrigin, outcome: StoredOutcome, ms: number): void {
    const code = followUpRejectionCode(entry, outcome)
    this.steps.addFinished(entry, origin, outcome, code)
    if (code !== null) this.rejections.add(entry, origin, outcome, code, ms)
  }

  /** The latency of a redriven command starts again, so that it does not include the time as a dead letter. */
  recordRedrive(position: number): void {
    dropOldest(this.#redrivenAt.set(position, performance.now()), redrivenMax)
  }

  #takeMsSinceRedrive(position: number, now: number): number | null {
    const at = this.#redrivenAt.get(position)
    if (at === undefined) return null
    this.#redrivenAt.delete(position)
    return now - at
  }

  recordRefusals(count: number): void {
    this.samples.current.refused += count
  }

  recordPerform({ command, tenant, id, attempt, ms, failure }: EndedCall): void {
    const before = this.#performs.get(command) ?? { calls: 0, meanMs: 0 }
    const calls = Math.min(before.calls + 1, performCallsMax)
    this.#performs.set(command, { calls, meanMs: before.meanMs + (ms - before.meanMs) / calls })
    if (failure === null) return
    const { code, message, stack: origin = null } = failure
    this.#addAttempt(scopedId(command, tenant, id), { code, message, origin, step: 'perform', attempt })
  }

  attemptsOf(scoped: string, position: number): readonly FailedAttempt[] {
    return this.#attempts.get(attemptsKey(scoped, position)) ?? []
  }

  performMsOf(command: string): number | null {
    return this.#performs.get(command)?.meanMs ?? null
  }

  #addAttempt(key: string, attempt: Omit<FailedAttempt, 'at'>): void {
    const earlier = this.#attempts.get(key) ?? []
    this.#attempts.delete(key)
    this.#attempts.set(key, [...earlier, { ...attempt, at: Date.now() }].slice(-attemptsMax))
    dropOldest(this.#attempts, failingCommandsMax)
  }
}

/** A caller may use an id again after it has expired. A follow-up keeps its id, but has no position while `perform` is called. */
function attemptsKey(scoped: string, position: number): string {
  const { command, tenant, id, isFollowUp } = partsOfId(scoped)
  return isFollowUp ? scopedId(command, tenant, id) : String(position)
}
