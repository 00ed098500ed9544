/**
 * The session that listens while somebody waits for messages or for a status.
 *
 *   none ── somebody watches ──> opening ──> listening ── lost ──> none
 *
 * What must hold: nobody waits for it for longer than one connection and one statement
 * may take. When it is lost, all who wait are woken, because notifications may have
 * been missed, and another one is opened.
 */
import type { ClientConfig } from 'pg'
import { postgresError } from '../../connections/postgres-errors.ts'
import { backoffMs, pause } from '../../std/backoff.ts'
import { detach } from '../../std/detach.ts'
import { HeadraceError } from '../../std/errors.ts'
import { insist } from '../../std/insist.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { within } from '../../std/within.ts'
import { destroySocket, driver } from './driver.ts'
import { queueChannel } from './sql.ts'

export interface ListenerOptions {
  /** Of the engine. */
  readonly life: Lifetime
  readonly timeoutMs: number
  readonly config: () => ClientConfig
}

const reconnectBaseMs = 50
const reconnectMaxMs = 1_000

export class Listener {
  readonly #options: ListenerOptions
  readonly #waiting = new Map<string, Set<() => void>>()
  /** Null from the moment in which its session ends. */
  #listening: Promise<void> | null = null

  constructor(options: ListenerOptions) {
    this.#options = options
    options.life.atClose(() => this.#wakeAll())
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
      await this.#listen()
    } catch (error) {
      stop()
      throw error
    }
    return stop
  }

  #listen(): Promise<void> {
    this.#options.life.check()
    this.#listening ??= this.#open()
    return this.#listening
  }

  async #open(): Promise<void> {
    const { life, timeoutMs, config } = this.#options
    let why: unknown = new Error('Connection terminated')
    const session = new Lifetime(() => postgresError('queue', why, 'connect'))
    const forget = life.atClose(() => session.end())
    session.atClose(() => {
      forget()
      this.#listening = null
    })
    try {
      const { Client } = await driver()
      session.check()
      const client = new Client(config())
      client.on('error', (error) => {
        why = error
        session.end()
      })
      client.on('end', () => session.end())
      client.on('notification', ({ payload = '' }) => this.#hear(payload))
      session.atClose(() => {
        client.end().catch(() => {})
        destroySocket(client)
      })
      await session.during(client.connect())
      await within(session.during(client.query(`listen ${queueChannel}`)), timeoutMs, () => {
        throw new HeadraceError('engine-timeout', `PostgreSQL did not answer LISTEN of the queue within ${timeoutMs} ms.`)
      })
      session.check()
    } catch (error) {
      session.end()
      life.check()
      throw postgresError('queue', error, 'connect')
    }
    session.atClose(() => detach(this.#listenAgain()))
  }

  /** As long as somebody waits, whatever the error: they look by themselves meanwhile, and the next `watch` hears it. */
  async #listenAgain(): Promise<void> {
    const { life } = this.#options
    const isWanted = (): boolean => this.#waiting.size > 0 && !life.isOver
    if (!isWanted()) return
    this.#wakeAll()
    await pause(backoffMs(0, reconnectBaseMs, reconnectMaxMs), life.signal)
    const how = { passes: isWanted, signal: life.signal, baseMs: reconnectBaseMs, maxMs: reconnectMaxMs }
    await insist(() => (isWanted() ? this.#listen() : undefined), how).catch(() => {})
    this.#wakeAll()
  }

  #hear(payload: string): void {
    if (payload.endsWith(' *')) {
      const topic = payload.slice(0, -1)
      for (const [place, waiting] of this.#waiting) if (place.startsWith(topic)) for (const wake of waiting) wake()
      return
    }
    for (const wake of this.#waiting.get(payload) ?? []) wake()
  }

  #wakeAll(): void {
    for (const waiting of this.#waiting.values()) for (const wake of waiting) wake()
  }
}
