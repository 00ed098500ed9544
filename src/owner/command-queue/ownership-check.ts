/**
 * Checks that this node still owns home. An owner that gets no response from home, or that was paused, may have been
 * replaced without knowing it. The databases refuse the writes of a replaced owner, but the command queue cannot. Two
 * rules follow:
 *
 * - A command from another node is published only after home has confirmed that there is no other owner. That node also
 *   sends the command to the new owner, which may already have refused it.
 * - The partitions are released when home has been unresponsive for about as long as a standby waits before it takes
 *   over. Otherwise the next owner would receive no messages.
 *
 * Home may be responsive although the heartbeats do not reach it, for example when the server accepts no more sessions.
 * The owner then keeps its partitions as long as it commits batches, or a writable session shows that home still names
 * it as the owner.
 */
import type { Home } from '../../home/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { CommandPartition } from './command-partition.ts'

const pollMs = 250
/** Home counts as unresponsive after this many polls without a response. */
const missedMax = 8
/** The timeout of the query for the owner that is sent in addition to the heartbeats. */
const readMsMax = 1_000

export class OwnershipCheck {
  readonly #home: Pick<Home, 'isOwned' | 'batch'>
  readonly #checkOwnership: () => Promise<void>
  readonly #lifetime: Lifetime
  readonly #partitions: () => readonly Pick<CommandPartition, 'releaseLease'>[]
  /** The number of poll intervals since home last responded. Elapsed time is not used, because this process may have been paused. */
  #missedPolls = 0
  #lastBatch: number | undefined
  readonly #confirmations = new Coalescer(() => this.#confirm())

  /** See `OwnerDependencies` for `checkOwnership`. `lifetime` is closed when this owner stops. */
  constructor(
    home: Pick<Home, 'isOwned' | 'batch'>,
    checkOwnership: () => Promise<void>,
    lifetime: Lifetime,
    partitions: () => readonly Pick<CommandPartition, 'releaseLease'>[],
  ) {
    this.#home = home
    this.#lastBatch = home.batch
    this.#checkOwnership = checkOwnership
    this.#lifetime = lifetime
    this.#partitions = partitions
    lifetime.every(pollMs, 'idle', () => this.#tick())
    lifetime.every(pollMs, 'idle', () => this.#pollHome())
  }

  get isHomeUnresponsive(): boolean {
    return this.#missedPolls >= missedMax
  }

  #tick(): void {
    // A committed batch also proves that home is responsive. The check may get no response merely because the batches
    // are using the only available database session.
    if (this.#home.batch !== this.#lastBatch) this.#missedPolls = 0
    this.#lastBatch = this.#home.batch
    this.#missedPolls += 1
    // Release the leases on every tick, because a lease request may have been in flight during the previous tick.
    if (this.isHomeUnresponsive) for (const partition of this.#partitions()) partition.releaseLease()
  }

  async #pollHome(): Promise<void> {
    if (await this.#tryCheck()) return
    const isOwned = this.#home.isOwned?.()
    if (isOwned === undefined || (await withTimeout(isOwned, readMsMax)) === true) this.#missedPolls = 0
  }

  /** Returns true if home confirms that there is no other owner. */
  async #tryCheck(): Promise<boolean> {
    try {
      await this.#checkOwnership()
      this.#missedPolls = 0
      return true
    } catch {
      return false
    }
  }

  /**
   * Resolves once home has confirmed that there is no other owner. Calls resolve in the order in which they were made.
   * Rejects with 'queue-closed' if this owner has stopped.
   */
  waitUntilConfirmed(): Promise<void> {
    return this.#confirmations.run()
  }

  async #confirm(): Promise<void> {
    for (;;) {
      const isOwner = await this.#tryCheck()
      if (this.#lifetime.isClosed) throw new HeadraceError('queue-closed')
      if (isOwner) return
      await pause(pollMs, this.#lifetime.signal)
    }
  }
}
