/** Tracks the commands whose latest calls of `perform` have all failed, for as long as one of these calls is retried. */
import type { FollowUpFailure, StoredFollowUp } from '../../home/follow-up-contract.ts'
import { dropOldest } from '../../std/collections/drop-oldest.ts'

/** For each command, this many of the follow-ups that have failed last are remembered. */
const retryingMax = 1_000

export interface FailingPerform {
  readonly command: string
  /** The number of consecutive calls that have failed, and the time since the first of them in milliseconds. */
  readonly calls: number
  readonly ms: number
  readonly lastFailure: FollowUpFailure
}

interface Streak {
  readonly since: number
  readonly calls: number
  readonly lastFailure: FollowUpFailure
  readonly retrying: Set<number>
}

type Row = Pick<StoredFollowUp, 'command' | 'number'>

export class FailingPerforms {
  readonly #streaks = new Map<string, Streak>()

  recordFailure({ command, number }: Row, lastFailure: FollowUpFailure, now: number): void {
    const { since = now, calls = 0, retrying = new Set<number>() } = this.#streaks.get(command) ?? {}
    retrying.delete(number)
    dropOldest(retrying.add(number), retryingMax)
    this.#streaks.set(command, { since, calls: calls + 1, lastFailure, retrying })
  }

  recordSuccess({ command }: Row): void {
    this.#streaks.delete(command)
  }

  recordDeadLetter({ command, number }: Row): void {
    const retrying = this.#streaks.get(command)?.retrying
    if (retrying?.delete(number) && retrying.size === 0) this.#streaks.delete(command)
  }

  list(now: number): FailingPerform[] {
    return [...this.#streaks].map(([command, { since, calls, lastFailure }]) => ({
      command,
      calls,
      ms: Math.max(0, now - since),
      lastFailure,
    }))
  }
}
