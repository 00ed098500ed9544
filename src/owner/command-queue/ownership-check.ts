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
import { Rounds } from '../../std/async/coalescer.ts'
import { within } from '../../std/async/timeout.ts'
import type { CommandPartition } from './partition.ts'

/** Between two looks, in milliseconds, and how many may be without an answer before home counts as silent. */
const lookEveryMs = 250
const missedMax = 8
/** Longest wait for what home is asked beside the signs of life, in milliseconds. */
const readMsMax = 1_000

export class StillOwner {
  readonly #home: Pick<Home, 'isOwned' | 'batch'>
  readonly #lookForNext: () => Promise<void>
  readonly #life: Lifetime
  readonly #partitions: () => readonly Pick<CommandPartition, 'giveBack'>[]
  /** Looks that were due since home has answered last. No clock: this process may have stood still. */
  #missed = 0
  /** Of home, when the last look was due. */
  #batch: number | undefined
  readonly #confirmations = new Rounds(() => this.#confirm())

  /** `lookForNext` is that of `OwnerParts`; `life` is over when this owner ends. */
  constructor(
    home: Pick<Home, 'isOwned' | 'batch'>,
    lookForNext: () => Promise<void>,
    life: Lifetime,
    partitions: () => readonly Pick<CommandPartition, 'giveBack'>[],
  ) {
    this.#home = home
    this.#batch = home.batch
    this.#lookForNext = lookForNext
    this.#life = life
    this.#partitions = partitions
    life.every(lookEveryMs, 'idle', () => this.#due())
    life.every(lookEveryMs, 'idle', () => this.#hear())
  }

  get isSilent(): boolean {
    return this.#missed >= missedMax
  }

  #due(): void {
    // A commit is an answer too: the batches may have the only session.
    if (this.#home.batch !== this.#batch) this.#missed = 0
    this.#batch = this.#home.batch
    this.#missed += 1
    // Each time: a lease may have been on its way.
    if (this.isSilent) for (const partition of this.#partitions()) partition.giveBack()
  }

  async #hear(): Promise<void> {
    if (await this.#look()) return
    const asked = this.#home.isOwned?.()
    if (asked === undefined || (await within(asked, readMsMax)) === true) this.#missed = 0
  }

  /** Whether home has just said that there is no other owner. */
  async #look(): Promise<boolean> {
    try {
      await this.#lookForNext()
      this.#missed = 0
      return true
    } catch {
      return false
    }
  }

  /** Resolves, in the order of the calls, when there is no other owner. Rejects with 'queue-closed' when this one has ended. */
  confirmed(): Promise<void> {
    return this.#confirmations.next()
  }

  async #confirm(): Promise<void> {
    for (;;) {
      const isOwner = await this.#look()
      if (this.#life.isOver) throw new HeadraceError('queue-closed')
      if (isOwner) return
      await pause(lookEveryMs, this.#life.signal)
    }
  }
}
