/**
 * Runs the app's schedules. At each scheduled time, one commit stores a follow-up and records that the time has fired.
 * Only the owner commits, so each time fires once over all nodes.
 *
 * The times and the rules are those of the queue's schedules (`queue/schedules`). They cover daylight saving time, a
 * changed cron expression, and a clock that is set forward or back.
 */
import type { AnyCommand } from '../../app/command.ts'
import type { Definition } from '../../app/definition.ts'
import { serializeInput } from '../../app/input-json.ts'
import { routingValueIn } from '../../app/routing.ts'
import type { Schedule } from '../../app/schedule.ts'
import type { ScheduleView } from '../../link/follow-up-contract.ts'
import type { ScheduleRecord } from '../../components/queue/schedules/schedule-contract.ts'
import { dueRule, startRule } from '../../components/queue/schedules/schedule-record.ts'
import { endedMessage, type ScheduleTimes, scheduleTimes } from '../../components/queue/schedules/schedule-times.ts'
import { notify } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { formatZonedTime } from '../../std/text/format.ts'
import { validateAs } from '../admission/validate.ts'
import type { CommitPlan } from './commit-plan.ts'
import { laneOf, type NewFollowUp, outgoingLaneOf } from './send.ts'

interface RunningSchedule {
  readonly name: string
  readonly schedule: Schedule
  readonly times: ScheduleTimes
  /** The time from which `next` was computed. Null until this owner has checked for a missed time. */
  from: number | null
  next: number
}

/** Throws 'option-invalid' if a cron expression, a time zone or an input of the app's schedules is invalid. */
export async function checkSchedules(definition: Definition): Promise<void> {
  for (const [name, schedule] of definition.schedules ?? []) {
    scheduleTimes(name, schedule.cron, schedule.timezone)
    try {
      await validateAs(commandOf(definition, schedule), definition.options, followUpOf(definition, name, schedule, 0).row)
    } catch (error) {
      throw new HeadraceError('option-invalid', `The schedule '${name}' is not valid: ${errorMessage(error)}`, { cause: error })
    }
  }
}

export function listSchedules({ schedules }: Definition, now: number): ScheduleView[] {
  return [...(schedules ?? [])].map(([name, { command, cron, timezone = 'UTC' }]) => ({
    name,
    command: command.name,
    cron,
    timezone,
    nextAt: scheduleTimes(name, cron, timezone).after(now),
  }))
}

/** Logs the next times. They share one notice, because the log omits notices that arrive in large numbers. */
export function announceSchedules(definition: Definition, now: number): void {
  const app = definition.name
  const schedules = listSchedules(definition, now)
  const times = schedules.flatMap(({ name, nextAt, timezone }) =>
    nextAt === null ? [] : [`'${name}' on ${formatZonedTime(nextAt, timezone)}`],
  )
  if (times.length > 0) notify(app, 'info', `The schedules fire next: ${times.join(', ')}.`, { schedules })
  for (const { name, cron, nextAt } of schedules) if (nextAt === null) notify(app, 'warn', endedMessage(name, cron))
}

const commandOf = ({ commands }: Definition, { command }: Schedule): AnyCommand => commands.get(command.name) as AnyCommand

function followUpOf(definition: Definition, name: string, schedule: Schedule, dueAt: number): NewFollowUp {
  const command = commandOf(definition, schedule)
  const input = serializeInput(`command '${command.name}'`, schedule.input, definition.options)
  const id = `${name}@${new Date(dueAt).toISOString()}`
  const sender = { tenant: 'default', caller: '', cause: { schedule: name } }
  const outgoing = outgoingLaneOf(routingValueIn(command.options.partitionBy, { ...sender, input }), definition.partition)
  return { row: { lane: outgoing ?? laneOf(command), due: 0, command: command.name, id, input, dueAt, links: 0, ...sender }, checked: null }
}

export class AppSchedules {
  readonly #definition: Definition
  readonly #running: readonly RunningSchedule[]
  /** The stored record of each schedule. It includes schedules that only another version of the app has. */
  #records: ReadonlyMap<string, ScheduleRecord>

  static async open(definition: Definition, stored: string | null): Promise<AppSchedules> {
    const running: RunningSchedule[] = []
    for (const [name, schedule] of definition.schedules ?? [])
      running.push({ name, schedule, times: scheduleTimes(name, schedule.cron, schedule.timezone), from: null, next: 0 })
    return new AppSchedules(definition, running, new Map(JSON.parse(stored ?? '[]') as [string, ScheduleRecord][]))
  }

  private constructor(definition: Definition, running: readonly RunningSchedule[], records: ReadonlyMap<string, ScheduleRecord>) {
    this.#definition = definition
    this.#running = running
    this.#records = records
  }

  /** Returns the first time at which a schedule needs a commit. */
  nextAt(now: number): number {
    let first = Number.POSITIVE_INFINITY
    for (const running of this.#running) {
      // The clock was set back, so an earlier scheduled time may be the next one.
      if (running.from !== null && now < running.from) continueFrom(running, now)
      first = Math.min(first, running.next)
    }
    return first
  }

  /** Adds the due schedules to a commit. Returns the function to call after the commit, or null if no schedule is due. */
  plan(plan: CommitPlan, now: number): (() => void) | null {
    if (this.nextAt(now) > now) return null
    const due = this.#running.filter(({ next }) => next <= now)
    const records = new Map(this.#records)
    for (const { name, schedule, times, from, next } of due) {
      // Of several times that have passed, only the last one fires.
      const at = times.upTo(now) ?? next
      const record = records.get(name) ?? {}
      const { appends, changes } = (from === null ? startRule(times, now) : dueRule(times, at))(record)
      records.set(name, { ...record, ...changes })
      if (appends) plan.send({ cancel: [], followUps: [followUpOf(this.#definition, name, schedule, at)] })
    }
    plan.schedules = JSON.stringify([...records])
    return () => {
      this.#records = records
      for (const running of due) continueFrom(running, now)
    }
  }

  list(now: number): ScheduleView[] {
    return listSchedules(this.#definition, now)
  }

  *timesOf(name: string, from: number, until: number): Generator<number> {
    const { times } = this.#running.find((running) => running.name === name) as RunningSchedule
    for (let time = times.after(from - 1); time !== null && time < until; time = times.after(time)) yield time
  }
}

function continueFrom(running: RunningSchedule, now: number): void {
  running.from = now
  running.next = running.times.after(now) ?? Number.POSITIVE_INFINITY
}
