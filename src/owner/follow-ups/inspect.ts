/** What an operator may see of the follow-ups and schedules, and do with them. */
import type { Home } from '../../home/contract.ts'
import { type FollowUpFailure, isOutgoingLane, listedBytesMax, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import {
  type Agenda,
  type AgendaFilter,
  agendaFromMax,
  type FollowUpList,
  type FollowUpMetrics,
  type FollowUpRef,
  type FollowUpSearch,
  type FollowUpView,
} from '../../link/follow-up-contract.ts'
import { fillPage } from '../../link/follow-up-pages.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { checkInteger } from '../../std/options/bounds.ts'
import { cancelCommand } from '../../app/cancel-command.ts'
import { isName } from '../../app/command.ts'
import type { Backlog } from '../backlog/backlog.ts'
import type { BatchLoop } from '../batch-loop.ts'
import type { FailingPerform } from './failing-performs.ts'
import type { FollowUps } from './follow-ups.ts'
import { withKnownPlaceholders } from './placeholders.ts'
import { isFollowUpName } from './send.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'

export const listLimitMax = 10_000
const dayMs = 86_400_000
const scheduleTimesMax = 288
/** The times of a schedule are computed in slices of this length, because time zones make them slow to compute. */
const sliceMs = 1
/** The search for a command's follow-ups reads at most this many pages of this many rows. */
const sentPagesMax = 10
const sentPageRows = 250
const noChanges = { deleteNumbers: [], deleteNames: [], insert: [] }

/** A follow-up whose `perform` has failed, and will be called again. */
type FailingFollowUp = StoredFollowUp & { readonly due: number; readonly progress: { readonly lastFailure: FollowUpFailure } }

/** After its last call, a follow-up leaves the lane of its command, but keeps its progress. */
const isFailing = (row: StoredFollowUp): row is FailingFollowUp => row.lane === row.command && row.progress?.lastFailure !== undefined

export interface InspectionDependencies {
  readonly followUps: FollowUps
  readonly home: Home
  readonly backlog: Backlog
  readonly loop: Pick<BatchLoop, 'betweenBatches'>
}

export class FollowUpInspection {
  readonly #dependencies: InspectionDependencies
  #unreadDue = 0

  constructor(dependencies: InspectionDependencies) {
    this.#dependencies = dependencies
  }

  /** Throws 'option-invalid'. */
  async list(search: FollowUpSearch): Promise<FollowUpList> {
    const { followUps, home } = this.#dependencies
    const { after, limit, name, command, key } = search
    checkInteger('after', after, 0, Number.MAX_SAFE_INTEGER)
    checkInteger('limit', limit, 1, listLimitMax)
    if (key !== undefined && typeof key !== 'string') throw new HeadraceError('option-invalid', 'key must be a string.')
    const canMatch =
      (name === undefined || isFollowUpName(name)) && (command === undefined || isName(command) || command === cancelCommand.name)
    return {
      ...(canMatch ? await fillPage(search, (rest) => this.#readPart(rest)) : { followUps: [], next: null }),
      total: home.followUps.count(),
      schedules: followUps.schedules.list(followUps.now()),
      isPerformPaused: followUps.performs.isPaused,
    }
  }

  /** SQLite reads in the owner's thread, so a filter without an index covers only one range, and then lets the loop run. */
  async #readPart({ after, limit, name, command, key }: FollowUpSearch): Promise<Pick<FollowUpList, 'followUps' | 'next'>> {
    const store = this.#dependencies.home.followUps
    const until = name === undefined && (command ?? key) !== undefined ? await store.rangeEnd(after) : undefined
    const rows = until === null ? [] : await store.list({ after, until, limit, name, command, key })
    const part = { followUps: rows.map((row) => this.#viewOf(row)), next: rows.at(-1)?.number ?? until ?? null }
    if (part.next !== null) await endOfTurn()
    return part
  }

  /** Throws 'option-invalid'. */
  async agenda({ from, limit }: AgendaFilter): Promise<Agenda> {
    const { followUps, home } = this.#dependencies
    checkInteger('from', from ?? 0, 0, agendaFromMax)
    checkInteger('limit', limit, 1, listLimitMax)
    const byTime = (a: StoredFollowUp, b: StoredFollowUp): number => (a.due as number) - (b.due as number) || a.number - b.number
    const page = { after: { due: from ?? 0, number: 0 }, until: Number.MAX_SAFE_INTEGER, limit: limit + 1, bytesMax: listedBytesMax }
    let rows: StoredFollowUp[] = []
    // The merged lanes are complete only up to the first place at which the page of a lane has ended early.
    let end: StoredFollowUp | undefined
    for (const lane of [...followUps.loaded.queuePairs.keys()]) {
      const due = await home.followUps.due({ ...page, lane, isLookup: true })
      const last = due.rows.at(-1)
      if (due.isFull && last !== undefined && (end === undefined || byTime(last, end) < 0)) end = last
      rows = [...rows, ...due.rows].sort(byTime).filter((row, index) => index <= limit && byTime(row, end ?? row) <= 0)
      await endOfTurn()
    }
    const now = followUps.now()
    const schedules: Agenda['schedules'][number][] = []
    for (const schedule of followUps.schedules.list(now))
      schedules.push({ ...schedule, times: await this.#dayOf(schedule.name, from ?? now) })
    return {
      followUps: rows.slice(0, limit).map((row) => this.#viewOf(row)),
      more: rows.length > limit || end !== undefined,
      total: home.followUps.count(),
      schedules,
      isPerformPaused: followUps.performs.isPaused,
    }
  }

  async #dayOf(schedule: string, from: number): Promise<number[]> {
    const times: number[] = []
    let sliceEndsAt = 0
    for (const time of this.#dependencies.followUps.schedules.timesOf(schedule, from, from + dayMs)) {
      if (times.push(time) === scheduleTimesMax) break
      if (performance.now() < sliceEndsAt) continue
      await endOfTurn()
      sliceEndsAt = performance.now() + sliceMs
    }
    return times
  }

  /**
   * Returns the stored follow-ups that the command at this position has sent, and that have not become commands yet.
   * Their numbers come from the sequence of positions, so they are among the first rows after that position.
   */
  async sentBy(position: number, limit: number): Promise<FollowUpView[]> {
    const { home } = this.#dependencies
    const found: StoredFollowUp[] = []
    let after: number | undefined = position
    for (let pages = 0; after !== undefined && pages < sentPagesMax && found.length < limit; pages++) {
      const rows: StoredFollowUp[] = await home.followUps.list({ after, limit: sentPageRows })
      found.push(...rows.filter(({ cause, due }) => due !== null && cause.schedule === undefined && cause.position === position))
      after = rows.at(-1)?.number
      await endOfTurn()
    }
    return found.slice(0, limit).map((row) => this.#viewOf(row))
  }

  /** Throws 'follow-up-unknown'. */
  async show(ref: FollowUpRef): Promise<FollowUpView> {
    return this.#viewOf(await this.#find(ref))
  }

  async #find(ref: FollowUpRef, purpose?: 'loop'): Promise<StoredFollowUp> {
    const isNamed = 'name' in ref
    const isValid = isNamed ? isFollowUpName(String(ref.name)) : Number.isSafeInteger(ref.number) && ref.number > 0
    const filter = isNamed ? { after: 0, name: String(ref.name) } : { after: ref.number - 1 }
    const [found] = isValid ? await this.#dependencies.home.followUps.list({ ...filter, limit: 1 }, purpose) : []
    if (found !== undefined && (isNamed || found.number === ref.number)) return found
    const described = isNamed ? `named ${JSON.stringify(String(ref.name).slice(0, 80))}` : `with the number ${ref.number}`
    throw new HeadraceError('follow-up-unknown', `No follow-up ${described} is waiting. It may have been applied or cancelled.`)
  }

  /** Removes a follow-up, and returns it. Throws 'follow-up-unknown' or 'follow-up-started'. */
  cancel(ref: FollowUpRef): Promise<FollowUpView> {
    const { followUps, home, backlog, loop } = this.#dependencies
    return loop.betweenBatches(async () => {
      const found = this.#viewOf(await this.#find(ref, 'loop'))
      const { number, name, state, command } = found
      if (found.target !== undefined)
        throw new HeadraceError('follow-up-started', `The follow-up ${number} is on its way to partition ${found.target}. Cancel it there.`)
      if (state === 'performing' || state === 'performed')
        throw new HeadraceError(
          'follow-up-started',
          `perform of '${command}' has been called for the follow-up ${number}, so it must finish.`,
        )
      if (name === null && state === 'accepted')
        throw new HeadraceError('follow-up-started', `The follow-up ${number} is a dead letter. Redrive or drop it: headrace dlq ls.`)
      // A command in the backlog checks whether it was cancelled only if it has a name.
      if (name === null && followUps.loaded.stageOf(number) === 'backlog')
        throw new HeadraceError('follow-up-started', `The follow-up ${number} has no name, and is about to be applied.`)
      await home.followUps.change({ ...noChanges, deleteNumbers: [number] }, backlog.position)
      followUps.deleted(number)
      return found
    })
  }

  /** Makes the next call of a failing `perform` due now. The skipped pause does not count toward the time for which calls are retried. */
  retry(ref: FollowUpRef): Promise<FollowUpView> {
    const { loaded, now } = this.#dependencies.followUps
    return this.#changeFailing(ref, (row) => {
      const skippedMs = Math.max(0, row.due - now())
      const progress = { ...row.progress, retriedMs: Math.max(0, row.progress.retriedMs - skippedMs) }
      // The two queues of a lane take turns, so the call starts sooner from the shorter one.
      const { immediate, timed } = loaded.queuePairOf(row.lane)
      loaded.replace({
        row: { ...row, due: timed.size > immediate.size + 1 ? 0 : row.due - skippedMs, progress },
        checked: null,
        isRenumbered: false,
      })
    })
  }

  /** Ends the attempts of a failing `perform`, as if they were used up. */
  giveUp(ref: FollowUpRef): Promise<FollowUpView> {
    const { loaded } = this.#dependencies.followUps
    return this.#changeFailing(ref, (row) => loaded.endAttempts(row, row.progress.lastFailure))
  }

  /**
   * Commits a change to a follow-up that waits for a retry, and returns the follow-up as it was. Throws
   * 'follow-up-unknown', 'follow-up-not-failing' or 'follow-up-running'.
   */
  #changeFailing(ref: FollowUpRef, change: (row: FailingFollowUp) => void): Promise<FollowUpView> {
    const { followUps, home, backlog, loop } = this.#dependencies
    const { loaded } = followUps
    return loop.betweenBatches(async () => {
      const found = await this.#find(ref, 'loop')
      const [stored = found] = found.keepsPlace === true ? await withKnownPlaceholders(home, [found]) : []
      const { number, command } = stored
      // A call can end at any await, and home learns of its end only with the next commit.
      const row = loaded.changing.get(number)?.row ?? stored
      if (loaded.stageOf(number) === 'performing')
        throw new HeadraceError(
          'follow-up-running',
          `perform of '${command}' is running for the follow-up ${number}. Wait for the call to end.`,
        )
      if (!isFailing(row))
        throw new HeadraceError('follow-up-not-failing', `The follow-up ${number} has no failed call of perform that waits for a retry.`)
      const view = this.#viewOf(row)
      change(row)
      await followUps.flush().finally(() => backlog.wake())
      if (!loaded.changing.has(number)) return view
      throw new HeadraceError(
        'engine-unavailable',
        `Home has not stored the change to the follow-up ${number}. The change may still take effect when home is available again.`,
      )
    })
  }

  /** Lets `perform` be called in this copy of home, from now on and after restarts. */
  allowPerform(): Promise<void> {
    const { followUps, home, backlog, loop } = this.#dependencies
    return loop.betweenBatches(async () => {
      await home.followUps.change({ ...noChanges, allowsPerform: true }, backlog.position)
      followUps.performs.isPaused = false
      backlog.wake()
    })
  }

  /** Counts the due follow-ups that the owner has not read yet. Queries home only if there are any. */
  async refreshMetrics(): Promise<void> {
    const { followUps, home } = this.#dependencies
    let count = 0
    for (const queue of followUps.loaded.queues) count += await queue.countUnread(home.followUps, followUps.now())
    this.#unreadDue = count
  }

  get failingPerforms(): FailingPerform[] {
    const { followUps } = this.#dependencies
    return followUps.loaded.failingPerforms.list(followUps.now())
  }

  get metrics(): FollowUpMetrics {
    const { followUps, home } = this.#dependencies
    const now = followUps.now()
    const queues = followUps.loaded.queues
    const dueSince = queues.map((queue) => {
      const [first] = queue.values()
      // An unread follow-up without a delay has no known time, and a next due time of 1 only marks the start of a lane.
      return first === undefined ? (queue.nextDue > 1 ? queue.nextDue : now) : first.row.due || (first.row.storedAt ?? now)
    })
    const hasUnread = queues.some((queue) => queue.hasUnread(now))
    return {
      stored: home.followUps.count(),
      due: queues.reduce((sum, { size }) => sum + size, hasUnread ? this.#unreadDue : 0),
      lateMs: now - Math.min(now, ...dueSince),
      performing: followUps.performs.running,
      isPerformPaused: followUps.performs.isPaused,
    }
  }

  /**
   * Returns null while the owner has work to do that needs no later time, such as a due follow-up or a retry of a
   * command. Otherwise returns the next time at which something may become due. Tests of apps move their clock by it.
   */
  idleUntil(): number | null {
    const { followUps, backlog } = this.#dependencies
    if (backlog.callers.closed !== null) throw backlog.callers.closed
    if (followUps.hasWork()) backlog.wake()
    const isRetrying = [...backlog.blocked()].some(
      ({ key, retryAt, parked }) => retryAt !== null && parked > 0 && !followUps.placeholders.waitingKeys.has(key),
    )
    if (followUps.crossPartition?.isDelivering === true) return null
    return !backlog.isIdle || followUps.performs.isRunning || isRetrying ? null : followUps.nextDueAt(followUps.now())
  }

  #viewOf(row: StoredFollowUp): FollowUpView {
    const { number, name = null, command, key, tenant, id, input, cause, dueAt, due, storedAt = dueAt, progress, performed } = row
    const awaitsRetry = isFailing(row) && this.#dependencies.followUps.loaded.stageOf(number) !== 'performing'
    const isWaiting = progress === undefined && performed === undefined
    return {
      ...{ number, name, command, tenant, id, input, cause, dueAt },
      state: due === null ? 'accepted' : isWaiting ? 'waiting' : performed === undefined ? 'performing' : 'performed',
      attempts: progress?.attempts ?? 0,
      lastFailure: progress?.lastFailure ?? null,
      retryAt: awaitsRetry ? due || storedAt : null,
      ...(key !== undefined && { key }),
      ...(isOutgoingLane(row.lane) && { target: Number(row.lane.slice(1)) }),
    }
  }
}
