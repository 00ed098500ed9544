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
import { insist, isPassing } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { checkQueueName, queueClosed } from '../contract.ts'
import type { PublishOptions } from '../message.ts'
import type { ScheduleRule } from './schedule-contract.ts'
import { atStart, whenDue } from './schedule-record.ts'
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
const startTriesMax = 5
/** How often a schedule looks at the clock, in milliseconds: a timer knows nothing of a clock that is set, or of a machine that sleeps. */
const lookEveryMs = 1_000

/** A definition that runs, and the number of the call that gave it. */
interface Running {
  readonly call: number
  readonly life: Lifetime
}

export class Schedules {
  readonly #options: SchedulesOptions
  readonly #life = new Lifetime(queueClosed)
  readonly #running = new Map<string, Running>()
  #calls = 0

  constructor(options: SchedulesOptions) {
    this.#options = options
  }

  /** Begins, or goes on with another definition: that of the latest call. Resolves when the engine knows the schedule. */
  add(name: string, schedule: Schedule): Promise<void> {
    return this.#life.call(async () => {
      const call = ++this.#calls
      checkQueueName('schedule', name)
      checkNames(`The schedule '${name}'`, schedule, ['topic', 'cron', 'timezone', 'message', 'key', 'priority', 'headers'])
      const own = { ...schedule }
      const times = await scheduleTimes(name, own.cron, own.timezone)
      this.#life.check()
      const now = Date.now()
      const begin = (): Promise<void> => this.#options.append(name, new Date(times.upTo(now) ?? now), own, atStart(times, now))
      await this.#insist(begin, this.#life, (why, tries) => isPassing(why) && tries < startTriesMax)
      this.#life.check()
      const before = this.#running.get(name)
      if (before !== undefined && before.call > call) return
      before?.life.end()
      const life = new Lifetime()
      this.#running.set(name, { call, life })
      detach(this.#life.keep(this.#run(name, own, times, now, life)))
    })
  }

  /** Resolves when what is being appended is written down, too: else the next process would append it again. */
  close(): Promise<void> {
    for (const { life } of this.#running.values()) life.end()
    return this.#life.close()
  }

  async #run(name: string, schedule: Schedule, times: ScheduleTimes, began: number, life: Lifetime): Promise<void> {
    for (let from = began; !life.isOver; from = Date.now()) {
      const next = times.after(from)
      if (next === null) return
      let now = Date.now()
      // A clock that is set back may have an earlier time before it.
      for (; from <= now && now < next && !life.isOver; now = Date.now()) await pause(Math.min(next - now, lookEveryMs), life.signal)
      if (life.isOver || now < next) continue
      // The last of the times that have passed: if the clock has jumped by mistake, the first is still to come.
      const at = times.upTo(now) ?? next
      const append = (): Promise<void> => this.#options.append(name, new Date(at), schedule, whenDue(times, at))
      // Any error may pass here, and each is told: somebody may declare the topic again. Only an end gets through.
      await this.#insist(append, life, () => true).catch(() => life.end())
    }
  }

  async #insist(append: () => Promise<void>, { signal }: Lifetime, goesOn: (why: HeadraceError, tries: number) => boolean): Promise<void> {
    const passes = (error: unknown, tries: number): boolean => {
      const why = headraceErrorOf(error, 'internal')
      if (why.code === 'queue-closed' || !goesOn(why, tries)) throw why
      this.#options.onError(why)
      return true
    }
    await insist(append, { passes, signal, baseMs: retryBaseMs, maxMs: retryMaxMs })
  }
}
