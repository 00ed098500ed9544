/**
 * Schedules: a message for each time at which a cron expression is due.
 *
 * Every process that knows a schedule looks at its clock, and asks the engine to
 * append the message for that time. The engine does so for the first of them
 * (`appendDue`), and writes down the time with the message (`schedule-record.ts`). So
 * it happens once over all processes, and whoever starts after a time that everybody
 * missed makes good the last one.
 */
import { pause } from '../../std/async/backoff.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { detach } from '../../std/async/detach.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { retry, isRetryable } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { checkQueueName, queueClosed } from '../contract.ts'
import type { PublishOptions } from '../message.ts'
import type { ScheduleRule } from './schedule-contract.ts'
import { startRule, dueRule } from './schedule-record.ts'
import { type ScheduleTimes, scheduleTimes } from './schedule-times.ts'

export interface Schedule extends Pick<PublishOptions, 'key' | 'priority' | 'headers'> {
  readonly topic: string
  /** Minute, hour, day of the month, month, day of the week; with six fields the first are seconds. */
  readonly cron: string
  /** Such as 'Europe/Berlin'. Default: UTC. */
  readonly timezone?: string | undefined
  readonly message: unknown
}

export interface SchedulesOptions {
  /** Appends the message of a schedule for a time, if the rule says so. */
  append(name: string, at: Date, schedule: Schedule, rule: ScheduleRule): Promise<void>
  onError(error: HeadraceError): void
}

const retryBaseMs = 100
const retryMaxMs = 10_000
/** How often the first call to the engine is tried. */
const startAttemptsMax = 5
/** How often a schedule looks at the clock, in milliseconds: a timer knows nothing of a clock that is set, or of a machine that sleeps. */
const clockPollMs = 1_000

/** A definition that runs, and the number of the call that gave it. */
interface RunningSchedule {
  readonly call: number
  readonly lifetime: Lifetime
}

export class Schedules {
  readonly #options: SchedulesOptions
  readonly #lifetime = new Lifetime(queueClosed)
  readonly #running = new Map<string, RunningSchedule>()
  #calls = 0

  constructor(options: SchedulesOptions) {
    this.#options = options
  }

  /** Begins, or goes on with another definition: that of the latest call. Resolves when the engine knows the schedule. */
  add(name: string, schedule: Schedule): Promise<void> {
    return this.#lifetime.call(async () => {
      const call = ++this.#calls
      checkQueueName('schedule', name)
      checkNames(`The schedule '${name}'`, schedule, ['topic', 'cron', 'timezone', 'message', 'key', 'priority', 'headers'])
      const definition = { ...schedule }
      const times = await scheduleTimes(name, definition.cron, definition.timezone)
      this.#lifetime.throwIfClosed()
      const now = Date.now()
      const begin = (): Promise<void> => this.#options.append(name, new Date(times.upTo(now) ?? now), definition, startRule(times, now))
      await this.#retry(begin, this.#lifetime, (failure, attempts) => isRetryable(failure) && attempts < startAttemptsMax)
      this.#lifetime.throwIfClosed()
      const before = this.#running.get(name)
      if (before !== undefined && before.call > call) return
      before?.lifetime.end()
      const lifetime = new Lifetime()
      this.#running.set(name, { call, lifetime })
      detach(this.#lifetime.track(this.#run(name, definition, times, now, lifetime)))
    })
  }

  /** Resolves when what is being appended is written down, too: else the next process would append it again. */
  close(): Promise<void> {
    for (const { lifetime } of this.#running.values()) lifetime.end()
    return this.#lifetime.close()
  }

  async #run(name: string, schedule: Schedule, times: ScheduleTimes, startedAt: number, lifetime: Lifetime): Promise<void> {
    for (let from = startedAt; !lifetime.isClosed; from = Date.now()) {
      const next = times.after(from)
      if (next === null) return
      let now = Date.now()
      // A clock that is set back may have an earlier time before it.
      for (; from <= now && now < next && !lifetime.isClosed; now = Date.now())
        await pause(Math.min(next - now, clockPollMs), lifetime.signal)
      if (lifetime.isClosed || now < next) continue
      // The last of the times that have passed: if the clock has jumped by mistake, the first is still to come.
      const at = times.upTo(now) ?? next
      const append = (): Promise<void> => this.#options.append(name, new Date(at), schedule, dueRule(times, at))
      // Any error may pass here, and each is told: somebody may declare the topic again. Only an end gets through.
      await this.#retry(append, lifetime, () => true).catch(() => lifetime.end())
    }
  }

  async #retry(
    append: () => Promise<void>,
    { signal }: Lifetime,
    canRetry: (failure: HeadraceError, attempts: number) => boolean,
  ): Promise<void> {
    const shouldRetry = (error: unknown, attempts: number): boolean => {
      const failure = headraceErrorOf(error, 'internal')
      if (failure.code === 'queue-closed' || !canRetry(failure, attempts)) throw failure
      this.#options.onError(failure)
      return true
    }
    await retry(append, { shouldRetry, signal, baseMs: retryBaseMs, maxMs: retryMaxMs })
  }
}
