/** An in-process semaphore. At most `max` callers hold a permit at the same time, and further callers wait in arrival order. */
export class Semaphore {
  readonly #max: number
  readonly #waiters = new Set<() => void>()
  #acquired = 0

  constructor(max: number) {
    this.#max = max
  }

  get acquired(): number {
    return this.#acquired
  }

  get waiting(): number {
    return this.#waiters.size
  }

  tryAcquire(): boolean {
    if (this.#acquired >= this.#max) return false
    this.#acquired += 1
    return true
  }

  /** Resolves with false if the signal aborts first. */
  acquire(signal?: AbortSignal): Promise<boolean> {
    if (signal?.aborted === true) return Promise.resolve(false)
    if (this.tryAcquire()) return Promise.resolve(true)
    return new Promise((resolve) => {
      const grant = (): void => {
        signal?.removeEventListener('abort', onAbort)
        resolve(true)
      }
      const onAbort = (): void => {
        this.#waiters.delete(grant)
        resolve(false)
      }
      signal?.addEventListener('abort', onAbort, { once: true })
      this.#waiters.add(grant)
    })
  }

  release(): void {
    // Avoid allocating an iterator in the common case of no waiters, because every commit calls this method.
    const next = this.#waiters.size === 0 ? undefined : this.#waiters.values().next().value
    if (next === undefined) {
      this.#acquired -= 1
      return
    }
    this.#waiters.delete(next)
    next()
  }

  async use<T>(run: () => Promise<T>): Promise<T> {
    if (!this.tryAcquire()) await this.acquire()
    try {
      return await run()
    } finally {
      this.release()
    }
  }
}

/** A separate semaphore for each of a few names, so that a database or service that hangs can use up only its own permits. */
export class SemaphoresByName {
  readonly #max: number
  readonly #byName = new Map<string, Semaphore>()

  constructor(max: number) {
    this.#max = max
  }

  of(name: string): Semaphore {
    return this.#byName.getOrInsertComputed(name, () => new Semaphore(this.#max))
  }
}
