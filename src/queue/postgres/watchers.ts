/**
 * Who waits for messages or for a status, and is woken by notifications. The session
 * that listens is opened for the first of them.
 *
 * What must hold: when notifications may have been missed, all are woken.
 */
import { PostgresListener } from '../../connections/postgres/listener.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { queueChannel } from './sql.ts'

export class Watchers {
  readonly #listener: PostgresListener
  readonly #waiting = new Map<string, Set<() => void>>()

  /** `life` is that of the engine. */
  constructor(life: Lifetime, timeoutMs: number, take: () => Promise<PostgresConnection>) {
    const wakeAll = (): void => {
      for (const waiting of this.#waiting.values()) for (const wake of waiting) wake()
    }
    this.#listener = new PostgresListener({
      life,
      timeoutMs,
      take,
      listen: async (send) => {
        await send(`listen ${queueChannel}`)
      },
      hear: (payload) => this.#hear(payload),
      isWanted: () => this.#waiting.size > 0,
      lost: wakeAll,
      gap: wakeAll,
    })
    life.atClose(wakeAll)
  }

  /** Calls back when there may be something new at a place, as the functions of the queue notify it, or notifications may have been missed; returns the way to stop. */
  async watch(place: string, wake: () => void): Promise<() => void> {
    const waiting = this.#waiting.get(place) ?? new Set()
    this.#waiting.set(place, waiting.add(wake))
    const stop = (): void => {
      waiting.delete(wake)
      if (waiting.size === 0 && this.#waiting.get(place) === waiting) this.#waiting.delete(place)
    }
    try {
      await this.#listener.ready()
    } catch (error) {
      stop()
      throw error
    }
    return stop
  }

  #hear(payload: string): void {
    if (payload.endsWith(' *')) {
      const topic = payload.slice(0, -1)
      for (const [place, waiting] of this.#waiting) if (place.startsWith(topic)) for (const wake of waiting) wake()
      return
    }
    for (const wake of this.#waiting.get(payload) ?? []) wake()
  }
}
