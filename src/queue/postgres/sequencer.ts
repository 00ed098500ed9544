/**
 * Messages that are due, and those of users' transactions, get their place in the order from
 * whoever takes or appends next, a thousand at a time. Here are the calls that need all of
 * them placed. Each step is a transaction of its own: what it did stays when the time is up.
 */
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { QueueClient, QueueRow } from './client.ts'

/** Between two placings that nobody waits for, in milliseconds. */
const backgroundPauseMs = 250

export class Sequencer {
  readonly #client: QueueClient
  readonly #topic: number
  #nextBackgroundAt = 0

  constructor(client: QueueClient, topic: number) {
    this.#client = client
    this.#topic = topic
  }

  /** Sends a statement that appends, and that gives no row while it would pass messages that are due. */
  async append(text: string, values: readonly unknown[], partitions: readonly number[]): Promise<QueueRow[]> {
    const deadline = performance.now() + this.#client.timeoutMs
    for (let attempts = 1; ; attempts++) {
      const { rows } = await this.#client.query(text, values)
      if (rows.length > 0) return rows
      // Neither does it give one when the partition is hidden.
      if (attempts === 2) await this.#client.checkRowSecurity()
      await this.sequenceDue(partitions, deadline)
    }
  }

  /** Null for all partitions. Throws 'engine-timeout' at the deadline. */
  async sequenceDue(partitions: readonly number[] | null, deadline = performance.now() + this.#client.timeoutMs): Promise<void> {
    while (performance.now() < deadline) {
      const { rows } = await this.#client.query(this.#client.statements.promote, [this.#topic, partitions])
      if (!rows.some((row) => row['more'] === true)) return
    }
    throw new HeadraceError(
      'engine-timeout',
      `PostgreSQL did not finish ordering the due messages within ${this.#client.timeoutMs} ms. Try again: the next call continues where this call stopped.`,
    )
  }

  /**
   * After a publish in a user's transaction: while no consumer runs, nobody else would bring
   * those that are committed into the counters that bound a partition. Nobody waits for it.
   */
  sequenceInBackground(): void {
    if (performance.now() < this.#nextBackgroundAt) return
    this.#nextBackgroundAt = Number.POSITIVE_INFINITY
    const onSettled = (): void => {
      this.#nextBackgroundAt = performance.now() + backgroundPauseMs
    }
    // The next publish, append or take makes up for one that fails.
    detach(this.sequenceDue(null).then(onSettled, onSettled))
  }
}
