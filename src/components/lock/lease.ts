/** A time-limited lock on one key, or on several keys that are held together. */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Fenceable } from './contract.ts'
import type { HeldLock } from './held-lock.ts'

export interface Lease extends Fenceable, AsyncDisposable {
  /** The locked keys, in the order in which they were acquired. */
  readonly keys: readonly string[]
  /** The fencing token of the first key. Most leases have only one key. */
  readonly token: number
  /** The fencing token of each key. Pass the tokens to the fence of every database that you write to under this lease. */
  readonly tokens: ReadonlyMap<string, number>
  /** Aborts with a 'lease-lost' error when the lease is lost, before another caller can acquire one of its keys. */
  readonly signal: AbortSignal
  /** False once the lease is released, is lost, or may have expired. Check this property before each step of a long task. */
  readonly held: boolean
  /** The time until the lease expires unless it is extended, in milliseconds. */
  readonly remainingMs: number
  /** Throws 'lease-lost' unless the lease is held. */
  assertHeld(): void
  /**
   * Extends the lease immediately, so that it lasts `ttlMs` from now. By default, the lease is also extended
   * automatically. Rejects with 'lease-lost' if the lease has ended.
   */
  extend(ttlMs?: number): Promise<void>
  /**
   * Releases all keys. Resolves to true if they were held until this call. Never rejects: if the engine cannot be
   * reached, the lease is left to expire.
   */
  release(): Promise<boolean>
}

export class MultiKeyLease implements Lease {
  readonly keys: readonly string[]
  readonly token: number
  readonly tokens: ReadonlyMap<string, number>
  readonly #locks: readonly HeldLock[]
  #controller: AbortController | null = null
  #lostError: HeadraceError | null = null
  #released: Promise<boolean> | null = null

  constructor(locks: readonly HeldLock[]) {
    this.#locks = locks
    this.keys = locks.map((lock) => lock.key)
    this.tokens = new Map(locks.map((lock) => [lock.key, lock.token]))
    this.token = (locks[0] as HeldLock).token
    for (const lock of locks) lock.onLost = this.#onLost
  }

  get signal(): AbortSignal {
    if (this.#controller === null) {
      this.#controller = new AbortController()
      if (this.#lostError !== null) this.#controller.abort(this.#lostError)
    }
    return this.#controller.signal
  }

  get held(): boolean {
    return this.#released === null && this.#locks.every((lock) => lock.held)
  }

  get lost(): HeadraceError | null {
    return this.#lostError
  }

  get remainingMs(): number {
    return this.#released === null ? Math.min(...this.#locks.map((lock) => lock.remainingMs)) : 0
  }

  assertHeld(): void {
    if (this.held) return
    const reason = this.#released === null ? 'it may have expired' : 'it was released'
    throw (
      this.#lostError ??
      new HeadraceError('lease-lost', `The lease of ${this.keys.map((key) => JSON.stringify(key)).join(', ')} is not held: ${reason}.`)
    )
  }

  async extend(ttlMs?: number): Promise<void> {
    if (this.#released !== null) this.assertHeld()
    await Promise.all(this.#locks.map((lock) => lock.extend(ttlMs)))
  }

  release(): Promise<boolean> {
    this.#released ??= this.#locks.length === 1 ? (this.#locks[0] as HeldLock).release() : this.#releaseAll()
    return this.#released
  }

  async #releaseAll(): Promise<boolean> {
    const results = await Promise.all([...this.#locks].reverse().map((lock) => lock.release()))
    return results.every((held) => held)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release()
  }

  #onLost = (reason: HeadraceError): void => {
    this.#lostError ??= reason
    this.#controller?.abort(this.#lostError)
  }
}

/**
 * The lease that a holder receives when it acquires the same key again. It shares the outer lease, and only releasing
 * the outer lease frees the key.
 */
export class NestedLease implements Lease {
  readonly #outer: MultiKeyLease
  #released = false

  constructor(outer: MultiKeyLease) {
    this.#outer = outer
  }

  get keys(): readonly string[] {
    return this.#outer.keys
  }

  get token(): number {
    return this.#outer.token
  }

  get tokens(): ReadonlyMap<string, number> {
    return this.#outer.tokens
  }

  get signal(): AbortSignal {
    return this.#outer.signal
  }

  get held(): boolean {
    return !this.#released && this.#outer.held
  }

  get lost(): HeadraceError | null {
    return this.#outer.lost
  }

  get remainingMs(): number {
    return this.#released ? 0 : this.#outer.remainingMs
  }

  assertHeld(): void {
    if (this.#released) throw new HeadraceError('lease-lost', 'This nested lease was released.')
    this.#outer.assertHeld()
  }

  async extend(ttlMs?: number): Promise<void> {
    this.assertHeld()
    await this.#outer.extend(ttlMs)
  }

  release(): Promise<boolean> {
    const held = this.held
    this.#released = true
    return Promise.resolve(held)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release()
  }
}
