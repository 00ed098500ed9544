/**
 * Runs the work for watchers within a share of the event loop's time, so that commands come first. The share is large
 * while the process has little else to do, and shrinks as its other work grows. A token bucket enforces the share.
 */
import { performance } from 'node:perf_hooks'
import { detach } from '../std/async/detach.ts'
import type { Lifetime } from '../std/async/lifetime.ts'

const shareMax = 0.9
const adjustMs = 100
/** The maximum time for which tasks run before the event loop gets a turn. */
const sliceMs = 1
/** The maximum credit. Only measured CPU time causes a larger debt, and a pause of the process does not. */
const balanceMsMax = 20
/** The estimated time that a process needs for the first result of a watcher. */
const firstResultMs = 0.5
/** After this many urgent tasks, one ordinary task runs, so that no task waits forever. */
const urgentInARowMax = 4

/** A key is quiet if it has not changed for this long. The work for its next change is urgent. */
export const quietMs = 1_000

/** A task must not throw or reject. It counts as running until its promise resolves. */
type Task = () => Promise<void> | void

/** Estimates the time that a process needs for a request over a link and for its reply. */
export const requestCostMs = (replyLength = 0): number => 0.1 + replyLength / 100_000

interface PacerOptions {
  /** The share of a busy process. */
  readonly shareMin?: number
  /** Other work counts this many times, because it would take more time if the watchers left more. Must be above 1. */
  readonly otherWorkWeight?: number
}

export class Pacer {
  readonly #lifetime: Lifetime
  readonly #shareMin: number
  readonly #otherWorkWeight: number
  /** The queues that can start a task. They take turns. */
  readonly #ready = new Set<TaskQueue>()
  #isScheduled = false
  /** Set while the next slice waits for credit. */
  #cancelWait: (() => void) | null = null
  #share = shareMax
  #creditMs = balanceMsMax
  #creditedAt = performance.now()
  #period = { startedAt: this.#creditedAt, activeMs: performance.eventLoopUtilization().active, chargedMs: 0 }

  /** No task starts after `lifetime` has ended. */
  constructor(lifetime: Lifetime, { shareMin = 0.07, otherWorkWeight = 2.5 }: PacerOptions = {}) {
    this.#shareMin = shareMin
    this.#otherWorkWeight = otherWorkWeight
    this.#lifetime = lifetime
  }

  createQueue(runningMax = Number.POSITIVE_INFINITY): TaskQueue {
    return new TaskQueue(runningMax, (queue) => {
      this.#ready.add(queue)
      this.#schedule()
    })
  }

  /** Accounts for work that the pacer cannot measure, because it happens after a task has returned. */
  charge(ms: number, debtMsMax = balanceMsMax): void {
    this.#period.chargedMs += ms
    this.#creditMs = Math.max(Math.min(this.#creditMs, -debtMsMax), this.#creditMs - ms)
  }

  /** Adds the time that a watcher's first result needs. Like a plain query, that result does not have to fit into the share. */
  allowFirstResult(): void {
    this.#creditMs = Math.min(balanceMsMax, this.#creditMs + firstResultMs)
    if (this.#creditMs <= 0 || this.#cancelWait === null) return
    this.#cancelWait()
    this.#cancelWait = null
    setImmediate(() => detach(this.#runSlice()))
  }

  #schedule(): void {
    if (this.#isScheduled || this.#ready.size === 0) return
    this.#isScheduled = true
    this.#addCredit()
    if (this.#creditMs > 0) setImmediate(() => detach(this.#runSlice()))
    else this.#cancelWait = this.#lifetime.after((sliceMs - this.#creditMs) / this.#share, 'busy', () => this.#runSlice())
  }

  async #runSlice(): Promise<void> {
    const [startedAt, cpuAtStart] = [performance.now(), process.cpuUsage()]
    this.#cancelWait = null
    this.#addCredit()
    for (const queue of this.#ready) {
      if (this.#lifetime.isClosed) return
      const now = performance.now()
      if (this.#creditMs <= 0 || now - startedAt >= sliceMs) break
      this.#ready.delete(queue)
      queue.startNext()
      // The task's time includes its promise callbacks. A load from SQLite in this process runs entirely in them.
      await new Promise((resolve) => queueMicrotask(() => process.nextTick(resolve)))
      const ms = performance.now() - now
      this.charge(ms, ms > balanceMsMax ? process.cpuUsage(cpuAtStart).user / 1_000 : balanceMsMax)
    }
    this.#isScheduled = false
    this.#schedule()
  }

  #addCredit(): void {
    const now = performance.now()
    const { startedAt, activeMs, chargedMs } = this.#period
    // A period that consists almost only of tasks does not show how much other work is waiting.
    if (now - startedAt >= Math.max(adjustMs, chargedMs * 1.05)) {
      const { active } = performance.eventLoopUtilization()
      const otherWork = Math.max(0, active - activeMs - chargedMs) / (now - startedAt)
      this.#share = Math.max(this.#shareMin, Math.min(shareMax, 1 - this.#otherWorkWeight * otherWork))
      this.#period = { startedAt: now, activeMs: active, chargedMs: 0 }
    }
    this.#creditMs = Math.min(balanceMsMax, this.#creditMs + (now - this.#creditedAt) * this.#share)
    this.#creditedAt = now
  }
}

/** A queue of tasks with two priorities. Its users bound its length, by queueing a fixed number of tasks for each key or watcher. */
export class TaskQueue {
  readonly #runningMax: number
  readonly #onReady: (queue: TaskQueue) => void
  readonly #urgent = new Set<Task>()
  readonly #ordinary = new Set<Task>()
  #started = 0
  #running = 0

  constructor(runningMax: number, onReady: (queue: TaskQueue) => void) {
    this.#runningMax = runningMax
    this.#onReady = onReady
  }

  /** A task that is already queued keeps its place, unless it becomes urgent. */
  add(task: Task, isUrgent: boolean): void {
    if (isUrgent) {
      this.#ordinary.delete(task)
      this.#urgent.add(task)
    } else if (!this.#urgent.has(task)) this.#ordinary.add(task)
    this.#reportIfReady()
  }

  /** Only the pacer calls this method. */
  startNext(): void {
    this.#started += 1
    const isOrdinary = this.#urgent.size === 0 || (this.#ordinary.size > 0 && this.#started % (urgentInARowMax + 1) === 0)
    const tasks = isOrdinary ? this.#ordinary : this.#urgent
    const task = tasks.values().next().value as Task
    tasks.delete(task)
    detach(this.#run(task))
    this.#reportIfReady()
  }

  async #run(task: Task): Promise<void> {
    this.#running += 1
    try {
      await task()
    } finally {
      this.#running -= 1
      this.#reportIfReady()
    }
  }

  #reportIfReady(): void {
    if (this.#running < this.#runningMax && this.#urgent.size + this.#ordinary.size > 0) this.#onReady(this)
  }
}
