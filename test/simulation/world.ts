/**
 * Time, chance, and the processes of one simulated history.
 *
 * One event runs at a time, for one process (`current`). Every promise that it
 * settled runs to its end before the next event, so a seed gives one history,
 * on every machine.
 */
import { createRandom, type Random } from '../../dist/std/random.js'
import type { SessionEvent } from './postgres/session-event.ts'

const nextTurn = globalThis.setImmediate
/** Promises run to their end after each turn, and only after so many does Node.js ask the system for what is new. */
const turnsAtOnce = 100
/** When the histories begin, by the wall clock, in milliseconds. */
const epochMs = 1_700_000_000_000
/** How much faster or slower than time the clocks of a host may go: chrony sets one right by a twelfth. */
export const clockDriftMax = 0.1

export interface Event {
  at: number
  seq: number
  readonly process: Process
  readonly run: () => void
  readonly isTimer: boolean
  /** False: it does not happen any more. */
  isActive: boolean
}

export interface Violation {
  /** The name of the rule. */
  readonly rule: string
  readonly message: string
  readonly atMs: number
}

export interface WorldOptions {
  readonly seed: number
  /** Another number gives other delays to the same faults and requests. */
  readonly delaySeed?: number
  /** Hears every line of the history. */
  readonly onLog?: ((atMs: number, line: string) => void) | null
  /** Hears what each server of PostgreSQL is asked, and what it answers. */
  readonly onSessionEvent?: (event: SessionEvent) => void
  /** What alone happens, by its name (`shouldRun`); null: all of it. */
  readonly only?: ReadonlySet<string> | null
}

export class World {
  readonly seed: number
  /** For delays. What is planned has a generator of its own: see `fork`. */
  readonly random: Random
  /** In milliseconds since the history began. */
  now = 0
  events = 0
  isFinished = false
  /** When the last fault was over; infinite while there is one. */
  lastFaultAt = Number.NEGATIVE_INFINITY
  /** Since when nothing fails, at the end. */
  faultFreeSince = Number.POSITIVE_INFINITY
  readonly violations: Violation[] = []
  /** What happened, of what could be left out. */
  readonly executed: string[] = []
  readonly onLog: ((atMs: number, line: string) => void) | null
  readonly onSessionEvent: ((event: SessionEvent) => void) | null
  readonly #only: ReadonlySet<string> | null
  readonly #heap: Event[] = []
  #seq = 0
  #processes = 0
  #hash = 17

  constructor({ seed, delaySeed = 0, onLog = null, onSessionEvent, only = null }: WorldOptions) {
    this.seed = seed
    this.random = createRandom(seed).fork(`luck ${delaySeed}`)
    this.onLog = onLog
    this.onSessionEvent = onSessionEvent ?? null
    this.#only = only
    world = this
    current = null
  }

  /** A generator that depends on the seed and this name alone. */
  fork(name: string): Random {
    return createRandom(this.seed).fork(name)
  }

  /** Asked before whatever can be left out of a history: a fault, a request. */
  shouldRun(name: string): boolean {
    if (this.#only !== null && !this.#only.has(name)) return false
    this.executed.push(name)
    return true
  }

  /** The same for two histories that are the same. */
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
    // What comes after it may come of it.
    this.isFinished = true
  }

  newProcess(name: string, host: string): Process {
    this.#processes += 1
    const process = new Process(this, name, host, this.random.fork(`${name}/${this.#processes}`))
    process.clockRate = 1 + clockDriftMax * (2 * this.fork(`clocks of ${host}`).next() - 1)
    return process
  }

  /** Runs `run` in `process` after `ms`. */
  schedule(ms: number, process: Process, run: () => void, isTimer = false): Event {
    const event: Event = { at: 0, seq: 0, process, run, isTimer, isActive: true }
    this.push(event, this.now + ms)
    return event
  }

  /** Resolves in the same process. */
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

  /** The next event that happens; null at the end. */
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

  /** Until `isFinished` is set, or nothing is left to do. */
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

/** A simulated process. It can be killed, and stopped for a while, and has clocks of its own. */
export class Process {
  readonly world: World
  readonly name: string
  readonly host: string
  readonly random: Random
  alive = true
  stopped = false
  /** What came while it was stopped. */
  deferredEvents: Event[] = []
  /** How fast its clocks go. */
  clockRate = 1
  /** How far its wall clock is ahead, in milliseconds. */
  skewMs = 0
  /** Counts down with every write to a socket; at zero the process is killed, in the middle of its turn. */
  writesLeft = Number.POSITIVE_INFINITY
  /** Called when it ends. */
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

  /** SIGKILL. */
  kill(reason = 'killed'): void {
    if (!this.alive) return
    this.world.log(`${this.name} ends: ${reason}`)
    this.alive = false
    this.deferredEvents = []
    const { exitHandlers } = this
    this.exitHandlers = []
    for (const handler of exitHandlers) handler()
  }

  /** SIGSTOP. */
  stop(): void {
    if (this.stopped || !this.alive) return
    this.stopped = true
    this.world.log(`${this.name} is stopped`)
  }

  /** SIGCONT: what came meanwhile is there at once, the timers before it or after it. */
  resume(): void {
    if (!this.stopped) return
    this.stopped = false
    this.world.log(`${this.name} goes on`)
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
/** Whose code runs; null outside of the world. */
export let current: Process | null = null

export function currentProcess(): Process {
  if (current === null) throw new Error('Nothing runs in the world now.')
  return current
}

/** For what one process makes in the name of another; what is awaited goes on in the first. */
export function runAs<T>(process: Process, run: () => T): T {
  const before = current
  current = process
  try {
    return run()
  } finally {
    current = before
  }
}

/** An error that nobody caught ends a process of users, so it is a violation. */
export function reportCrash(error: unknown): void {
  if (current === null) throw error
  world.reportViolation('no-surprise', `${current.name}: ${errorText(error)}`)
}

export const errorText = (error: unknown): string => (error instanceof Error ? (error.stack ?? error.message) : String(error))
