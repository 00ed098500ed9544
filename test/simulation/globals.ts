/**
 * Replaces the timers, clocks, random number generators and network modules of Node.js with simulated versions that the
 * simulation controls.
 */
import crypto from 'node:crypto'
import { createRequire, syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { isInvalidDelay } from './timer-delay.ts'
import { createRandom } from '../../dist/std/random.js'
import { netModule, tlsModule } from './net/modules.ts'
import { reportCrash, current, type Event, type Process, currentProcess, errorText, world } from './world.ts'

type Callback = (...args: unknown[]) => void

class Timer {
  readonly #process: Process
  readonly #run: () => void
  readonly #ms: number
  readonly #repeats: boolean
  event: Event

  constructor(run: () => void, ms: number, repeats: boolean) {
    this.#process = currentProcess()
    this.#run = run
    this.#ms = ms
    this.#repeats = repeats
    // Add a random delay, because a real event loop never fires a timer exactly on time.
    this.event = this.#schedule(this.#process.random.next())
  }
  #schedule(jitterMs: number): Event {
    return this.#process.world.schedule(this.#ms / this.#process.clockRate + jitterMs, this.#process, () => this.#fire(), true)
  }
  #fire(): void {
    if (this.#repeats) this.event = this.#schedule(0)
    this.#run()
  }
  ref(): this {
    return this
  }
  unref(): this {
    return this
  }
  hasRef(): boolean {
    return true
  }
  refresh(): this {
    this.event.isActive = false
    this.event = this.#schedule(0)
    return this
  }
  close(): void {
    this.event.isActive = false
  }
  [Symbol.toPrimitive](): number {
    return this.event.seq
  }
}

const bindArguments = (run: Callback, args: unknown[]): (() => void) => (args.length === 0 ? run : () => run(...args))
const clear = (timer: Timer | undefined): void => {
  if (timer?.event !== undefined) timer.event.isActive = false
}

const realDate = Date.now.bind(Date)
const realNow = performance.now.bind(performance)
const fallbackRandom = createRandom(1)
const currentRandom = (): typeof fallbackRandom => current?.random ?? fallbackRandom

function randomBytes(size: number): Buffer {
  const bytes = Buffer.allocUnsafe(size)
  for (let i = 0; i < size; i++) bytes[i] = currentRandom().int(256)
  return bytes
}

function randomUUID(): string {
  const hex = randomBytes(16).toString('hex')
  return `${hex.slice(0, 8)}-${hex.slice(8, 12)}-4${hex.slice(13, 16)}-a${hex.slice(17, 20)}-${hex.slice(20)}`
}

function delayOf(ms: number | undefined): number {
  if (isInvalidDelay(ms)) world.reportViolation('no-surprise', `${current?.name} set a timer with the delay ${ms}`)
  return Math.max(1, Number(ms) || 1)
}

export function installSimulatedGlobals(): void {
  // Node.js creates stdout and stderr on first use. Access them before the globals are replaced, so that they are real streams.
  void process.stdout.writable
  void process.stderr.writable
  AbortSignal.timeout = (ms) => {
    const controller = new AbortController()
    setTimeout(() => controller.abort(new DOMException('The operation was aborted due to timeout', 'TimeoutError')), ms)
    return controller.signal
  }
  const timers = {
    setTimeout: (run: Callback, ms?: number, ...args: unknown[]) => new Timer(bindArguments(run, args), delayOf(ms), false),
    setInterval: (run: Callback, ms?: number, ...args: unknown[]) => new Timer(bindArguments(run, args), delayOf(ms), true),
    setImmediate: (run: Callback, ...args: unknown[]) => {
      const process = currentProcess()
      return { event: process.world.schedule(0.005 + process.random.next() * 0.02, process, bindArguments(run, args)) }
    },
    clearTimeout: clear,
    clearInterval: clear,
    clearImmediate: clear,
  }
  Object.assign(globalThis, timers)
  Object.defineProperty(performance, 'now', { value: () => (current === null ? realNow() : current.monotonicMs()) })
  // Simulated code takes no time, so the pacer of the watchers must see an idle process.
  Object.defineProperty(performance, 'eventLoopUtilization', { value: () => ({ idle: 0, active: 0, utilization: 0 }) })
  Date.now = () => (current === null ? realDate() : current.wallMs())
  Math.random = () => currentRandom().next()
  Object.assign(crypto, {
    randomBytes,
    randomUUID,
    randomFillSync: (bytes: Buffer) => bytes.fill(randomBytes(bytes.length)),
    randomInt: (low: number, high?: number) => (high === undefined ? currentRandom().int(low) : low + currentRandom().int(high - low)),
  })
  os.hostname = () => current?.host ?? 'outside'
  const require = createRequire(import.meta.url)
  Object.assign(require('node:net') as object, netModule)
  Object.assign(require('node:tls') as object, tlsModule)
  syncBuiltinESMExports()
  process.on('unhandledRejection', (error) => world.reportViolation('no-surprise', `${current?.name} rejected: ${errorText(error)}`))
  process.on('warning', (warning: Error & { code?: string }) => {
    if (warning.code === 'HEADRACE_DEFECT') world.reportViolation('no-surprise', warning.message)
  })
  process.on('uncaughtException', (error) => {
    if (current !== null) return reportCrash(error)
    process.stderr.write(`${errorText(error)}\n`)
    process.exit(2)
  })
}
