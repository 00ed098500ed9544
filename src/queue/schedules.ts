/**
 * Schedules: a message for each time at which a cron expression is due.
 *
 * Every process that knows a schedule looks at its clock, and asks the engine to
 * append the message for that time. The engine does so for the first of them
 * (`appendDue`), and writes down the time with the message. So it happens once
 * over all processes, and whoever starts after a time that everybody missed makes
 * good the last one.
 */
import type { Cron } from 'croner'
import { backoffMs, pause } from '../std/backoff.ts'
import { checkNames } from '../std/bounds.ts'
import { HeadraceError, headraceErrorOf } from '../std/errors.ts'
import { errorMessage } from '../std/thrown.ts'
import { checkQueueName } from './contract.ts'
import type { PublishOptions } from './message.ts'

export interface Schedule extends Pick<PublishOptions, 'key' | 'priority' | 'headers'> {
  readonly topic: string
  /** Minute, hour, day of the month, month, day of the week; with six fields the first are seconds. */
  readonly cron: string
  /** Such as 'Europe/Berlin'. Default: UTC. */
  readonly timezone?: string
  readonly message: unknown
}

export interface SchedulesOptions {
  /** Appends the message of a schedule for a time, unless that is done. */
  append(name: string, at: Date, schedule: Schedule): Promise<void>
  onError(error: HeadraceError): void
}

const retryBaseMs = 100
const retryMaxMs = 10_000
/** How often the first call to the engine is tried. */
const startTriesMax = 5
/** Longest single sleep, in milliseconds: timers hold no more than 2^31. */
const sleepMsMax = 3_600_000

export class Schedules {
  readonly #options: SchedulesOptions
  readonly #stops = new Map<string, AbortController>()
  readonly #running = new Set<Promise<void>>()

  constructor(options: SchedulesOptions) {
    this.#options = options
  }

  /** Begins, or goes on with another definition. Resolves when the engine knows the schedule. */
  async add(name: string, schedule: Schedule): Promise<void> {
    checkQueueName('schedule', name)
    checkNames(`The schedule '${name}'`, schedule, ['topic', 'cron', 'timezone', 'message', 'key', 'priority', 'headers'])
    const cron = await parsed(name, schedule)
    const last = cron.previousRuns(1)[0] ?? new Date()
    const stop = new AbortController()
    await this.#append(name, last, schedule, stop.signal, startTriesMax)
    this.#stops.get(name)?.abort()
    this.#stops.set(name, stop)
    const running = this.#run(name, schedule, cron, last, stop.signal).finally(() => this.#running.delete(running))
    this.#running.add(running)
  }

  /** Resolves when what is being appended is written down, too: else the next process would append it again. */
  async close(): Promise<void> {
    this.#stop()
    await Promise.all(this.#running)
  }

  #stop(): void {
    for (const stop of this.#stops.values()) stop.abort()
  }

  async #run(name: string, schedule: Schedule, cron: Cron, last: Date, stop: AbortSignal): Promise<void> {
    for (let at = cron.nextRun(last); at !== null; at = cron.nextRun(new Date(Math.max(at.getTime(), Date.now())))) {
      for (let leftMs = at.getTime() - Date.now(); leftMs > 0 && !stop.aborted; leftMs = at.getTime() - Date.now())
        await pause(Math.min(leftMs, sleepMsMax), stop)
      await this.#append(name, at, schedule, stop, Number.POSITIVE_INFINITY)
      if (stop.aborted) return
    }
  }

  /** Until it succeeds; at the last try the error is the caller's. */
  async #append(name: string, at: Date, schedule: Schedule, stop: AbortSignal, triesMax: number): Promise<void> {
    for (let tries = 1; !stop.aborted; tries++) {
      try {
        return await this.#options.append(name, at, schedule)
      } catch (error) {
        const why = headraceErrorOf(error, 'internal')
        if (tries >= triesMax || (!why.retryable && triesMax < Number.POSITIVE_INFINITY)) throw why
        if (why.code === 'queue-closed') return this.#stop()
        this.#options.onError(why)
        await pause(backoffMs(tries - 1, retryBaseMs, retryMaxMs), stop)
      }
    }
  }
}

async function parsed(name: string, { cron, timezone = 'UTC' }: Schedule): Promise<Cron> {
  const { Cron } = await import('croner')
  try {
    const parsed = new Cron(cron, { timezone, paused: true })
    parsed.nextRun()
    return parsed
  } catch (error) {
    throw new HeadraceError('option-invalid', `The schedule '${name}' is not valid: ${errorMessage(error)}`)
  }
}
