/**
 * Decides which calls of `perform` start, and what follows from their ends.
 *
 *   start    A commit records the start, and frees the follow-up's name. Only then is the service called.
 *   result   A commit stores the result, and moves the follow-up to the lane of those that are ready to be applied.
 *   failure  A commit stores the time of the next attempt. After the last attempt, it stores the failure for the follow-up's batch.
 *
 * A call whose end was never recorded is repeated by the next owner, and normally costs no attempt. To avoid that, an
 * owner that is about to stop or hand over *winds down*: it starts no more calls, and waits for the running calls.
 */
import type { Definition } from '../../app/definition.ts'
import { type PerformLimits, performLimitsOf } from '../../app/perform.ts'
import type { NextAttempt } from '../../app/perform-retry.ts'
import { applyLane, type FollowUpFailure, type PerformProgress } from '../../home/follow-up-contract.ts'
import type { FollowUpMetrics } from '../../link/follow-up-contract.ts'
import { cleanUpMsMax, type PerformEnd, type PerformHost, type PerformRunner } from '../../link/perform-contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { withAbort, withCancellation, withTimeout } from '../../std/async/timeout.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { AdmissionControl } from '../admission/admission-control.ts'
import { CallLimiter } from './call-limiter.ts'
import type { CommitPlan } from './commit-plan.ts'
import { type DueFollowUp, sizeOf } from './due-queue.ts'
import type { LoadedFollowUps } from './loaded-follow-ups.ts'
import { callPerform } from './perform-call.ts'
import type { EndedCall } from '../observer.ts'

/** How long a call is retried if its command sets no number of attempts. Time without an owner does not count. */
const retryingMsMax = 86_400_000
/**
 * If `perform` runs in the owner's own process, the call itself may be what ends that process. After this many
 * consecutive calls without a recorded end, each further one then counts as a failure.
 */
const startsMax = 5
/** The longest delay that `perform` can ask for. */
const askedDelayMsMax = 30 * 86_400_000
/** Code in the owner's own process cannot be ended. A call that has timed out there loses its slot after this long. */
const overrunMsMax = 3_600_000
/** The parts of `stopTimeoutMs` for which an owner waits for its calls: until it aborts them, and afterwards. The rest is for the handover. */
const windDownShare = 0.8
const cleanUpShare = 0.1

export interface PerformsDependencies {
  readonly definition: Definition
  readonly loaded: LoadedFollowUps
  /** Undefined if `perform` is called in the owner's own process. */
  readonly runner: PerformRunner | undefined
  readonly ask: PerformHost['ask']
  readonly now: () => number
  readonly admission: Pick<AdmissionControl, 'refusalOf'>
  /** True if an earlier owner may have made calls. */
  readonly hadOwner: boolean
  /** Called when there may be something to commit, such as the end of a call. */
  readonly wake: () => void
}

type FailedCall = Extract<PerformEnd, { readonly failure: FollowUpFailure }>

export class Performs {
  /** True while no call may start, because home is a copy. */
  isPaused = false
  /** When the owner began to wind down, on the monotonic clock. Null while it starts calls. */
  windsDownSince: number | null = null
  onCallEnded: (call: EndedCall) => void = () => {}
  readonly #dependencies: PerformsDependencies
  readonly #limiters = new Map<string, CallLimiter>()
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping'))
  #awaited = 0
  /** The batches that are not visible in every database yet, each with the positions of its commands. */
  readonly #unfinished = new Map<ReadonlySet<number>, Promise<void>>()

  constructor(dependencies: PerformsDependencies) {
    const { commands, partition } = dependencies.definition
    const lastStartAt = dependencies.hadOwner ? dependencies.now() : undefined
    this.#dependencies = dependencies
    for (const { name, perform, options } of commands.values())
      if (perform !== undefined)
        this.#limiters.set(name, new CallLimiter(performLimitsOf(name, options.performOptions), partition?.count ?? 1, lastStartAt))
  }

  get isUsed(): boolean {
    return this.#limiters.size > 0
  }

  get isRunning(): boolean {
    return this.#awaited > 0
  }

  get running(): FollowUpMetrics['performing'] {
    return [...this.#limiters].map(([command, { slotsTaken }]) => ({ command, calls: slotsTaken }))
  }

  get nextStartTimes(): number[] {
    return [...this.#limiters].flatMap(([name, { nextStartAt }]) =>
      this.#dependencies.loaded.queuePairOf(name).size > 0 ? [nextStartAt] : [],
    )
  }

  canStart(now: number): boolean {
    for (const [name, limiter] of this.#limiters) {
      const pair = this.#dependencies.loaded.queuePairOf(name)
      if (pair.size > 0 && this.#freeSlots(name, limiter, now) > 0 && !pair.values((tenant) => limiter.freeFor(tenant) > 0).next().done)
        return true
    }
    return false
  }

  /** A command at `deadLettersMax` has no free slots, because the results of further calls could not be applied. */
  #freeSlots(name: string, limiter: CallLimiter, now: number): number {
    return this.isPaused || this.windsDownSince !== null || this.#dependencies.admission.refusalOf(name) !== null ? 0 : limiter.free(now)
  }

  /** Adds the calls that can start to a commit. A follow-up that the same commit sends is stored as started, if none is ahead of it. */
  plan(plan: CommitPlan): void {
    const { loaded, definition, now } = this.#dependencies
    let bytesLeft = definition.options.batchBytesMax
    for (const [name, limiter] of this.#limiters) {
      const pair = loaded.queuePairOf(name)
      if (pair.size + plan.waiting.size === 0) continue
      let free = this.#freeSlots(name, limiter, now())
      const plannedByTenant = new Map<string, number>()
      const hasSlot = (tenant: string): boolean => limiter.freeFor(tenant) > (plannedByTenant.get(tenant) ?? 0)
      const start = ({ row, checked }: DueFollowUp): void => {
        const { retriedMs = 0, attempts = 0, starts = 0, ...rest } = row.progress ?? {}
        const progress = { ...rest, retriedMs, attempts, starts: starts + 1 }
        plan.start({ row: { ...row, name: undefined, key: checked?.key ?? row.key, progress }, checked })
        plannedByTenant.set(row.tenant, (plannedByTenant.get(row.tenant) ?? 0) + 1)
        free -= 1
        bytesLeft -= sizeOf(row)
      }
      for (const item of pair.values(hasSlot)) {
        if (free <= 0 || bytesLeft <= 0) break
        if (!plan.removes(item.row)) start(item)
      }
      for (const item of plan.waiting.values()) {
        const { row, checked } = item
        if (free <= 0 || bytesLeft <= 0) break
        if (row.lane === name && row.due === 0 && checked !== null && hasSlot(row.tenant) && pair.immediate.hasPlaceFor(row)) start(item)
      }
    }
  }

  /** Delays the calls of the follow-ups that these commands have sent, until their batch is visible in every database. */
  holdUntilVisible(senders: readonly { readonly position: number }[], visible: Promise<void>): void {
    const positions = new Set(senders.map(({ position }) => position))
    this.#unfinished.set(positions, visible)
    detach(visible.then(() => this.#unfinished.delete(positions)))
  }

  /** Calls the services after their starts have committed. If the owner has begun to wind down since, takes the starts back. */
  started(items: readonly DueFollowUp[]): void {
    for (const { row, checked } of items) {
      const progress = row.progress as PerformProgress
      if (this.windsDownSince === null) detach(this.#lifetime.track(this.#run({ row, checked })))
      else
        this.#dependencies.loaded.replace({
          row: { ...row, progress: { ...progress, starts: progress.starts - 1 } },
          checked,
          isRenumbered: false,
        })
    }
  }

  async #run(item: DueFollowUp): Promise<void> {
    const { runner, wake } = this.#dependencies
    const { command, progress } = item.row
    const limiter = this.#limiters.get(command) as CallLimiter
    if (runner === undefined && (progress as PerformProgress).starts > startsMax) {
      const message = `The node stopped or died during ${startsMax} consecutive calls of perform of command '${command}'.`
      return this.#failed(item, { failure: { code: 'perform-died', message } }, limiter.limits, 0, startsMax - 1)
    }
    const release = (): void => {
      limiter.releaseSlot(item.row)
      wake()
    }
    limiter.takeSlot(item.row)
    this.#awaited += 1
    const overrun = (await this.#call(item, limiter))?.overrun
    this.#awaited -= 1
    if (overrun === undefined) return release()
    if (this.#lifetime.isClosed) return overrun
    wake()
    detach(
      withCancellation(
        overrun,
        (cancel) => this.#lifetime.after(overrunMsMax, 'idle', cancel),
        () => undefined,
      ).then(release),
    )
  }

  async #call(item: DueFollowUp, limiter: CallLimiter): Promise<PerformEnd | undefined> {
    const { definition, loaded, runner, ask } = this.#dependencies
    const { signal } = this.#lifetime
    const { command, id, tenant, caller, input, cause, dueAt, traceparent } = item.row
    const progress = item.row.progress as PerformProgress
    // The queries of the call must see the changes of the command that sent the follow-up.
    for (const [positions, visible] of this.#unfinished)
      if (cause.schedule === undefined && positions.has(cause.position)) await withAbort(visible, signal)
    if (signal.aborted) return undefined
    crashPoint('perform.before-call')
    const startedAt = performance.now()
    const attempt = progress.attempts + 1
    const isSuspect = progress.isSuspect === true
    const call = { command, id, tenant, caller, input, attempt, dueAt, traceparent, isSuspect }
    const host = { signal, ask, awaitTurn: limiter.limits.rate && (() => this.#awaitTurn(limiter, item)) }
    const end = await (runner?.(call, host) ?? callPerform(definition, call, host))
    crashPoint('perform.after-call')
    if (signal.aborted) return end
    const { failure = null } = end
    const ms = performance.now() - startedAt
    publish('headrace:perform', () => ({ app: definition.name, command, id, attempt, ms, failure }))
    this.onCallEnded({ command, tenant, id, attempt, ms, failure })
    if (end.failure !== undefined) this.#failed(item, end, limiter.limits, ms, 0)
    else {
      loaded.failingPerforms.recordSuccess(item.row)
      const row = { ...item.row, lane: applyLane, due: 0, performed: end.result, progress: undefined }
      loaded.replace({ row, checked: item.checked, isRenumbered: true })
    }
    return end
  }

  async #awaitTurn(limiter: CallLimiter, { row }: DueFollowUp): Promise<void> {
    const { now, wake } = this.#dependencies
    const { signal } = this.#lifetime
    for (let ms = limiter.takeTurn(row, now()); ms > 0 && !signal.aborted; ms = limiter.takeTurn(row, now())) await pause(ms, signal)
    wake()
  }

  #failed({ row, checked }: DueFollowUp, { failure, next }: FailedCall, limits: PerformLimits, ms: number, starts: number): void {
    const { loaded } = this.#dependencies
    const now = this.#dependencies.now()
    const before = row.progress as PerformProgress
    const attempts = before.attempts + 1
    const pauseMs = Math.ceil(askedDelayMs(next, now) ?? backoffMs(before.attempts, limits.retryBaseMs, limits.retryMaxMs))
    const isSuspect = before.isSuspect === true || failure.code === 'perform-died'
    const progress = { retriedMs: before.retriedMs + Math.floor(ms) + pauseMs, attempts, starts, lastFailure: failure, isSuspect }
    const isExhausted = Number.isFinite(limits.attempts) ? attempts >= limits.attempts : before.retriedMs >= retryingMsMax
    loaded.failingPerforms.recordFailure(row, failure, now)
    // The service has succeeded, so the app must not react as to a failure.
    if (failure.code === 'result-invalid') loaded.fail({ ...row, progress }, failure)
    else if (isExhausted || next === 'never') loaded.endAttempts({ ...row, progress }, failure)
    else loaded.replace({ row: { ...row, due: Math.max(1, now + pauseMs), progress }, checked, isRenumbered: false })
  }

  /** Starts no more calls. Returns true once no call is left to wait for, or the time for waiting is over. */
  windDown(): boolean {
    this.windsDownSince ??= performance.now()
    return !this.isRunning || this.#lifetime.isClosed || this.#windDownMsLeft <= 0
  }

  get #windDownMsLeft(): number {
    const { stopTimeoutMs } = this.#dependencies.definition.options
    return (this.windsDownSince ?? 0) + windDownShare * stopTimeoutMs - performance.now()
  }

  /** Winds down, and resolves when `windDown` would return true. */
  async finish(): Promise<void> {
    if (!this.windDown()) await withTimeout(withAbort(this.#lifetime.settled(), this.#lifetime.signal), this.#windDownMsLeft)
  }

  /** Starts calls again, because the handover was called off. */
  resume(): void {
    if (this.windsDownSince === null) return
    this.windsDownSince = null
    this.#dependencies.wake()
  }

  /** Gives up the running calls, and waits a moment so that they can clean up. The next owner repeats them. */
  abort(): Promise<void> {
    const cleanUpMs = Math.min(cleanUpMsMax, cleanUpShare * this.#dependencies.definition.options.stopTimeoutMs)
    this.windDown()
    return this.#lifetime.close(() => (this.isRunning ? withTimeout(this.#lifetime.settled(), cleanUpMs) : undefined))
  }
}

/** Returns undefined unless `perform` has asked for a time in the future. A delay of zero would repeat the call without any pause. */
function askedDelayMs(next: NextAttempt | undefined, now: number): number | undefined {
  if (next === undefined || next === 'never') return undefined
  const ms = 'at' in next ? next.at - now : next.afterMs
  return ms > 0 ? Math.min(ms, askedDelayMsMax) : undefined
}
