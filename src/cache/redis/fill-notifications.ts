/**
 * Who in this process waits for a key that another loads. A fill tells each
 * client that waits, on its own channel; lost messages cost at most one lease.
 */
import type { RedisConnection } from '../../connections/redis/connection.ts'
import { RedisSubscription } from '../../connections/redis/subscription.ts'
import { Wakeup } from '../../std/async/wakeup.ts'

/** How long to wait before looking again while nothing can be heard. */
const pollIntervalMs = 50

/** Announced before the store is asked, so that a push which overtakes the answer is not lost. */
export interface Waiter {
  /** Resolves at the push, or after `forMs`; never rejects. */
  wait(forMs: number, signal?: AbortSignal): Promise<void>
  unregister(): void
}

export class FillNotifications {
  readonly #connection: RedisConnection
  readonly #channel: string
  readonly #waiters = new Map<string, Set<Wakeup>>()
  #subscription: RedisSubscription | null = null
  #firstAttempt: Promise<void> | null = null

  constructor(connection: RedisConnection, channel: string) {
    this.#connection = connection
    this.#channel = channel
  }

  /** Waits for the first try to listen, however that ends: a client that cannot listen looks again instead. */
  ready(): Promise<void> {
    this.#subscription ??= new RedisSubscription(this.#connection, 'listening for cache fills', [this.#channel], {
      message: (_channel, key) => this.#wakeWaiters(key),
      onLost: () => {
        for (const key of this.#waiters.keys()) this.#wakeWaiters(key)
      },
    })
    this.#firstAttempt ??= this.#subscription.ready().catch(() => {})
    return this.#firstAttempt
  }

  register(key: string): Waiter {
    const wakeup = new Wakeup()
    const isListening = this.#subscription?.isListening === true
    const waiters = this.#waiters.get(key) ?? new Set()
    this.#waiters.set(key, waiters)
    waiters.add(wakeup)
    const unregister = (): void => {
      waiters.delete(wakeup)
      if (waiters.size === 0 && this.#waiters.get(key) === waiters) this.#waiters.delete(key)
    }
    const wait = async (forMs: number, signal?: AbortSignal): Promise<void> => {
      // Each early refresh that meets another one comes here with 0: that needs no timer.
      if (forMs > 0) await wakeup.wait({ signal, ms: isListening ? forMs : Math.min(forMs, pollIntervalMs) })
      unregister()
    }
    return { unregister, wait }
  }

  #wakeWaiters(key: string): void {
    for (const wakeup of this.#waiters.get(key) ?? []) wakeup.wake()
  }
}
