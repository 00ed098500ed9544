/** A semaphore within one process: so many callers work at once, and the others wait, first come, first served. */
export class Permits {
  readonly #max: number
  readonly #line = new Set<() => void>()
  #taken = 0

  constructor(max: number) {
    this.#max = max
  }

  get taken(): number {
    return this.#taken
  }

  get waiting(): number {
    return this.#line.size
  }

  /** True when it is the caller's turn at once. */
  takeNow(): boolean {
    if (this.#taken >= this.#max) return false
    this.#taken += 1
    return true
  }

  /** Resolves with true when it is the caller's turn, false when the signal came first. */
  take(signal?: AbortSignal): Promise<boolean> {
    if (signal?.aborted === true) return Promise.resolve(false)
    if (this.takeNow()) return Promise.resolve(true)
    return new Promise((resolve) => {
      const go = (): void => {
        signal?.removeEventListener('abort', leave)
        resolve(true)
      }
      const leave = (): void => {
        this.#line.delete(go)
        resolve(false)
      }
      signal?.addEventListener('abort', leave, { once: true })
      this.#line.add(go)
    })
  }

  give(): void {
    // Every commit comes through here, so the common case allocates no iterator.
    const next = this.#line.size === 0 ? undefined : this.#line.values().next().value
    if (next === undefined) {
      this.#taken -= 1
      return
    }
    this.#line.delete(next)
    next()
  }

  async use<T>(run: () => Promise<T>): Promise<T> {
    if (!this.takeNow()) await this.take()
    try {
      return await run()
    } finally {
      this.give()
    }
  }
}

/** Permits for each of a few names, so that a database or service that hangs takes only its own. */
export class PermitsByName {
  readonly #max: number
  readonly #byName = new Map<string, Permits>()

  constructor(max: number) {
    this.#max = max
  }

  of(name: string): Permits {
    let permits = this.#byName.get(name)
    if (permits === undefined) {
      permits = new Permits(this.#max)
      this.#byName.set(name, permits)
    }
    return permits
  }
}
