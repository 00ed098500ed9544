/**
 * Decides which calls of `perform` start, and what follows from their ends.
 *
 *   start    A commit records the start, and frees the follow-up's name. Only then is the service called.
 *   result   A commit stores the result, and moves the follow-up to the lane of those that are ready to be applied.
 *   failure  A commit stores the time of the next attempt. After the last attempt, the follow-up becomes a dead letter.
 *
 * A call whose end was never recorded is repeated by the next owner, and normally costs no attempt.
 */
import type { Definition } from '../../app/definition.ts'
import { type PerformLimits, performLimitsOf } from '../../app/perform.ts'
import { applyLane, type FollowUpFailure, type PerformProgress } from '../../home/follow-up-contract.ts'
import type { FollowUpMetrics } from '../../link/follow-up-contract.ts'
import type { PerformHost, PerformRunner } from '../../link/perform-contract.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { AdmissionControl } from '../admission/admission-control.ts'
import type { CommitPlan } from './commit-plan.ts'
import { type DueFollowUp, sizeOf } from './due-queue.ts'
import type { LoadedFollowUps } from './loaded-follow-ups.ts'
import { callPerform } from './perform-call.ts'

/** How long a call is retried if its command sets no number of attempts, in milliseconds. Time without an owner does not count. */
const retryingMsMax = 86_400_000
/**
 * If `perform` runs in the owner's own process, the call itself may be what ends that process. After this many
 * consecutive calls without a recorded end, each further one then counts as a failure.
 */
const startsMax = 5

export interface PerformsDependencies {
  readonly definition: Definition
  readonly loaded: LoadedFollowUps
  /** Undefined if `perform` is called in the owner's own process. */
  readonly runner: PerformRunner | undefined
  readonly ask: PerformHost['ask']
  readonly now: () => number
  readonly admission: Pick<AdmissionControl, 'refusalOf'>
  /** Called when a call has ended, so that the next commit records its end. */
  readonly onEnd: () => void
}

/** A call of `perform` that has returned or failed. */
export interface EndedCall {
  readonly command: string
  readonly tenant: string
  readonly id: string
  readonly attempt: number
  readonly ms: number
  readonly failure: FollowUpFailure | null
}

interface CommandCalls {
  readonly limits: PerformLimits
  running: number
}

export class Performs {
  /** True while no call may start, because home is a copy. */
  isPaused = false
  onCallEnded: (call: EndedCall) => void = () => {}
  readonly #dependencies: PerformsDependencies
  readonly #commands = new Map<string, CommandCalls>()
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping'))
  #isStopping = false
  /** The batches that are not visible in every database yet, each with the positions of its commands. */
  readonly #unfinished = new Map<ReadonlySet<number>, Promise<void>>()

  constructor(dependencies: PerformsDependencies) {
    this.#dependencies = dependencies
    for (const { name, perform, options } of dependencies.definition.commands.values())
      if (perform !== undefined) this.#commands.set(name, { limits: performLimitsOf(name, options.performOptions), running: 0 })
  }

  get isUsed(): boolean {
    return this.#commands.size > 0
  }

  get isRunning(): boolean {
    return this.running.some(({ calls }) => calls > 0)
  }

  get running(): FollowUpMetrics['performing'] {
    return [...this.#commands].map(([command, { running }]) => ({ command, calls: running }))
  }

  get canStart(): boolean {
    for (const name of this.#commands.keys()) if (this.#dependencies.loaded.lane(name).size > 0 && this.#freeSlots(name) > 0) return true
    return false
  }

  /** A command at `deadLettersMax` has no free slots, because the results of further calls could not be applied. */
  #freeSlots(name: string): number {
    const { limits, running } = this.#commands.get(name) as CommandCalls
    return this.isPaused || this.#isStopping || this.#dependencies.admission.refusalOf(name) !== null ? 0 : limits.concurrency - running
  }

  /** Adds the calls that can start to a commit. A follow-up that the same commit sends is stored as started, if none is ahead of it. */
  plan(plan: CommitPlan): void {
    const { loaded, definition } = this.#dependencies
    let bytesLeft = definition.options.batchBytesMax
    for (const name of this.#commands.keys()) {
      const lane = loaded.lane(name)
      let free = this.#freeSlots(name)
      const start = ({ row, checked }: DueFollowUp): void => {
        const { retriedMs = 0, attempts = 0, starts = 0, ...rest } = row.progress ?? {}
        plan.start({ row: { ...row, name: undefined, progress: { ...rest, retriedMs, attempts, starts: starts + 1 } }, checked })
        free -= 1
        bytesLeft -= sizeOf(row)
      }
      for (const item of lane) {
        if (free <= 0 || bytesLeft <= 0) break
        if (!plan.removes(item.row)) start(item)
      }
      for (const item of plan.waiting.values()) {
        if (free <= 0 || bytesLeft <= 0 || !lane.immediate.isCaughtUp) break
        if (item.row.lane === name && item.row.due === 0 && item.checked !== null) start(item)
      }
    }
  }

  /** Delays the calls of the follow-ups that these commands have sent, until their batch is visible in every database. */
  holdUntilVisible(senders: readonly { readonly position: number }[], visible: Promise<void>): void {
    const positions = new Set(senders.map(({ position }) => position))
    this.#unfinished.set(positions, visible)
    detach(visible.then(() => this.#unfinished.delete(positions)))
  }

  /** Calls the services after their starts have committed. */
  started(items: readonly DueFollowUp[]): void {
    if (this.#lifetime.isClosed) return
    for (const item of items) detach(this.#lifetime.track(this.#call(item)))
  }

  async #call(item: DueFollowUp): Promise<void> {
    const { definition, loaded, runner, ask, onEnd } = this.#dependencies
    const { signal } = this.#lifetime
    const { command, id, tenant, caller, input, cause, dueAt, traceparent } = item.row
    const progress = item.row.progress as PerformProgress
    const state = this.#commands.get(command) as CommandCalls
    if (runner === undefined && progress.starts > startsMax) {
      const message = `The node stopped or died during ${startsMax} consecutive calls of perform of command '${command}'.`
      return this.#failed(item, { code: 'perform-died', message }, state.limits, 0, startsMax - 1)
    }
    state.running += 1
    // The queries of the call must see the changes of the command that sent the follow-up.
    for (const [positions, visible] of this.#unfinished)
      if (cause.schedule === undefined && positions.has(cause.position)) await withAbort(visible, signal)
    if (signal.aborted) return
    crashPoint('perform.before-call')
    const startedAt = performance.now()
    const attempt = progress.attempts + 1
    const isSuspect = progress.isSuspect === true
    const call = { command, id, tenant, caller, input, attempt, dueAt, traceparent, isSuspect }
    const end = await (runner?.(call, { signal, ask }) ?? callPerform(definition, call, { signal, ask }))
    crashPoint('perform.after-call')
    state.running -= 1
    if (signal.aborted) return
    const { failure = null } = end
    const ms = performance.now() - startedAt
    publish('headrace:perform', () => ({ app: definition.name, command, id, attempt, ms, failure }))
    this.onCallEnded({ command, tenant, id, attempt, ms, failure })
    if (end.failure !== undefined) this.#failed(item, end.failure, state.limits, ms, 0)
    else {
      loaded.failingPerforms.recordSuccess(item.row)
      const row = { ...item.row, lane: applyLane, due: 0, performed: end.result, progress: undefined }
      loaded.replace({ row, checked: item.checked, isRenumbered: true })
    }
    onEnd()
  }

  #failed({ row, checked }: DueFollowUp, failure: FollowUpFailure, limits: PerformLimits, ms: number, starts: number): void {
    const { loaded, now } = this.#dependencies
    const before = row.progress as PerformProgress
    const attempts = before.attempts + 1
    const pauseMs = Math.ceil(backoffMs(before.attempts, limits.retryBaseMs, limits.retryMaxMs))
    const isSuspect = before.isSuspect === true || failure.code === 'perform-died'
    const progress = { retriedMs: before.retriedMs + Math.floor(ms) + pauseMs, attempts, starts, lastFailure: failure, isSuspect }
    const isExhausted = Number.isFinite(limits.attempts) ? attempts >= limits.attempts : before.retriedMs >= retryingMsMax
    loaded.failingPerforms.recordFailure(row, failure, now())
    if (isExhausted || failure.code === 'result-invalid') return loaded.fail({ ...row, progress }, failure)
    const due = Math.max(1, now() + pauseMs)
    loaded.replace({ row: { ...row, due, progress }, checked, isRenumbered: false })
  }

  /** Starts no more calls, waits up to `graceMs` for the running calls, and then aborts them. */
  async stop(graceMs: number): Promise<void> {
    this.#isStopping = true
    if (graceMs > 0) await withTimeout(this.#lifetime.settled(), graceMs)
    this.#lifetime.end()
  }
}
