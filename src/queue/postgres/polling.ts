/**
 * What consumers ask again and again, also while nothing happens: how a group is shared, that a
 * lease goes on, and whether a notification was missed. Each of the three is one statement for all
 * topics of the engine (`polling-sql.ts`), since consumers ask at the same moments (`std/async/aligned-timer.ts`).
 *
 * What must hold: the trouble of one lease is not that of the others. No shared statement waits
 * for a locked row or for the statement before it. When one fails, each lease asks for itself.
 */
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { untilBeatMs } from '../../std/async/aligned-timer.ts'
import type { Sharing } from '../contract.ts'
import type { QueueClient, QueueRow } from './client.ts'

/** A lease, by the columns of its row. */
export interface LeaseKey {
  readonly topic: number
  /** Of the group. */
  readonly name: string
  readonly partition: number
  readonly epoch: number
}

type Ask = (question: object) => Promise<QueueRow | undefined>

/** How far apart the timers of one beat fire, in milliseconds. */
const gatherMs = 5
const statementQuestionsMax = 2_048
/** How long waiting takes trust that they are notified, in milliseconds. */
const trustMs = 1_000
/** Extensions that wait for a locked row, each on a connection. The others ask again after `lockedPauseMs`. */
const lockWaitersMax = 2
const lockedPauseMs = 20

export class Upkeep {
  readonly #client: QueueClient
  readonly #sharing: Ask
  readonly #extend: Ask
  readonly #takable: Ask
  /** The takes that wait: what wakes each, and its question. */
  readonly #takes = new Map<() => void, object>()
  #cancelLook = (): void => {}
  #lockWaiters = 0

  constructor(client: QueueClient) {
    this.#client = client
    this.#sharing = this.#gathered((questions) => client.read(client.calls.sharing, [questions]))
    this.#extend = this.#gathered((questions) => client.query(client.calls.extendAll, [questions]))
    this.#takable = this.#gathered(async (questions) => {
      await client.refuseHiddenWhenDue()
      return client.read(client.calls.takable, [questions])
    })
  }

  async sharing(topic: number, group: string): Promise<Sharing> {
    const row = await this.#sharing({ topic, name: group })
    return { consumers: Number(row?.['consumers']), free: JSON.parse(String(row?.['free'])) as number[] }
  }

  /** False when the lease is over. `alone` extends only this lease, and waits for its row. */
  async extend(lease: LeaseKey, ttlMs: number, alone: () => Promise<boolean>): Promise<boolean> {
    const { timeoutMs, life } = this.#client
    for (const deadline = performance.now() + timeoutMs; performance.now() < deadline; await pause(lockedPauseMs, life.signal)) {
      const state = (await this.#extend({ ...lease, ttl: ttlMs }).catch(() => undefined))?.['state']
      if (state !== 'locked') return state === 'extended' || alone()
      if (this.#lockWaiters >= lockWaitersMax) continue
      // The row of a busy partition may be locked at every look: only waiting in line is sure to get it.
      this.#lockWaiters += 1
      return alone().finally(() => {
        this.#lockWaiters -= 1
      })
    }
    throw new HeadraceError('engine-timeout', `PostgreSQL kept the lease of partition ${lease.partition} locked for ${timeoutMs} ms.`)
  }

  /** Calls `wake` when a take after the position `taken` may find something, notified or not. Returns the way to stop. */
  watch(lease: LeaseKey, taken: number, wake: () => void): () => void {
    if (this.#takes.size === 0) this.#lookAtNextBeat()
    this.#takes.set(wake, { ...lease, taken, within: trustMs })
    return () => {
      this.#takes.delete(wake)
      if (this.#takes.size === 0) this.#cancelLook()
    }
  }

  #lookAtNextBeat(): void {
    this.#cancelLook = this.#client.life.after(untilBeatMs(trustMs), 'idle', () => {
      this.#lookAtNextBeat()
      for (const [wake, question] of this.#takes) detach(this.#takable(question).then((row) => row !== undefined && wake(), wake))
    })
  }

  /** Questions that come within `gatherMs` share a statement. */
  #gathered(send: (questions: string) => Promise<{ readonly rows: readonly QueueRow[] }>): Ask {
    let open: { readonly questions: object[]; readonly answers: Promise<Map<number, QueueRow>> } | null = null
    const answer = async (questions: readonly object[]): Promise<Map<number, QueueRow>> => {
      await pause(gatherMs, this.#client.life.signal)
      if (open?.questions === questions) open = null
      const { rows } = await send(JSON.stringify(questions))
      return new Map(rows.map((row) => [Number(row['ord']), row]))
    }
    return async (question) => {
      if (open === null || open.questions.length === statementQuestionsMax) {
        const questions: object[] = []
        open = { questions, answers: answer(questions) }
      }
      const ord = open.questions.push(question)
      return (await open.answers).get(ord)
    }
  }
}
