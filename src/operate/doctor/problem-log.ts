/**
 * Logs a problem once when it has persisted for several polls, and once more when it has been absent for the same time.
 * Problems are identified by the name of their check, and there are few checks. The log therefore gets at most two
 * lines per check in ten polls, however often a problem appears and disappears. Both lines have the same level, so that
 * no log shows only one of them.
 */
import type { Finding } from '../../link/doctor-report-contract.ts'
import { SustainedFailure } from '../../std/async/health-probe.ts'
import { hasSubscribers, notify } from '../../std/diagnostics.ts'
import { formatElapsed } from '../../std/text/format.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'

const pollEveryMs = 1_000
/** A problem is logged when the fifth consecutive poll finds it, even if the timer fires slightly early. */
const sustainedMs = 3.5 * pollEveryMs

/** A problem that was detected from state in memory. Only `explain` may query a database, and it never rejects. */
export interface DetectedProblem {
  readonly check: string
  /** The checks that cannot detect anything while this problem lasts. Their problems do not count as resolved meanwhile. */
  readonly hides?: readonly string[]
  explain(): Promise<readonly Finding[]> | readonly Finding[]
}

interface TrackedProblem {
  readonly since: number
  lastSeenAt: number
  readonly present: SustainedFailure
  readonly absent: SustainedFailure
}

export class ProblemLog {
  readonly #app: string
  readonly #lifetime: Lifetime
  readonly #tracked = new Map<string, TrackedProblem>()

  static watch(app: string, lifetime: Lifetime, detect: () => readonly DetectedProblem[]): void {
    const log = new ProblemLog(app, lifetime)
    lifetime.every(pollEveryMs, 'idle', () => (hasSubscribers('headrace:notice') ? log.update(detect()) : undefined))
  }

  constructor(app: string, lifetime: Lifetime) {
    this.#app = app
    this.#lifetime = lifetime
    lifetime.onClose(() => {
      for (const [check, { present }] of this.#tracked)
        if (present.reason !== null) notify(this.#app, 'warn', `Problem is no longer watched here (${check}).`, { check, trouble: 'left' })
    })
  }

  async update(problems: readonly DetectedProblem[]): Promise<void> {
    const now = performance.now()
    for (const [check, tracked] of this.#tracked) {
      if (problems.some((problem) => problem.check === check || problem.hides?.includes(check))) continue
      const hasBegun = tracked.present.reason !== null
      if (hasBegun && !tracked.absent.record(check)) continue
      this.#tracked.delete(check)
      const ms = Math.round(tracked.lastSeenAt - tracked.since)
      if (hasBegun) notify(this.#app, 'warn', `Problem ended (${check}) after ${formatElapsed(ms)}.`, { check, trouble: 'ended', ms })
    }
    const begun = problems.filter(({ check }) => {
      const tracked = this.#tracked.get(check) ?? {
        since: now,
        present: new SustainedFailure(sustainedMs),
        absent: new SustainedFailure(sustainedMs),
      }
      this.#tracked.set(check, Object.assign(tracked, { lastSeenAt: now }))
      tracked.absent.reset()
      return tracked.present.reason === null && tracked.present.record(check)
    })
    await Promise.all(begun.map((problem) => this.#logStart(problem)))
  }

  async #logStart({ check, explain }: DetectedProblem): Promise<void> {
    const [first, ...others] = await explain()
    if (first === undefined || this.#lifetime.isClosed) return
    const more = others.length === 0 ? '' : ` (${others.length} more: headrace doctor --url)`
    const message = `Problem began (${check}): ${first.found}${more} ${first.remedy ?? ''}`
    notify(this.#app, 'warn', message.trimEnd(), { ...first.details, check, trouble: 'began' })
  }
}
