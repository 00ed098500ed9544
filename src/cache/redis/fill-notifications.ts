/**
 * Who in this process waits for a key that another loads. A fill tells each
 * client that waits, on its own channel; lost messages cost at most one lease.
 */
import type { RedisConnection } from '../../connections/redis/connection.ts'
import { RedisSubscription } from '../../connections/redis/subscription.ts'
import { Wakeup } from '../../std/async/wakeup.ts'

/** How long to wait before looking again while nothing can be heard. */
const deafPauseMs = 50

/** Announced before the store is asked, so that a push which overtakes the answer is not lost. */
export interface Waiter {
  /** Resolves at the push, or after `forMs`; never rejects. */
  wait(forMs: number, signal?: AbortSignal): Promise<void>
  leave(): void
}

export class CachePushes {
  readonly #connection: RedisConnection
  readonly #channel: string
  readonly #waiters = new Map<string, Set<Wakeup>>()
  #subscription: RedisSubscription | null = null
  #firstTry: Promise<void> | null = null

  constructor(connection: RedisConnection, channel: string) {
    this.#connection = connection
    this.#channel = channel
  }

  /** Waits for the first try to listen, however that ends: a client that cannot listen looks again instead. */
  ready(): Promise<void> {
    this.#subscription ??= new RedisSubscription(this.#connection, 'listening for cache fills', [this.#channel], {
      message: (_channel, key) => this.#push(key),
      deaf: () => {
        for (const key of this.#waiters.keys()) this.#push(key)
      },
    })
    this.#firstTry ??= this.#subscription.ready().catch(() => {})
    return this.#firstTry
  }

  announce(key: string): Waiter {
    const push = new Wakeup()
    const isHeard = this.#subscription?.isListening === true
    const waiters = this.#waiters.get(key) ?? new Set()
    this.#waiters.set(key, waiters)
    waiters.add(push)
    const leave = (): void => {
      waiters.delete(push)
      if (waiters.size === 0 && this.#waiters.get(key) === waiters) this.#waiters.delete(key)
    }
    const wait = async (forMs: number, signal?: AbortSignal): Promise<void> => {
      // Each early refresh that meets another one comes here with 0: that needs no timer.
      if (forMs > 0) await push.wait({ signal, ms: isHeard ? forMs : Math.min(forMs, deafPauseMs) })
      leave()
    }
    return { leave, wait }
  }

  #push(key: string): void {
    for (const push of this.#waiters.get(key) ?? []) push.wake()
  }
}
