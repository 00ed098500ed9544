/**
 * Connects the follow-ups to the owner's batch loop. In each iteration, the loop calls:
 *
 *   admit     reads due follow-ups (loader.ts), and adds up to half a batch of them to the backlog
 *   prepare   adds the changes to the stored follow-ups to the commit of a batch (commit-plan.ts)
 *   flush     commits those changes alone, if no batch has committed
 *
 * A follow-up's row stays in home until the commit that applies its command or stores it elsewhere, so a crash at any
 * point loses nothing. Every read and every commit of follow-ups holds the loop's batch lock. The state in memory
 * therefore always matches home.
 */
import { isInternal } from '../../app/command.ts'
import type { Definition } from '../../app/definition.ts'
import type { Entry, Home } from '../../home/contract.ts'
import { applyLane, type FollowUpSummary, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import type { PerformHost, PerformRunner } from '../../link/perform-contract.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { notify } from '../../std/diagnostics.ts'
import { pluralize } from '../../std/text/format.ts'
import type { Backlog } from '../backlog/backlog.ts'
import type { Command } from '../command-state.ts'
import type { QueueWatch } from '../command-queue/poison-messages.ts'
import { isOutage } from '../failures/retry-policy.ts'
import { CommitPlan } from './commit-plan.ts'
import type { BatchEffects, BatchFollowUps, PreparedChanges } from './contract.ts'
import { CrossPartition, type CrossPartitionDependencies } from './cross-partition.ts'
import { sizeOf } from './due-queue.ts'
import { entryOfFollowUp } from './entry.ts'
import { LoadedFollowUps } from './loaded-follow-ups.ts'
import { FollowUpLoader } from './loader.ts'
import { Performs } from './performs.ts'
import { Placeholders } from './placeholders.ts'
import { AppSchedules } from './app-schedules.ts'

/** The wall clock can jump, so a wait for a due time checks the clock at least this often. */
const clockPollMs = 1_000
/** How long the follow-ups wait after home has failed, or while a limit is reached. */
const pauseMs = 200
/** While callers are active, a batch gets this many follow-ups for each waiting command, and at least `shareMin`. */
const sharePerCommand = 1.5
const shareMin = 64
/** Callers count as active for this long after one was last seen waiting. */
const callersActiveMs = 100

export interface FollowUpDependencies {
  readonly definition: Definition
  readonly home: Home
  readonly backlog: Backlog
  readonly ask: PerformHost['ask']
  /** Required if the definition is that of a partition. */
  readonly deliver?: CrossPartitionDependencies['deliver'] | undefined
  /** Default: `perform` is called in this process. */
  readonly performRunner?: PerformRunner | undefined
  readonly now?: (() => number) | undefined
  readonly watch: { readonly queue?: QueueWatch } | null
}

const noSummary: FollowUpSummary = { groups: [], accepted: [], schedules: null, location: 'original' }

export class FollowUps implements BatchFollowUps {
  readonly loaded = new LoadedFollowUps()
  readonly performs: Performs
  readonly placeholders: Placeholders
  readonly schedules: AppSchedules
  readonly now: () => number
  /** Null if the app has no partitions. */
  readonly crossPartition: CrossPartition | null
  onStored: (rows: readonly StoredFollowUp[]) => void = () => {}
  readonly #dependencies: FollowUpDependencies
  readonly #loader: FollowUpLoader
  readonly #lifetime = new Lifetime()
  readonly #startedAt: number
  #mustRecordLocation: boolean
  #hasCommitted = false
  #hasAdmitted = false
  #callerSeenAt = Number.NEGATIVE_INFINITY
  /** True during the pause after a failure of home. */
  #isPaused = false
  #timer: { readonly at: number; readonly cancel: () => void } | null = null

  static async open(dependencies: FollowUpDependencies): Promise<FollowUps> {
    const { definition, home } = dependencies
    const isUsed = home.followUps.count() > 0 || Boolean(definition.schedules?.size) || [...definition.commands.values()].some(isInternal)
    const summary = isUsed ? await home.followUps.summary() : noSummary
    const positions = definition.partition === undefined ? null : await home.positions()
    return new FollowUps(dependencies, summary, await AppSchedules.open(definition, summary.schedules), positions)
  }

  private constructor(
    dependencies: FollowUpDependencies,
    { groups, accepted, location }: FollowUpSummary,
    schedules: AppSchedules,
    positions: string | null,
  ) {
    const { definition, home, backlog, ask, deliver, performRunner: runner, now = Date.now } = dependencies
    const { loaded } = this
    this.#dependencies = dependencies
    this.now = () => Math.floor(now())
    this.#startedAt = this.now()
    this.schedules = schedules
    const { commands, partition } = definition
    const common = { commands, loaded, lifetime: this.#lifetime, wake: () => backlog.wake() }
    this.crossPartition = partition && deliver ? new CrossPartition({ ...common, partition, deliver }, positions, this.#startedAt) : null
    this.#loader = new FollowUpLoader({ definition, home, backlog, loaded, now: this.now, watch: dependencies.watch?.queue })
    this.placeholders = new Placeholders({ definition, home, backlog, loaded })
    this.performs = new Performs({
      definition,
      loaded,
      runner,
      ask,
      now: this.now,
      admission: backlog.admission,
      hadOwner: home.firstPosition > 1,
      wake: () => backlog.wake(),
    })
    this.performs.isPaused = location === 'copy' && this.performs.isUsed
    this.#mustRecordLocation = location === 'unknown' && this.performs.isUsed
    for (const row of accepted) loaded.setStage(row, 'accepted')
    for (const { lane, command, count } of groups) {
      for (const queue of loaded.queuePairOf(lane).queues) queue.rewind()
      if (!definition.commands.has(command))
        notify(
          definition.name,
          'warn',
          `Home has ${pluralize(count, 'follow-up')} of '${command}', which this app does not define. An hour after they are due, they become dead letters.`,
        )
    }
    if (this.performs.isPaused)
      notify(
        definition.name,
        'warn',
        'Home is a restored or moved copy, so perform is not called. If this is the live app, run headrace scheduled allow-perform.',
      )
  }

  /** True if the loop has something to do for the follow-ups. Otherwise the loop is woken when that changes. */
  hasWork(): boolean {
    if (this.#lifetime.isClosed || this.#isPaused) return false
    const now = this.now()
    if (this.#needsCommit(now) || this.#loader.needsRead(now)) return true
    if (this.#hasReady && !this.#dependencies.backlog.admission.isFull) return true
    this.#wakeAt(this.#hasReady ? Math.min(now + pauseMs, this.nextDueAt(now)) : this.nextDueAt(now), now)
    return false
  }

  /** Returns the first time after `now` at which a follow-up or a schedule may become due. */
  nextDueAt(now: number): number {
    const times = [
      this.schedules.nextAt(now),
      this.#loader.revisitAt,
      ...this.performs.nextStartTimes,
      ...this.loaded.queues.map(({ nextDue }) => nextDue),
    ]
    return Math.min(...times.filter((time) => time > now))
  }

  #wakeAt(at: number, now: number): void {
    if (at >= (this.#timer?.at ?? Number.POSITIVE_INFINITY)) return
    this.#timer?.cancel()
    const cancel = this.#lifetime.after(Math.min(at - now, clockPollMs), 'busy', () => {
      this.#timer = null
      if (this.hasWork()) this.#dependencies.backlog.wake()
    })
    this.#timer = { at, cancel }
  }

  get #hasReady(): boolean {
    return (this.loaded.queuePairs.get(applyLane)?.size ?? 0) > 0
  }

  #needsCommit(now: number): boolean {
    if (this.crossPartition?.needsCommit === true) return true
    return this.loaded.changing.size > 0 || this.#mustRecordLocation || this.performs.canStart(now) || this.schedules.nextAt(now) <= now
  }

  /** Starts an iteration of the loop. The caller must hold the batch lock. */
  async admit(): Promise<void> {
    if (this.#loader.needsRead(this.now())) await this.#pauseOnOutage(() => this.#loader.read(this.now()))
    this.crossPartition?.send()
    const { definition, home, backlog } = this.#dependencies
    // While commands wait in home, new commands go through home too. Skip every other iteration then, or that would never end.
    this.#hasAdmitted = !(backlog.isSpilling && this.#hasAdmitted)
    if (!this.#hasAdmitted || !this.#hasReady || backlog.admission.isFull || this.#lifetime.isClosed) return
    let commandsLeft = this.#share()
    let bytes = 0
    const acceptedAt = this.now()
    for (const item of this.loaded.queuePairOf(applyLane).values()) {
      const { row, checked } = item
      if (commandsLeft === 0 || (bytes > 0 && bytes + sizeOf(row) > definition.options.batchBytesMax / 2)) return
      if (this.#loader.postponeIfRefused(item)) continue
      commandsLeft -= 1
      bytes += sizeOf(row)
      this.loaded.setStage(row, 'backlog')
      // This follow-up may be what crashed the previous owner. The next crash identifies a command only if home stores it.
      const mustPersist = home.interrupted && row.number < home.firstPosition && (row.due as number) <= this.#startedAt
      backlog.addFollowUp(
        (position) => entryOfFollowUp(item, definition.commands.get(row.command), position, acceptedAt),
        checked,
        mustPersist,
      )
    }
  }

  /** Callers wait for the whole batch, so while there are callers, the follow-ups' share also depends on their number. */
  #share(): number {
    const { definition, backlog } = this.#dependencies
    const half = Math.max(1, Math.floor(definition.options.batchCommandsMax / 2))
    const { commandsAhead } = backlog.admission
    if (commandsAhead > 0) this.#callerSeenAt = performance.now()
    else if (performance.now() - this.#callerSeenAt > callersActiveMs) return half
    return Math.min(half, Math.max(shareMin, Math.ceil(sharePerCommand * commandsAhead)))
  }

  isCancelled({ entry: { followUp } }: Command): boolean {
    return followUp?.name !== undefined && this.loaded.stageOf(followUp.number) === undefined
  }

  /** Prepares the changes that go with an append of these commands to home. */
  prepareAppend(entries: readonly Entry[]): PreparedChanges | null {
    const plan = this.#newPlan()
    for (const entry of entries) plan.accept(entry)
    const { changes } = plan
    return changes === undefined ? null : { changes, committed: () => plan.committed() }
  }

  prepare({ sends, finished, parked, dead }: BatchEffects): PreparedChanges | null {
    const plan = this.#newPlan()
    for (const each of sends) plan.send(each)
    const schedulesCommitted = this.#lifetime.isClosed ? null : this.schedules.plan(plan, this.now())
    for (const entry of finished) plan.finish(entry)
    for (const entry of parked) plan.accept(entry)
    for (const entry of dead) plan.accept(entry, true)
    plan.replaceChanging()
    const exchangeCommitted = this.crossPartition?.plan(plan)
    this.performs.plan(plan)
    plan.allowsPerform = this.#mustRecordLocation
    const { changes } = plan
    if (changes === undefined) return null
    const committed: PreparedChanges['committed'] = () => {
      if (changes.insert.some(({ performed, due }) => performed !== undefined && due === 0)) crashPoint('perform.after-result')
      if (changes.insert.some(({ performError }) => performError !== undefined)) crashPoint('perform.after-last-failure')
      this.#hasCommitted = true
      this.#mustRecordLocation = false
      schedulesCommitted?.()
      plan.committed()
      this.onStored(changes.insert)
      this.performs.started(plan.started)
      this.placeholders.resume(plan.accepted)
      exchangeCommitted?.()
      this.crossPartition?.send()
    }
    return { changes, committed }
  }

  #newPlan(): CommitPlan {
    return new CommitPlan(this.loaded, () => this.#dependencies.backlog.nextPosition(), this.now())
  }

  /** Ends an iteration of the loop. Returns true if `flush` must follow, because no batch has committed the pending changes. */
  endIteration(): boolean {
    const hasCommitted = this.#hasCommitted
    this.#hasCommitted = false
    return !hasCommitted && !this.#isPaused && this.#needsCommit(this.now())
  }

  /** Commits the pending changes without a batch. The caller must hold the batch lock. */
  flush(): Promise<void> {
    const { home, backlog } = this.#dependencies
    return this.#pauseOnOutage(async () => {
      const prepared = this.prepare({ sends: [], finished: [], parked: [], dead: [] })
      if (prepared === null) return
      await home.followUps.change(prepared.changes, backlog.position)
      prepared.committed()
      this.#hasCommitted = false
    })
  }

  rescheduled(number: number): void {
    this.loaded.forget(number)
    this.loaded.queuePairOf(applyLane).immediate.expect({ due: 0, number })
    this.#dependencies.backlog.wake()
  }

  /** Records that the row of a follow-up has been deleted for an operator. */
  deleted(number: number): void {
    this.loaded.forget(number)
  }

  /** The loop must go on while home is unavailable, because it has to answer the callers. */
  async #pauseOnOutage(work: () => Promise<void>): Promise<void> {
    try {
      await work()
    } catch (error) {
      if (!isOutage(error)) throw error
      this.#isPaused = true
      this.#lifetime.after(pauseMs, 'busy', () => {
        this.#isPaused = false
        this.#dependencies.backlog.wake()
      })
    }
  }

  /** Admits no more follow-ups. The ends of calls are still stored. */
  stop(): void {
    this.#lifetime.end()
  }
}
