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
import { timedOut, withTimeout } from '../../src/std/async/timeout.ts'
import { testSeed } from '../../src/testing/seed.ts'
import { TcpProxy } from '../../src/testing/tcp-proxy.ts'

/** 'silence' passes when the call has ended; 'silence-and-close' never does. */
export type Fault = 'close' | 'abort' | 'cut' | 'silence' | 'silence-and-close'

export type CallResult = PromiseSettledResult<unknown>

export interface Subject {
  call(signal: AbortSignal): PromiseLike<unknown>
  close(): PromiseLike<unknown>
  /** Shows that it serves after a fault; tried until it does. Without it, `call`. */
  again?(): PromiseLike<unknown>
  /** What the subject promises beyond the above, such as "the lock is free". Runs last, and reaches the server directly. */
  check?(result: CallResult): PromiseLike<unknown> | undefined
}

export interface Scenario {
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
const maxElapsedMs = 30_000
/** A call with more steps than this is struck at so many of them, spread evenly, unless HEADRACE_CASES=all. */
const stepsMax: Record<Fault, number> = { 'close': 20, 'abort': 20, 'cut': 8, 'silence': 4, 'silence-and-close': 4 }

/** Throws at the first step at which something does not hold, and names it. Gives the number of steps that were struck. */
export async function injectAtEveryStep(fault: Fault, scenario: Scenario): Promise<number> {
  const { steps } = await runAndCheckLeaks(fault, scenario, Number.POSITIVE_INFINITY)
  if (steps === 0) throw new Error(`The call has no step at which '${fault}' could be injected.`)
  const stride = process.env['HEADRACE_CASES'] === 'all' ? 1 : Math.ceil(steps / stepsMax[fault])
  let injected = 0
  for (let step = testSeed % stride; step < steps; step += stride, injected += 1) await runAndCheckLeaks(fault, scenario, step)
  return injected
}

/** For 'silence', where a call rightly waits longer than a test does, as one that asks whether its commit was made: its caller gives up. */
export function withCallTimeout(subject: Subject): Subject {
  const onTimeout = (): Promise<never> => Promise.reject(new HeadraceError('engine-unavailable'))
  return { ...subject, call: (signal) => withTimeout(subject.call(signal), maxElapsedMs / 3, onTimeout) }
}

async function runAndCheckLeaks(fault: Fault, scenario: Scenario, faultStep: number): Promise<{ steps: number }> {
  const proxy = scenario.port === undefined ? null : await TcpProxy.to(scenario.port)
  const leaks = new LeakDetector()
  try {
    const { steps, check } = await leaks.track(() => runScenario(fault, scenario, proxy, faultStep))
    proxy?.heal()
    await leaks.assertNoLeaks(proxy)
    await check()
    return { steps }
  } catch (cause) {
    const when = Number.isFinite(faultStep) ? `With '${fault}' at step ${faultStep}` : 'Without a fault'
    throw new Error(`${when}: ${errorMessage(cause)}`, { cause })
  } finally {
    leaks.stop()
    await proxy?.close()
  }
}

async function runScenario(
  fault: Fault,
  scenario: Scenario,
  proxy: TcpProxy | null,
  faultStep: number,
): Promise<{ steps: number; check(): unknown }> {
  const subject = await scenario.open(proxy?.port ?? 0)
  const caller = new AbortController()
  const closes: Promise<CallResult>[] = []
  const close = (): unknown => closes.push(settle(() => subject.close()))
  const injectors: Record<Fault, () => unknown> = {
    close,
    'abort': () => caller.abort(new Error('The caller has left.')),
    'cut': () => proxy?.drop(),
    'silence': () => proxy?.hold(),
    'silence-and-close': () => [proxy?.hold(), close()],
  }
  let steps = 0
  let isInjected = false
  const inject = AsyncLocalStorage.bind(() => {
    isInjected = true
    injectors[fault]()
  })
  // No code of the subject may run inside a hook of V8.
  const stopCounting =
    fault === 'close' || fault === 'abort'
      ? promiseHooks.onBefore(() => steps++ === faultStep && queueMicrotask(inject))
      : proxy?.beforeEachPiece(() => steps++ === faultStep && inject())
  try {
    const result = await finishInTime(
      'the call',
      settle(() => subject.call(caller.signal)),
    ).finally(() => stopCounting?.())
    await pause(0)
    if (result.status === 'rejected') {
      if (!isInjected) throw result.reason
      const error: unknown = result.reason
      const isHeadraceError = HeadraceError.is(error) && error.code !== 'internal'
      if (!isHeadraceError && !(caller.signal.aborted && error === caller.signal.reason) && scenario.mayThrow?.(error) !== true)
        throw new Error(`the call fails with an error that is not a Headrace error: ${errorMessage(error)}`, { cause: error })
    }
    if (isInjected && closes.length === 0) {
      proxy?.heal()
      await assertRecovers(subject)
    }
    return { steps, check: () => subject.check?.(result) }
  } finally {
    close()
    close()
    await assertClosed(scenario, subject, closes)
  }
}

async function assertRecovers(subject: Subject): Promise<void> {
  for (const deadline = performance.now() + maxElapsedMs; ; await pause(20)) {
    const again = settle(() => subject.again?.() ?? subject.call(new AbortController().signal))
    const result = await finishInTime('a call after the fault', again)
    if (result.status === 'fulfilled') return
    if (performance.now() > deadline)
      throw new Error(`calls still fail after the fault: ${errorMessage(result.reason)}`, { cause: result.reason })
  }
}

async function assertClosed(scenario: Scenario, subject: Subject, closes: readonly Promise<CallResult>[]): Promise<void> {
  for (const closed of await finishInTime('close()', Promise.all(closes)))
    if (closed.status === 'rejected') throw new Error(`close() rejects: ${errorMessage(closed.reason)}`, { cause: closed.reason })
  const after = settle(() => subject.call(new AbortController().signal))
  if ((await finishInTime('a call after close()', after)).status === 'fulfilled' && scenario.servesWhenClosed !== true)
    throw new Error('a call after close() is served')
}

async function settle(call: () => PromiseLike<unknown>): Promise<CallResult> {
  try {
    return { status: 'fulfilled', value: await call() }
  } catch (reason) {
    return { status: 'rejected', reason }
  }
}

async function finishInTime<T>(what: string, work: Promise<T>): Promise<T> {
  const value = await withTimeout(work, maxElapsedMs)
  if (value === timedOut) throw new Error(`${what} does not finish`)
  return value
}

/** What a run leaves behind: its timers, and failures that nobody heard. */
class LeakDetector {
  readonly #run = new AsyncLocalStorage<true>()
  readonly #timers: { readonly timer: object; readonly origin: Error }[] = []
  readonly #unhandled: unknown[] = []
  readonly #hook = createHook({
    init: (_id, type, _trigger, timer: object) => {
      if (type === 'Timeout' && this.#run.getStore() === true) this.#timers.push({ timer, origin: new Error('A timer is set.') })
    },
  })
  readonly #onRejection = (error: unknown): unknown => this.#unhandled.push(error)
  readonly #onWarning = (warning: Error): unknown => fieldOf(warning, 'code') === defectCode && this.#unhandled.push(warning)

  track<T>(work: () => Promise<T>): Promise<T> {
    this.#hook.enable()
    process.on('unhandledRejection', this.#onRejection).on('warning', this.#onWarning)
    return this.#run.run(true, work)
  }

  /** A timer that fires soon and sets no other one is gone in time, too: the limit of a call that was on its way. */
  async assertNoLeaks(proxy: TcpProxy | null): Promise<void> {
    for (const deadline = performance.now() + maxElapsedMs / 3; ; await pause(5)) {
      if (this.#unhandled.length > 0)
        throw new Error(`an error was not handled: ${errorMessage(this.#unhandled[0])}`, { cause: this.#unhandled[0] })
      const leaked = this.#timers.find(({ timer, origin }) => fieldOf(timer, '_destroyed') === false && !isRuntimeTimer(origin))
      if (leaked === undefined && (proxy?.connections ?? 0) === 0) return
      if (performance.now() < deadline) continue
      if (leaked === undefined) throw new Error('a connection outlives close()')
      throw new Error(`a timer outlives close(); it was set\n${leaked.origin.stack?.split('\n').slice(2).join('\n')}`)
    }
  }

  stop(): void {
    this.#hook.disable()
    this.#run.disable()
    process.off('unhandledRejection', this.#onRejection).off('warning', this.#onWarning)
  }
}

/** Node, and the `fetch` in it, keep timers for the whole process, which whoever comes first sets. */
function isRuntimeTimer(origin: Error): boolean {
  return /node:internal\/deps\/undici|node_modules\/(?:undici|vitest|@vitest)\/|\(node:(?:_http_server|internal\/http):/.test(
    origin.stack ?? '',
  )
}
