/**
 * Wraps one shared store with a timeout and a circuit breaker. A call either returns its result in time, or returns
 * null to indicate that the store is unavailable. A call never rejects.
 */
import type { CacheStore } from '../contract.ts'
import { notify } from '../../../std/diagnostics.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { detach } from '../../../std/async/detach.ts'
import type { Release } from '../../../std/async/timeout.ts'
import type { CacheCore } from '../core.ts'
import type { TimedWait } from '../loading/deadlines.ts'

export class CircuitBreakerStore {
  readonly driver: CacheStore
  readonly #core: CacheCore
  readonly #breaker: CircuitBreaker
  readonly #onRecovered: () => void
  readonly #timeoutMs: number
  /** The error of the last call, or null if the last call succeeded. */
  lastError: unknown = null
  /** Set later than the start of the cache's shutdown, because a closing cache still releases its leases. */
  #isClosed = false

  constructor(driver: CacheStore, core: CacheCore, onRecovered: () => void) {
    this.driver = driver
    this.#core = core
    this.#onRecovered = onRecovered
    this.#timeoutMs = core.limits.storeTimeoutMs
    this.#breaker = new CircuitBreaker(core.limits.breakerFailures, core.limits.breakerPauseMs, core.now)
  }

  /** A result that arrives after the timeout is passed to `releaseLate`, which must not fail. */
  call<T>(run: (driver: CacheStore) => Promise<T>, releaseLate?: Release<T>): Promise<T | null> {
    if (this.#isClosed) return Promise.resolve(null)
    if (!this.#breaker.allowsCall()) {
      this.#core.stats.storeSkipped++
      return Promise.resolve(null)
    }
    return new Promise((resolve) => {
      const call: TimedWait = {
        over: false,
        late: () => {
          this.#recordFailure(new HeadraceError('cache-unavailable', `${this.driver.name} did not answer within ${this.#timeoutMs} ms.`))
          resolve(null)
        },
      }
      this.#core.deadlines.after(this.#timeoutMs, call)
      this.#invoke(run).then(
        (result) => {
          if (call.over) return detach(Promise.resolve(releaseLate?.(result)))
          call.over = true
          this.#recordSuccess()
          resolve(result)
        },
        (error: unknown) => {
          if (call.over) return
          call.over = true
          this.#recordFailure(error)
          resolve(null)
        },
      )
    })
  }

  close(): void {
    this.#isClosed = true
  }

  #invoke<T>(run: (driver: CacheStore) => Promise<T>): Promise<T> {
    try {
      return run(this.driver)
    } catch (error) {
      return Promise.reject(error)
    }
  }

  unavailableError(): HeadraceError {
    if (this.#isClosed) return new HeadraceError('cache-unavailable', `The cache was closed before ${this.driver.name} had answered.`)
    const { lastError } = this
    if (HeadraceError.is(lastError) && lastError.code === 'engine-refused') return lastError
    return new HeadraceError(
      'cache-unavailable',
      `The cache store ${this.driver.name} does not answer${lastError === null ? '' : `: ${errorMessage(lastError)}`}.`,
      { cause: lastError },
    )
  }

  #recordSuccess(): void {
    this.lastError = null
    if (!this.#breaker.recordSuccess()) return
    notify(this.#core.name, 'info', `The cache store ${this.driver.name} is available again.`)
    this.#onRecovered()
  }

  #recordFailure(error: unknown): void {
    if (this.#isClosed) return
    this.lastError = error
    this.#core.stats.storeErrors++
    if (!this.#breaker.recordFailure()) return
    notify(
      this.#core.name,
      'warn',
      `The cache store ${this.driver.name} does not answer, so reads go to the database until the store is available again: ${errorMessage(error)}`,
    )
  }
}

/**
 * Suspends calls to a store that does not respond.
 *
 * - Closed: all calls are allowed. After `failuresMax` consecutive failures, the breaker opens.
 * - Open: no call is allowed for `pauseMs`. Then the breaker is half open.
 * - Half open: one probe call is allowed. Its success closes the breaker, and its failure opens the breaker again.
 */
export class CircuitBreaker {
  readonly #failuresMax: number
  readonly #pauseMs: number
  readonly #now: () => number
  #failures = 0
  #openUntil = 0
  #probing = false

  constructor(failuresMax: number, pauseMs: number, now: () => number) {
    this.#failuresMax = failuresMax
    this.#pauseMs = pauseMs
    this.#now = now
  }

  get isOpen(): boolean {
    return this.#failures >= this.#failuresMax
  }

  /** After a result of true, the caller must call either `recordSuccess` or `recordFailure` once. */
  allowsCall(): boolean {
    if (!this.isOpen) return true
    if (this.#probing || this.#now() < this.#openUntil) return false
    this.#probing = true
    return true
  }

  /** Returns true if this success closed the circuit breaker. */
  recordSuccess(): boolean {
    const wasOpen = this.isOpen
    this.#failures = 0
    this.#probing = false
    return wasOpen
  }

  /** Returns true if this failure opened the circuit breaker. */
  recordFailure(): boolean {
    const wasOpen = this.isOpen
    this.#failures++
    this.#probing = false
    if (this.isOpen) this.#openUntil = this.#now() + this.#pauseMs
    return this.isOpen && !wasOpen
  }
}
