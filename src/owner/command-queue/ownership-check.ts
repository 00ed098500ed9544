/**
 * Whether this node still owns home. An owner that does not hear home, or that
 * stood still, may have been followed by another one without knowing it. The
 * databases refuse what it writes then; the queue in front cannot. So
 *
 * - what other nodes send is published only once home has said that there is no
 *   other owner: they send it there as well, and may have been refused by now;
 * - the partitions are given back when home is silent for about as long as others
 *   wait before they take the place of an owner. Else the next one gets nothing.
 *
 * Home may answer though no sign of life gets there, as when the server takes no
 * more sessions. Then the partitions stay, as long as this owner commits, or home
 * names it in a session that may write.
 */
import type { Home } from '../../home/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { CommandPartition } from './partition.ts'

/** Between two looks, in milliseconds, and how many may be without an answer before home counts as silent. */
const pollMs = 250
const missedMax = 8
/** Longest wait for what home is asked beside the signs of life, in milliseconds. */
const readMsMax = 1_000

export class OwnershipCheck {
  readonly #home: Pick<Home, 'isOwned' | 'batch'>
  readonly #checkOwnership: () => Promise<void>
  readonly #lifetime: Lifetime
  readonly #partitions: () => readonly Pick<CommandPartition, 'releaseLease'>[]
  /** Looks that were due since home has answered last. No clock: this process may have stood still. */
  #missedPolls = 0
  /** Of home, when the last look was due. */
  #lastBatch: number | undefined
  readonly #confirmations = new Coalescer(() => this.#confirm())

  /** `checkOwnership` is that of `OwnerDependencies`; `lifetime` is over when this owner ends. */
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
    // A commit is an answer too: the batches may have the only session.
    if (this.#home.batch !== this.#lastBatch) this.#missedPolls = 0
    this.#lastBatch = this.#home.batch
    this.#missedPolls += 1
    // Each time: a lease may have been on its way.
    if (this.isHomeUnresponsive) for (const partition of this.#partitions()) partition.releaseLease()
  }

  async #pollHome(): Promise<void> {
    if (await this.#tryCheck()) return
    const isOwned = this.#home.isOwned?.()
    if (isOwned === undefined || (await withTimeout(isOwned, readMsMax)) === true) this.#missedPolls = 0
  }

  /** Whether home has just said that there is no other owner. */
  async #tryCheck(): Promise<boolean> {
    try {
      await this.#checkOwnership()
      this.#missedPolls = 0
      return true
    } catch {
      return false
    }
  }

  /** Resolves, in the order of the calls, when there is no other owner. Rejects with 'queue-closed' when this one has ended. */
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
