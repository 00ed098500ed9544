/**
 * Batches the three requests that consumers repeat even when idle: reading how a group's partitions are shared,
 * extending a lease, and checking for a missed notification. The consumers' timers are aligned
 * (`std/async/aligned-timer.ts`), so one statement of each kind serves all topics of the engine (`polling-sql.ts`).
 *
 * Invariant: a problem with one lease does not affect the other leases. A shared statement never waits for a locked row
 * or for the previous statement. If a shared statement fails, each lease sends a separate statement.
 */
import { pause } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { untilNextTickMs } from '../../../std/async/aligned-timer.ts'
import type { Sharing } from '../contract.ts'
import type { QueueClient, QueueRow } from './client.ts'

export interface LeaseKey {
  readonly topic: number
  /** The name of the consumer group. */
  readonly name: string
  readonly partition: number
  readonly epoch: number
}

type BatchedQuery = (request: object) => Promise<QueueRow | undefined>

/** Timers that are aligned to the same tick fire within this window, so their polls share one statement. */
const batchWindowMs = 5
const statementRequestsMax = 2_048
/** How often waiting `take` calls poll in case they have missed a notification. */
const pollIntervalMs = 1_000
/** Each extension that waits for a row lock occupies a connection. Further extensions retry after `lockedPauseMs`. */
const lockWaitersMax = 2
const lockedPauseMs = 20

export class Poller {
  readonly #client: QueueClient
  readonly #sharing: BatchedQuery
  readonly #extend: BatchedQuery
  readonly #takable: BatchedQuery
  /** Maps the wake-up callback of each waiting `take` call to its poll request. */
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

  /** Returns false if the lease has ended. `extendAlone` is the fallback, which waits for the row lock. */
  async extend(lease: LeaseKey, ttlMs: number, extendAlone: () => Promise<boolean>): Promise<boolean> {
    const { timeoutMs, lifetime } = this.#client
    for (const deadline = performance.now() + timeoutMs; performance.now() < deadline; await pause(lockedPauseMs, lifetime.signal)) {
      const state = (await this.#extend({ ...lease, ttl: ttlMs }).catch(() => undefined))?.['state']
      if (state !== 'locked') return state === 'extended' || extendAlone()
      if (this.#lockWaiters >= lockWaitersMax) continue
      // The row of a busy partition may be locked at every attempt. Only waiting guarantees that the extension gets the lock.
      this.#lockWaiters += 1
      return extendAlone().finally(() => {
        this.#lockWaiters -= 1
      })
    }
    throw new HeadraceError('engine-timeout', `PostgreSQL kept the lease of partition ${lease.partition} locked for ${timeoutMs} ms.`)
  }

  /**
   * Calls `wake` when there may be messages after the position `taken`, even if no notification arrives. Returns a
   * function that stops the polling.
   */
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

  /** Returns a query function that combines all requests made within `batchWindowMs` into one statement. */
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
