/**
 * Runs schedules. A schedule publishes one message at each time that matches its cron expression.
 *
 * Every process that has the schedule watches its own clock, and requests that the engine append the message for each
 * scheduled time. The engine accepts only the first request (`appendDue`), and records the time together with the
 * message (see `schedule-record.ts`). Each time is therefore published once across all processes. If all processes
 * missed some times, the next process to start publishes the last of those times.
 */
import { pause } from '../../../std/async/backoff.ts'
import { checkNames } from '../../../std/options/bounds.ts'
import { detach } from '../../../std/async/detach.ts'
import { type HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { retry, isRetryable } from '../../../std/async/retry.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import { checkQueueName, queueClosed } from '../contract.ts'
import type { PublishOptions } from '../message.ts'
import type { ScheduleRule } from './schedule-contract.ts'
import { startRule, dueRule } from './schedule-record.ts'
import type { ScheduleTimes } from './schedule-times.ts'

export interface Schedule extends Pick<PublishOptions, 'key' | 'priority' | 'headers'> {
  readonly topic: string
  /**
   * A cron expression with the fields minute, hour, day of the month, month and day of the week. An optional extra
   * field at the start specifies the seconds. An expression that is ambiguous or can never fire is refused.
   */
  readonly cron: string
  /** The time zone of the cron expression, such as 'Europe/Berlin'. Default: UTC. */
  readonly timezone?: string | undefined
  readonly message: unknown
}

export interface SchedulesOptions {
  /** Appends the message for the time `at`, unless `rule` prevents it. */
  append(name: string, at: Date, schedule: Schedule, rule: ScheduleRule): Promise<void>
  onError(error: HeadraceError): void
}

const retryBaseMs = 100
const retryMaxMs = 10_000
const startAttemptsMax = 5
/** A single long timer would not notice that the clock was changed or that the machine was suspended. */
const clockPollMs = 1_000

/** A running schedule, with the sequence number of the `add` call that defined it. */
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

  /**
   * Starts a schedule, or replaces the definition of a running schedule. The definition from the latest call wins.
   * Resolves when the engine has recorded the schedule.
   */
  add(name: string, schedule: Schedule): Promise<void> {
    return this.#lifetime.call(async () => {
      const call = ++this.#calls
      checkQueueName('schedule', name)
      checkNames(`The schedule '${name}'`, schedule, ['topic', 'cron', 'timezone', 'message', 'key', 'priority', 'headers'])
      const definition = { ...schedule }
      // Import lazily, so that a queue without schedules does not load croner.
      const { endedMessage, scheduleTimes } = await import('./schedule-times.ts')
      this.#lifetime.throwIfClosed()
      const times = scheduleTimes(name, definition.cron, definition.timezone)
      const now = Date.now()
      if (times.after(now) === null)
        process.emitWarning(escapeForDisplay(endedMessage(name, definition.cron)), { code: 'HEADRACE_SCHEDULE_ENDED' })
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

  /** Waits until the messages that are being appended are recorded, because the next process would append them again. */
  close(): Promise<void> {
    for (const { lifetime } of this.#running.values()) lifetime.end()
    return this.#lifetime.close()
  }

  async #run(name: string, schedule: Schedule, times: ScheduleTimes, startedAt: number, lifetime: Lifetime): Promise<void> {
    for (let from = startedAt; !lifetime.isClosed; from = Date.now()) {
      const next = times.after(from)
      if (next === null) return
      let now = Date.now()
      // Stop waiting if the clock is set back, because an earlier scheduled time may then be the next one.
      for (; from <= now && now < next && !lifetime.isClosed; now = Date.now())
        await pause(Math.min(next - now, clockPollMs), lifetime.signal)
      if (lifetime.isClosed || now < next) continue
      // If several scheduled times have passed, publish a message only for the last one. The clock may have jumped ahead by
      // mistake. The earlier times would then really still be in the future, and must not be published yet.
      const at = times.upTo(now) ?? next
      const append = (): Promise<void> => this.#options.append(name, new Date(at), schedule, dueRule(times, at))
      // Report and retry every error, because any error can be transient here. For example, a missing topic may be declared
      // again. The retries end only when the schedule is stopped or the queue is closed.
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
