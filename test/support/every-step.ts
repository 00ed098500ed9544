/**
 * Runs one call repeatedly, and injects a fault one step later in each run. The fault is a call to `close()`, an abort
 * of the caller's signal, a lost connection, or a server that stops responding until the timeouts expire.
 *
 * For `close()` and aborts, a step is a promise callback in this process, so every `await` is a step. For the network
 * faults, a step is a chunk of data that is sent to or from the server.
 *
 * The following must hold for a fault at any step:
 * - The call finishes, either with its result or with a Headrace error other than `internal`.
 * - After a transient fault, the same object handles calls again.
 * - `close()` resolves, even if it is called twice or the server is unresponsive.
 * - A call after `close()` is rejected.
 * - No timer or connection is leaked, and no promise rejection is unhandled.
 */
import { AsyncLocalStorage, createHook } from 'node:async_hooks'
import { promiseHooks } from 'node:v8'
import { pause } from '../../src/std/async/backoff.ts'
import { defectCode } from '../../src/std/async/detach.ts'
import { HeadraceError } from '../../src/std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../src/std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../../src/std/async/timeout.ts'
import { testSeed } from './random-seed.ts'
import { TcpProxy } from './tcp-proxy.ts'

/**
 * The kind of fault to inject. With 'silence', the server responds again once the call has finished. With
 * 'silence-and-close', the server stays unresponsive.
 */
export type Fault = 'close' | 'abort' | 'cut' | 'silence' | 'silence-and-close'

export type CallResult = PromiseSettledResult<unknown>

export interface Subject {
  call(signal: AbortSignal): PromiseLike<unknown>
  close(): PromiseLike<unknown>
  /** A call that shows that the subject works again after a fault. It is retried until it succeeds. Defaults to `call`. */
  again?(): PromiseLike<unknown>
  /**
   * Checks additional guarantees of the subject, such as "the lock is free". It runs last, and must connect to the
   * server directly instead of through the proxy.
   */
  check?(result: CallResult): PromiseLike<unknown> | undefined
}

export interface Scenario {
  /** The port on which the server listens. Omit it if the subject uses no server. */
  readonly port?: number
  /** Creates a new subject that connects to its server through this port and has short timeouts. No faults are injected during `open`. */
  open(port: number): PromiseLike<Subject> | Subject
  /**
   * Returns true for additional errors with which the call may reject. Headrace errors and the abort reason of the
   * signal are always allowed.
   */
  readonly mayThrow?: (error: unknown) => boolean
  /** True if a call after `close()` may succeed. For example, a closed cache still calls its loader. */
  readonly servesWhenClosed?: boolean
}

/** The maximum duration of any operation in these tests. The timeouts of all subjects are much shorter. */
const maxElapsedMs = 30_000
/**
 * The maximum number of steps at which each fault is injected. For a call with more steps, the tested steps are evenly
 * spaced, and the seed shifts them, so successive nightly runs reach all steps. HEADRACE_STEPS=all tests every step.
 */
const stepsMax: Record<Fault, number> = { 'close': 6, 'abort': 6, 'cut': 3, 'silence': 1, 'silence-and-close': 2 }

/**
 * Injects the fault at each step of the call, and returns the number of tested steps. At the first step where a check
 * fails, throws an error that names the step.
 */
export async function injectAtEveryStep(fault: Fault, scenario: Scenario): Promise<number> {
  const { steps } = await runAndCheckLeaks(fault, scenario, Number.POSITIVE_INFINITY)
  if (steps === 0) throw new Error(`The call has no step at which '${fault}' could be injected.`)
  const stride = process.env['HEADRACE_STEPS'] === 'all' ? 1 : Math.ceil(steps / stepsMax[fault])
  let injected = 0
  for (let step = testSeed % stride; step < steps; step += stride, injected += 1) await runAndCheckLeaks(fault, scenario, step)
  return injected
}

/**
 * Adds a caller-side timeout to the subject's call. Use it with the 'silence' fault for a call that correctly waits
 * longer than a test can, such as a call that must find out whether its commit succeeded.
 */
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
  // Inject the fault in a microtask, because the subject's code must not run inside a V8 promise hook.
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

/** Detects the timers and the unhandled errors that one run of a scenario leaves behind. */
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

  /**
   * Throws if an error was unhandled, or if a timer or a connection has leaked. A timer that fires soon and sets no new
   * timer is not a leak. An example is the timeout of a call that was in flight.
   */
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

/**
 * Returns true for a process-wide timer of Node.js, its `fetch` or Vitest. Such a timer is set by whichever code needs
 * it first, and is not a leak.
 */
function isRuntimeTimer(origin: Error): boolean {
  return /node:internal\/deps\/undici|node_modules\/(?:undici|vitest|@vitest)\/|\(node:(?:_http_server|internal\/http):/.test(
    origin.stack ?? '',
  )
}
