/**
 * Runs one call again and again, and strikes each time one step later: with `close()`,
 * with the caller's signal, with a lost connection, or with a server that falls silent
 * until the time limits run out. The steps of the first two are the turns of promises
 * in this process, so every `await` is one; those of the others are the pieces that go
 * to the server and back.
 *
 * Whatever the step, this must hold:
 * - the call ends, with its result or with an error of Headrace that is no defect;
 * - after a fault that has passed, the same object serves again;
 * - `close()` ends and does not reject, also twice, and also beside a silent server;
 * - a call after `close()` is refused;
 * - no timer and no connection is left, and no promise is rejected unheard.
 */
import { AsyncLocalStorage, createHook } from 'node:async_hooks'
import { promiseHooks } from 'node:v8'
import { pause } from '../../src/std/async/backoff.ts'
import { defectCode } from '../../src/std/async/detach.ts'
import { HeadraceError } from '../../src/std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../src/std/errors/thrown.ts'
import { late, within } from '../../src/std/async/timeout.ts'
import { testSeed } from '../../src/testing/seed.ts'
import { TcpProxy } from '../../src/testing/tcp-proxy.ts'

/** 'silence' passes when the call has ended; 'silence-and-close' never does. */
export type Strike = 'close' | 'abort' | 'cut' | 'silence' | 'silence-and-close'

export type Ending = PromiseSettledResult<unknown>

export interface Subject {
  call(signal: AbortSignal): PromiseLike<unknown>
  close(): PromiseLike<unknown>
  /** Shows that it serves after a fault; tried until it does. Without it, `call`. */
  again?(): PromiseLike<unknown>
  /** What the subject promises beyond the above, such as "the lock is free". Runs last, and reaches the server directly. */
  check?(ending: Ending): PromiseLike<unknown> | undefined
}

export interface Scene {
  /** Where the server listens; none for what has no server. */
  readonly port?: number
  /** A new subject that reaches its server by this port, with short time limits. What it does here is not struck. */
  open(port: number): PromiseLike<Subject> | Subject
  /** Errors that the call may end with, besides those of Headrace and the reason of its signal. */
  readonly mayThrow?: (error: unknown) => boolean
  /** True where a call after `close()` is served, as by a cache that loads then. */
  readonly servesWhenClosed?: boolean
}

/** How long anything may take here. No time limit of a subject comes near it. */
const patienceMs = 30_000
/** A call with more steps than this is struck at so many of them, spread evenly, unless HEADRACE_CASES=all. */
const stepsMax: Record<Strike, number> = { 'close': 20, 'abort': 20, 'cut': 8, 'silence': 4, 'silence-and-close': 4 }

/** Throws at the first step at which something does not hold, and names it. Gives the number of steps that were struck. */
export async function atEveryStep(strike: Strike, scene: Scene): Promise<number> {
  const { steps } = await run(strike, scene, Number.POSITIVE_INFINITY)
  if (steps === 0) throw new Error(`The call has no step at which '${strike}' could be injected.`)
  const stride = process.env['HEADRACE_CASES'] === 'all' ? 1 : Math.ceil(steps / stepsMax[strike])
  let struck = 0
  for (let step = testSeed % stride; step < steps; step += stride, struck += 1) await run(strike, scene, step)
  return struck
}

/** For 'silence', where a call rightly waits longer than a test does, as one that asks whether its commit was made: its caller gives up. */
export function impatient(subject: Subject): Subject {
  const giveUp = (): Promise<never> => Promise.reject(new HeadraceError('engine-unavailable'))
  return { ...subject, call: (signal) => within(subject.call(signal), patienceMs / 3, giveUp) }
}

async function run(strike: Strike, scene: Scene, at: number): Promise<{ steps: number }> {
  const proxy = scene.port === undefined ? null : await TcpProxy.to(scene.port)
  const traces = new Traces()
  try {
    const { steps, check } = await traces.of(() => play(strike, scene, proxy, at))
    proxy?.heal()
    await traces.mustVanish(proxy)
    await check()
    return { steps }
  } catch (cause) {
    const when = Number.isFinite(at) ? `With '${strike}' at step ${at}` : 'Without a fault'
    throw new Error(`${when}: ${errorMessage(cause)}`, { cause })
  } finally {
    traces.stop()
    await proxy?.close()
  }
}

async function play(strike: Strike, scene: Scene, proxy: TcpProxy | null, at: number): Promise<{ steps: number; check(): unknown }> {
  const subject = await scene.open(proxy?.port ?? 0)
  const caller = new AbortController()
  const closes: Promise<Ending>[] = []
  const close = (): unknown => closes.push(endingOf(() => subject.close()))
  const blows: Record<Strike, () => unknown> = {
    close,
    'abort': () => caller.abort(new Error('The caller has left.')),
    'cut': () => proxy?.drop(),
    'silence': () => proxy?.hold(),
    'silence-and-close': () => [proxy?.hold(), close()],
  }
  let steps = 0
  let isStruck = false
  const blow = AsyncLocalStorage.bind(() => {
    isStruck = true
    blows[strike]()
  })
  // No code of the subject may run inside a hook of V8.
  const stopCounting =
    strike === 'close' || strike === 'abort'
      ? promiseHooks.onBefore(() => steps++ === at && queueMicrotask(blow))
      : proxy?.beforeEachPiece(() => steps++ === at && blow())
  try {
    const ending = await inTime(
      'the call',
      endingOf(() => subject.call(caller.signal)),
    ).finally(() => stopCounting?.())
    await pause(0)
    if (ending.status === 'rejected') {
      if (!isStruck) throw ending.reason
      const error: unknown = ending.reason
      const isOurs = HeadraceError.is(error) && error.code !== 'internal'
      if (!isOurs && !(caller.signal.aborted && error === caller.signal.reason) && scene.mayThrow?.(error) !== true)
        throw new Error(`the call fails with an error that is not a Headrace error: ${errorMessage(error)}`, { cause: error })
    }
    if (isStruck && closes.length === 0) {
      proxy?.heal()
      await servesAgain(subject)
    }
    return { steps, check: () => subject.check?.(ending) }
  } finally {
    close()
    close()
    await mustBeClosed(scene, subject, closes)
  }
}

async function servesAgain(subject: Subject): Promise<void> {
  for (const until = performance.now() + patienceMs; ; await pause(20)) {
    const again = endingOf(() => subject.again?.() ?? subject.call(new AbortController().signal))
    const ending = await inTime('a call after the fault', again)
    if (ending.status === 'fulfilled') return
    if (performance.now() > until)
      throw new Error(`calls still fail after the fault: ${errorMessage(ending.reason)}`, { cause: ending.reason })
  }
}

async function mustBeClosed(scene: Scene, subject: Subject, closes: readonly Promise<Ending>[]): Promise<void> {
  for (const closed of await inTime('close()', Promise.all(closes)))
    if (closed.status === 'rejected') throw new Error(`close() rejects: ${errorMessage(closed.reason)}`, { cause: closed.reason })
  const after = endingOf(() => subject.call(new AbortController().signal))
  if ((await inTime('a call after close()', after)).status === 'fulfilled' && scene.servesWhenClosed !== true)
    throw new Error('a call after close() is served')
}

async function endingOf(call: () => PromiseLike<unknown>): Promise<Ending> {
  try {
    return { status: 'fulfilled', value: await call() }
  } catch (reason) {
    return { status: 'rejected', reason }
  }
}

async function inTime<T>(what: string, work: Promise<T>): Promise<T> {
  const value = await within(work, patienceMs)
  if (value === late) throw new Error(`${what} does not finish`)
  return value
}

/** What a run leaves behind: its timers, and failures that nobody heard. */
class Traces {
  readonly #run = new AsyncLocalStorage<true>()
  readonly #timers: { readonly timer: object; readonly made: Error }[] = []
  readonly #unheard: unknown[] = []
  readonly #hook = createHook({
    init: (_id, type, _trigger, timer: object) => {
      if (type === 'Timeout' && this.#run.getStore() === true) this.#timers.push({ timer, made: new Error('A timer is set.') })
    },
  })
  readonly #rejected = (error: unknown): unknown => this.#unheard.push(error)
  readonly #warned = (warning: Error): unknown => fieldOf(warning, 'code') === defectCode && this.#unheard.push(warning)

  of<T>(work: () => Promise<T>): Promise<T> {
    this.#hook.enable()
    process.on('unhandledRejection', this.#rejected).on('warning', this.#warned)
    return this.#run.run(true, work)
  }

  /** A timer that fires soon and sets no other one is gone in time, too: the limit of a call that was on its way. */
  async mustVanish(proxy: TcpProxy | null): Promise<void> {
    for (const until = performance.now() + patienceMs / 3; ; await pause(5)) {
      if (this.#unheard.length > 0)
        throw new Error(`an error was not handled: ${errorMessage(this.#unheard[0])}`, { cause: this.#unheard[0] })
      const left = this.#timers.find(({ timer, made }) => fieldOf(timer, '_destroyed') === false && !isOfNode(made))
      if (left === undefined && (proxy?.connections ?? 0) === 0) return
      if (performance.now() < until) continue
      if (left === undefined) throw new Error('a connection outlives close()')
      throw new Error(`a timer outlives close(); it was set\n${left.made.stack?.split('\n').slice(2).join('\n')}`)
    }
  }

  stop(): void {
    this.#hook.disable()
    this.#run.disable()
    process.off('unhandledRejection', this.#rejected).off('warning', this.#warned)
  }
}

/** Node, and the `fetch` in it, keep timers for the whole process, which whoever comes first sets. */
function isOfNode(made: Error): boolean {
  return /node:internal\/deps\/undici|node_modules\/(?:undici|vitest|@vitest)\/|\(node:(?:_http_server|internal\/http):/.test(
    made.stack ?? '',
  )
}
