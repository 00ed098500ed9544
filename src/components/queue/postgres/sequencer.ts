/**
 * To sequence a message is to assign it a position in its partition's delivery order. Delayed messages are sequenced
 * after their delay has passed, and messages from users' transactions after their commit. Normally the next call that
 * fetches or appends messages sequences them, a thousand at a time.
 *
 * This file contains the calls that need all such messages to be sequenced. Each chunk of messages is sequenced in a
 * separate transaction, so a timeout does not undo the progress.
 */
import { detach } from '../../../std/async/detach.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { QueueClient, QueueRow } from './client.ts'

const backgroundPauseMs = 250

export class Sequencer {
  readonly #client: QueueClient
  readonly #topic: number
  #nextBackgroundAt = 0

  constructor(client: QueueClient, topic: number) {
    this.#client = client
    this.#topic = topic
  }

  /**
   * The statement returns no row if its messages would overtake older messages that are due but not sequenced. This
   * method then sequences those messages and retries.
   */
  async append(text: string, values: readonly unknown[], partitions: readonly number[]): Promise<QueueRow[]> {
    const deadline = performance.now() + this.#client.timeoutMs
    for (let attempts = 1; ; attempts++) {
      const { rows } = await this.#client.query(text, values)
      if (rows.length > 0) return rows
      // No row may also mean that row-level security hides the partition.
      if (attempts === 2) await this.#client.checkRowSecurity()
      await this.sequenceDue(partitions, deadline)
    }
  }

  /** Null stands for all partitions. Throws 'engine-timeout' when the deadline has passed. */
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
   * Called after a publish in a user's transaction. While no consumer is running, nothing else would add such messages
   * to the counters that enforce a partition's size limit.
   */
  sequenceInBackground(): void {
    if (performance.now() < this.#nextBackgroundAt) return
    this.#nextBackgroundAt = Number.POSITIVE_INFINITY
    const onSettled = (): void => {
      this.#nextBackgroundAt = performance.now() + backgroundPauseMs
    }
    // Ignore a failure. The next publish, append or fetch sequences the remaining messages.
    detach(this.sequenceDue(null).then(onSettled, onSettled))
  }
}
