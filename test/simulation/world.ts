/**
 * Simulates the time, the randomness and the processes of one history. A history is one run of the simulation, with one
 * seed.
 *
 * One event runs at a time, on behalf of one process (`current`). All promise callbacks that the event triggers finish
 * before the next event starts. A seed therefore produces the same history on every machine.
 */
import { createRandom, type Random } from '../../dist/std/random.js'
import type { SessionEvent } from './postgres/session-event.ts'

const nextTurn = globalThis.setImmediate
/**
 * The number of `setImmediate` callbacks that are queued at once. Node.js runs all promise callbacks after each of
 * them, but polls the operating system for I/O only once per group.
 */
const turnsAtOnce = 100
/** The wall-clock time at which every simulation run starts, in milliseconds since 1970. */
const epochMs = 1_700_000_000_000
/**
 * The largest fraction by which the clocks of a host may run fast or slow. For comparison, chrony changes the rate of a
 * clock by up to one twelfth to correct it.
 */
export const clockDriftMax = 0.1

export interface Event {
  at: number
  seq: number
  readonly process: Process
  readonly run: () => void
  readonly isTimer: boolean
  /** False if the event has been cancelled. */
  isActive: boolean
}

export interface Violation {
  /** The name of the violated rule. */
  readonly rule: string
  readonly message: string
  readonly atMs: number
}

export interface WorldOptions {
  readonly seed: number
  /** The seed for the random delays. A different value runs the same faults and requests with different delays. */
  readonly delaySeed?: number
  /** If true, every clock is as fast or as slow as `clockDriftMax` allows. */
  readonly hasMaxDrift?: boolean
  /** Called with every line of the simulation's log. */
  readonly onLog?: ((atMs: number, line: string) => void) | null
  /** Called with every query that a simulated PostgreSQL server receives, and with every result that it returns. */
  readonly onSessionEvent?: (event: SessionEvent) => void
  /** The names of the only faults and requests that may run (see `shouldRun`), or null to run all of them. */
  readonly only?: ReadonlySet<string> | null
}

export class World {
  readonly seed: number
  /** The random generator for delays. Planned actions, such as faults and requests, use separate generators: see `fork`. */
  readonly random: Random
  /** The simulated time since the start of the run, in milliseconds. */
  now = 0
  events = 0
  isFinished = false
  /** The time at which the last fault ended, or Infinity while a fault is active. */
  lastFaultAt = Number.NEGATIVE_INFINITY
  /** False as long as every fault has been graceful. */
  hasHadAbruptFault = false
  /** The time at which the final, fault-free phase of the run began. */
  faultFreeSince = Number.POSITIVE_INFINITY
  readonly violations: Violation[] = []
  /** The names of the faults and requests that have run. Shrinking tries to leave them out. */
  readonly executed: string[] = []
  readonly onLog: ((atMs: number, line: string) => void) | null
  readonly onSessionEvent: ((event: SessionEvent) => void) | null
  readonly #only: ReadonlySet<string> | null
  readonly #hasMaxDrift: boolean
  readonly #heap: Event[] = []
  #seq = 0
  #processes = 0
  #hash = 17

  constructor({ seed, delaySeed = 0, hasMaxDrift = false, onLog = null, onSessionEvent, only = null }: WorldOptions) {
    this.seed = seed
    this.random = createRandom(seed).fork(`luck ${delaySeed}`)
    this.onLog = onLog
    this.onSessionEvent = onSessionEvent ?? null
    this.#only = only
    this.#hasMaxDrift = hasMaxDrift
    world = this
    current = null
  }

  /** Returns a random generator that depends only on the seed and on `name`. */
  fork(name: string): Random {
    return createRandom(this.seed).fork(name)
  }

  /**
   * Returns true, and records the name, if the named fault or request is part of this run. Call this before every
   * action that shrinking may leave out.
   */
  shouldRun(name: string): boolean {
    if (this.#only !== null && !this.#only.has(name)) return false
    this.executed.push(name)
    return true
  }

  /** A hash of the log. Two identical runs have the same digest. */
  get digest(): string {
    return (this.#hash >>> 0).toString(16).padStart(8, '0')
  }

  log(line: string): void {
    let hash = this.#hash
    for (let i = 0; i < line.length; i++) hash = (Math.imul(hash, 31) + line.charCodeAt(i)) | 0
    this.#hash = (Math.imul(hash, 31) + Math.floor(this.now * 1000)) | 0
    this.onLog?.(this.now, line)
  }

  reportViolation(rule: string, message: string): void {
    this.log(`VIOLATION of ${rule}: ${message}`)
    this.violations.push({ rule, message, atMs: Math.round(this.now) })
    // Stop at the first violation, because later violations may be mere consequences of the first.
    this.isFinished = true
  }

  newProcess(name: string, host: string): Process {
    this.#processes += 1
    const process = new Process(this, name, host, this.random.fork(`${name}/${this.#processes}`))
    const drift = 2 * this.fork(`clocks of ${host}`).next() - 1
    process.clockRate = 1 + clockDriftMax * (this.#hasMaxDrift ? Math.sign(drift) : drift)
    return process
  }

  /** Schedules `run` to be called in `process` after `ms` simulated milliseconds. */
  schedule(ms: number, process: Process, run: () => void, isTimer = false): Event {
    const event: Event = { at: 0, seq: 0, process, run, isTimer, isActive: true }
    this.push(event, this.now + ms)
    return event
  }

  /** Waits for `ms` simulated milliseconds, and then continues in the calling process. */
  sleep(ms: number): Promise<void> {
    const process = currentProcess()
    return new Promise((resolve) => this.schedule(ms, process, resolve, true))
  }

  push(event: Event, at: number): void {
    event.at = at
    event.seq = this.#seq++
    const heap = this.#heap
    let index = heap.length
    heap.push(event)
    while (index > 0) {
      const parent = (index - 1) >> 1
      const other = heap[parent] as Event
      if (isBefore(other, event)) break
      heap[index] = other
      index = parent
    }
    heap[index] = event
  }

  #pop(): Event {
    const heap = this.#heap
    const first = heap[0] as Event
    const last = heap.pop() as Event
    const size = heap.length
    if (size === 0) return first
    let index = 0
    for (;;) {
      let next = 2 * index + 1
      if (next >= size) break
      if (next + 1 < size && isBefore(heap[next + 1] as Event, heap[next] as Event)) next += 1
      if (isBefore(last, heap[next] as Event)) break
      heap[index] = heap[next] as Event
      index = next
    }
    heap[index] = last
    return first
  }

  /** Returns the next event to run, or null if the simulation has ended. */
  #next(untilMs: number): Event | null {
    while (!this.isFinished && this.#heap.length > 0 && this.now <= untilMs) {
      const event = this.#pop()
      const { process } = event
      if (!event.isActive || !process.alive) continue
      if (event.at > this.now) this.now = event.at
      if (!process.stopped) return event
      process.deferredEvents.push(event)
    }
    return null
  }

  /** Runs events until `isFinished` is set, no event is left, or the simulated time exceeds `untilMs`. */
  run(untilMs: number): Promise<void> {
    return new Promise((resolve) => {
      let ended = false
      const step = (): void => {
        if (ended) return
        const event = this.#next(untilMs)
        if (event === null) {
          ended = true
          current = null
          resolve()
          return
        }
        current = event.process
        this.events += 1
        try {
          event.run()
        } catch (error) {
          reportCrash(error)
        }
      }
      const steps = (): void => {
        if (ended) return
        for (let n = 0; n < turnsAtOnce; n++) nextTurn(step)
        nextTurn(steps)
      }
      steps()
    })
  }
}

const isBefore = (a: Event, b: Event): boolean => a.at < b.at || (a.at === b.at && a.seq < b.seq)

/** A simulated process. It can be killed or temporarily paused, and it has its own clocks. */
export class Process {
  readonly world: World
  readonly name: string
  readonly host: string
  readonly random: Random
  alive = true
  stopped = false
  /** The events that became due while the process was paused. */
  deferredEvents: Event[] = []
  /** The rate of this process's clocks, relative to simulated time. */
  clockRate = 1
  /** How far this process's wall clock is ahead, in milliseconds. */
  skewMs = 0
  /**
   * The number of socket writes that the process may still make. The next write after that kills the process, in the
   * middle of its current event.
   */
  writesLeft = Number.POSITIVE_INFINITY
  /** The functions to call when the process exits. */
  exitHandlers: (() => void)[] = []
  readonly #startedAt: number

  constructor(world: World, name: string, host: string, random: Random) {
    this.world = world
    this.name = name
    this.host = host
    this.random = random
    this.#startedAt = world.now
  }

  monotonicMs(): number {
    return 1_000 + (this.world.now - this.#startedAt) * this.clockRate
  }

  wallMs(): number {
    return Math.floor(epochMs + this.world.now * this.clockRate + this.skewMs)
  }

  /** Simulates SIGKILL. */
  kill(reason = 'killed'): void {
    if (!this.alive) return
    this.world.log(`${this.name} ends: ${reason}`)
    this.alive = false
    this.deferredEvents = []
    const { exitHandlers } = this
    this.exitHandlers = []
    for (const handler of exitHandlers) handler()
  }

  /** Simulates SIGSTOP. */
  stop(): void {
    if (this.stopped || !this.alive) return
    this.stopped = true
    this.world.log(`${this.name} is stopped`)
  }

  /**
   * Simulates SIGCONT. All events that became due during the pause run immediately. The timers run either before or
   * after the other events, chosen at random.
   */
  resume(): void {
    if (!this.stopped) return
    this.stopped = false
    this.world.log(`${this.name} resumes`)
    const timersFirst = this.random.chance(0.5)
    const { deferredEvents } = this
    this.deferredEvents = []
    const inOrder = [
      ...deferredEvents.filter(({ isTimer }) => isTimer === timersFirst),
      ...deferredEvents.filter(({ isTimer }) => isTimer !== timersFirst),
    ]
    for (const event of inOrder) if (event.isActive) this.world.push(event, this.world.now)
  }
}

export let world: World
/** The simulated process whose code is running, or null outside the simulation. */
export let current: Process | null = null

export function currentProcess(): Process {
  if (current === null) throw new Error('Nothing runs in the world now.')
  return current
}

/**
 * Calls `run` synchronously on behalf of another process, for example to create an object that belongs to that process.
 * Code after an `await` continues in the calling process.
 */
export function runAs<T>(process: Process, run: () => T): T {
  const before = current
  current = process
  try {
    return run()
  } finally {
    current = before
  }
}

/** Reports an uncaught error as a violation, because such an error would terminate a user's process in production. */
export function reportCrash(error: unknown): void {
  if (current === null) throw error
  world.reportViolation('no-surprise', `${current.name}: ${errorText(error)}`)
}

export const errorText = (error: unknown): string => (error instanceof Error ? (error.stack ?? error.message) : String(error))
