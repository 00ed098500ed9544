/** What Node.js gives to the code that is simulated, from here on out of the world: timers, clocks, chance and the network. */
import crypto from 'node:crypto'
import { createRequire, syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { isInvalidDelay } from './timer-delay.ts'
import { createRandom } from '../../dist/std/random.js'
import { netModule, tlsModule } from './net/modules.ts'
import { crashed, current, type Event, type Process, running, textOf, world } from './world.ts'

type Callback = (...args: unknown[]) => void

class Timer {
  readonly #process: Process
  readonly #run: () => void
  readonly #ms: number
  readonly #every: boolean
  event: Event

  constructor(run: () => void, ms: number, every: boolean) {
    this.#process = running()
    this.#run = run
    this.#ms = ms
    this.#every = every
    // An event loop is never quite on time.
    this.event = this.#later(this.#process.random.next())
  }
  #later(lateMs: number): Event {
    return this.#process.world.after(this.#ms / this.#process.rate + lateMs, this.#process, () => this.#due(), true)
  }
  #due(): void {
    if (this.#every) this.event = this.#later(0)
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
    this.event.live = false
    this.event = this.#later(0)
    return this
  }
  close(): void {
    this.event.live = false
  }
  [Symbol.toPrimitive](): number {
    return this.event.seq
  }
}

const bound = (run: Callback, args: unknown[]): (() => void) => (args.length === 0 ? run : () => run(...args))
const clear = (timer: Timer | undefined): void => {
  if (timer?.event !== undefined) timer.event.live = false
}

const realDate = Date.now.bind(Date)
const realNow = performance.now.bind(performance)
const outside = createRandom(1)
const chance = (): typeof outside => current?.random ?? outside

function randomBytes(size: number): Buffer {
  const bytes = Buffer.allocUnsafe(size)
  for (let i = 0; i < size; i++) bytes[i] = chance().int(256)
  return bytes
}

function randomUUID(): string {
  const hex = randomBytes(16).toString('hex')
  return `${hex.slice(0, 8)}-${hex.slice(8, 12)}-4${hex.slice(13, 16)}-a${hex.slice(17, 20)}-${hex.slice(20)}`
}

function delayOf(ms: number | undefined): number {
  if (isInvalidDelay(ms)) world.violate('no-surprise', `${current?.name} set a timer with the delay ${ms}`)
  return Math.max(1, Number(ms) || 1)
}

export function takeOver(): void {
  // They are made on first use, and must be real.
  void process.stdout.writable
  void process.stderr.writable
  AbortSignal.timeout = (ms) => {
    const controller = new AbortController()
    setTimeout(() => controller.abort(new DOMException('The operation was aborted due to timeout', 'TimeoutError')), ms)
    return controller.signal
  }
  const timers = {
    setTimeout: (run: Callback, ms?: number, ...args: unknown[]) => new Timer(bound(run, args), delayOf(ms), false),
    setInterval: (run: Callback, ms?: number, ...args: unknown[]) => new Timer(bound(run, args), delayOf(ms), true),
    setImmediate: (run: Callback, ...args: unknown[]) => {
      const process = running()
      return { event: process.world.after(0.005 + process.random.next() * 0.02, process, bound(run, args)) }
    },
    clearTimeout: clear,
    clearInterval: clear,
    clearImmediate: clear,
  }
  Object.assign(globalThis, timers)
  Object.defineProperty(performance, 'now', { value: () => (current === null ? realNow() : current.monotonicMs()) })
  Date.now = () => (current === null ? realDate() : current.wallMs())
  Math.random = () => chance().next()
  Object.assign(crypto, {
    randomBytes,
    randomUUID,
    randomFillSync: (bytes: Buffer) => bytes.fill(randomBytes(bytes.length)),
    randomInt: (low: number, high?: number) => (high === undefined ? chance().int(low) : low + chance().int(high - low)),
  })
  os.hostname = () => current?.host ?? 'outside'
  const require = createRequire(import.meta.url)
  Object.assign(require('node:net') as object, netModule)
  Object.assign(require('node:tls') as object, tlsModule)
  syncBuiltinESMExports()
  process.on('unhandledRejection', (error) => world.violate('no-surprise', `${current?.name} rejected: ${textOf(error)}`))
  process.on('warning', (warning: Error & { code?: string }) => {
    if (warning.code === 'HEADRACE_DEFECT') world.violate('no-surprise', warning.message)
  })
  process.on('uncaughtException', (error) => {
    if (current !== null) return crashed(error)
    process.stderr.write(`${textOf(error)}\n`)
    process.exit(2)
  })
}
