/**
 * Tracks the callers in this process that wait for a key that another client is loading. When the key is filled, Redis
 * notifies each waiting client on that client's own channel. A lost notification delays a caller by at most the
 * duration of one lease.
 */
import type { RedisConnection } from '../../../connections/redis/connection.ts'
import { RedisSubscription } from '../../../connections/redis/subscription.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'

/** Applies while this client is not subscribed. */
const pollIntervalMs = 50

/** A waiter is registered before it asks for the lease, so that a notification that overtakes the response is not lost. */
export interface Waiter {
  /** Resolves when the notification arrives, or after `forMs`. Never rejects. */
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

  /** Waits for the first attempt to subscribe, whether it succeeds or fails. A client that cannot subscribe polls instead. */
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
    const waiters = this.#waiters.getOrInsertComputed(key, () => new Set())
    waiters.add(wakeup)
    const unregister = (): void => {
      waiters.delete(wakeup)
      if (waiters.size === 0 && this.#waiters.get(key) === waiters) this.#waiters.delete(key)
    }
    const wait = async (forMs: number, signal?: AbortSignal): Promise<void> => {
      // Avoid a timer for 0 ms, which is how long an early refresh waits if another client is already loading the key.
      if (forMs > 0) await wakeup.wait({ signal, ms: isListening ? forMs : Math.min(forMs, pollIntervalMs) })
      unregister()
    }
    return { unregister, wait }
  }

  #wakeWaiters(key: string): void {
    for (const wakeup of this.#waiters.get(key) ?? []) wakeup.wake()
  }
}
