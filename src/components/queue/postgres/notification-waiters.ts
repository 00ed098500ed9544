/**
 * Tracks the callers that are waiting for messages or for a status, and wakes them when PostgreSQL sends a
 * notification. The listening session is opened when the first caller starts to wait.
 *
 * Invariant: if notifications may have been missed, all waiting callers are woken.
 */
import { type DeliveryTest, PostgresListener } from '../../../connections/postgres/listener.ts'
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'
import { queueChannel } from './sql.ts'

export class NotificationWaiters {
  readonly #listener: PostgresListener
  readonly #waiting = new Map<string, Set<() => void>>()

  /** `lifetime` is the lifetime of the queue engine. */
  constructor(
    lifetime: Lifetime,
    timeoutMs: number,
    acquireConnection: () => Promise<PostgresConnection>,
    delivery?: Omit<DeliveryTest, 'consequence'>,
  ) {
    const wakeAll = (): void => {
      for (const waiting of this.#waiting.values()) for (const wake of waiting) wake()
    }
    this.#listener = new PostgresListener({
      lifetime,
      timeoutMs,
      acquire: acquireConnection,
      listen: async (sendInSession) => {
        await sendInSession(`listen ${queueChannel}`)
      },
      onNotification: (payload) => this.#onNotification(payload),
      delivery: delivery && { ...delivery, consequence: 'A waiting consumer of postgresQueue gets a message up to a second late' },
      isWanted: () => this.#waiting.size > 0,
      onLost: wakeAll,
      onReconnected: wakeAll,
    })
    lifetime.onClose(wakeAll)
  }

  /** Calls `wake` for each notification with `watchKey`. Returns a function that unsubscribes. */
  async watch(watchKey: string, wake: () => void): Promise<() => void> {
    const waiting = this.#waiting.get(watchKey) ?? new Set()
    this.#waiting.set(watchKey, waiting.add(wake))
    const stop = (): void => {
      waiting.delete(wake)
      if (waiting.size === 0 && this.#waiting.get(watchKey) === waiting) this.#waiting.delete(watchKey)
    }
    try {
      await this.#listener.ready()
    } catch (error) {
      stop()
      throw error
    }
    return stop
  }

  #onNotification(payload: string): void {
    if (payload.endsWith(' *')) {
      const topic = payload.slice(0, -1)
      for (const [watchKey, waiting] of this.#waiting) if (watchKey.startsWith(topic)) for (const wake of waiting) wake()
      return
    }
    for (const wake of this.#waiting.get(payload) ?? []) wake()
  }
}
