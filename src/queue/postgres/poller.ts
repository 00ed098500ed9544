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
import { untilNextTickMs } from '../../std/async/aligned-timer.ts'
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

type BatchedQuery = (request: object) => Promise<QueueRow | undefined>

/** How far apart the timers of one beat fire, in milliseconds. */
const batchWindowMs = 5
const statementRequestsMax = 2_048
/** How long waiting takes trust that they are notified, in milliseconds. */
const pollIntervalMs = 1_000
/** Extensions that wait for a locked row, each on a connection. The others ask again after `lockedPauseMs`. */
const lockWaitersMax = 2
const lockedPauseMs = 20

export class Poller {
  readonly #client: QueueClient
  readonly #sharing: BatchedQuery
  readonly #extend: BatchedQuery
  readonly #takable: BatchedQuery
  /** The takes that wait: what wakes each, and its question. */
  readonly #waitingTakes = new Map<() => void, object>()
  #cancelPoll = (): void => {}
  #lockWaiters = 0

  constructor(client: QueueClient) {
    this.#client = client
    this.#sharing = this.#batched((requests) => client.read(client.statements.sharing, [requests]))
    this.#extend = this.#batched((requests) => client.query(client.statements.extendAll, [requests]))
    this.#takable = this.#batched(async (requests) => {
      await client.checkRowSecurityIfDue()
      return client.read(client.statements.takable, [requests])
    })
  }

  async sharing(topic: number, group: string): Promise<Sharing> {
    const row = await this.#sharing({ topic, name: group })
    return { consumers: Number(row?.['consumers']), free: JSON.parse(String(row?.['free'])) as number[] }
  }

  /** False when the lease is over. `extendAlone` extends only this lease, and waits for its row. */
  async extend(lease: LeaseKey, ttlMs: number, extendAlone: () => Promise<boolean>): Promise<boolean> {
    const { timeoutMs, lifetime } = this.#client
    for (const deadline = performance.now() + timeoutMs; performance.now() < deadline; await pause(lockedPauseMs, lifetime.signal)) {
      const state = (await this.#extend({ ...lease, ttl: ttlMs }).catch(() => undefined))?.['state']
      if (state !== 'locked') return state === 'extended' || extendAlone()
      if (this.#lockWaiters >= lockWaitersMax) continue
      // The row of a busy partition may be locked at every look: only waiting in line is sure to get it.
      this.#lockWaiters += 1
      return extendAlone().finally(() => {
        this.#lockWaiters -= 1
      })
    }
    throw new HeadraceError('engine-timeout', `PostgreSQL kept the lease of partition ${lease.partition} locked for ${timeoutMs} ms.`)
  }

  /** Calls `wake` when a take after the position `taken` may find something, notified or not. Returns the way to stop. */
  watch(lease: LeaseKey, taken: number, wake: () => void): () => void {
    if (this.#waitingTakes.size === 0) this.#schedulePoll()
    this.#waitingTakes.set(wake, { ...lease, taken, within: pollIntervalMs })
    return () => {
      this.#waitingTakes.delete(wake)
      if (this.#waitingTakes.size === 0) this.#cancelPoll()
    }
  }

  #schedulePoll(): void {
    this.#cancelPoll = this.#client.lifetime.after(untilNextTickMs(pollIntervalMs), 'idle', () => {
      this.#schedulePoll()
      for (const [wake, request] of this.#waitingTakes) detach(this.#takable(request).then((row) => row !== undefined && wake(), wake))
    })
  }

  /** Questions that come within `batchWindowMs` share a statement. */
  #batched(send: (requests: string) => Promise<{ readonly rows: readonly QueueRow[] }>): BatchedQuery {
    let batch: { readonly requests: object[]; readonly results: Promise<Map<number, QueueRow>> } | null = null
    const execute = async (requests: readonly object[]): Promise<Map<number, QueueRow>> => {
      await pause(batchWindowMs, this.#client.lifetime.signal)
      if (batch?.requests === requests) batch = null
      const { rows } = await send(JSON.stringify(requests))
      return new Map(rows.map((row) => [Number(row['ord']), row]))
    }
    return async (request) => {
      if (batch === null || batch.requests.length === statementRequestsMax) {
        const requests: object[] = []
        batch = { requests, results: execute(requests) }
      }
      const ord = batch.requests.push(request)
      return (await batch.results).get(ord)
    }
  }
}
