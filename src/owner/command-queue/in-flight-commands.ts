/**
 * Which commands are under way in the queue: given to it, or delivered by it,
 * and neither decided nor kept by home yet.
 *
 *   given ──> confirmed ──> delivered ──> ended
 *     ├─────> refused       nothing was sent
 *     ├─────> not confirmed the queue has it, and delivers it; or a later one of
 *     │                     its partition is confirmed, which is then seen empty:
 *     │                     it never came
 *     └─────> repeated      the queue had it before. It may have been delivered
 *                           then, and is not again: home knows, or it ends by
 *                           that delivery
 */
import type { Home } from '../../home/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { hash53 } from '../../std/hash.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import type { Callers } from '../backlog/callers.ts'

/** Ids in one question to home. */
const lookupIdsMax = 500

export interface InFlightCommandsContext {
  readonly home: Home
  readonly callers: Callers
  readonly retryBaseMs: number
  readonly retryMaxMs: number
  /** Aborts when home is not to be asked any more. */
  readonly stopped: AbortSignal
}

export class InFlightCommands {
  readonly #context: InFlightCommandsContext
  /** Hashes of their ids, each with the fingerprint of the input that came last under it: a few bytes each. */
  readonly #fingerprints = new Map<number, number>()
  /** Of those, the ones that the queue did not confirm, and what it had confirmed of their partition by then. */
  readonly #unconfirmed = new Map<number, { readonly partition: number; readonly confirmed: number }>()
  /** How many messages the queue has confirmed, by partition. */
  readonly #confirmed: number[] = []
  /** The keys of the commands that were given to the queue while their key was blocked, by hash; and their number by key. */
  readonly #blockedKeys = new Map<number, string>()
  readonly #countByKey = new Map<string, number>()
  readonly #duplicateIds = new Set<string>()
  readonly #lookups = new Coalescer(() => this.#lookUpDuplicates())

  constructor(context: InFlightCommandsContext) {
    this.#context = context
  }

  has(id: string): boolean {
    return this.#fingerprints.has(hash53(id))
  }

  /** Whether the queue is known to have this command. Until the queue has confirmed a command or failed to, its caller waits. */
  isStored(id: string, digest: string): boolean {
    const hash = hash53(id)
    return this.#fingerprints.get(hash) === fingerprintOf(digest) && !this.#unconfirmed.has(hash) && !this.#context.callers.has(id)
  }

  /** A command is given to the queue, or was delivered. False when it was under way already. */
  begin(id: string, digest: string): boolean {
    const hash = hash53(id)
    const { size } = this.#fingerprints
    this.#fingerprints.set(hash, fingerprintOf(digest))
    if (this.#unconfirmed.size > 0) this.#unconfirmed.delete(hash)
    return this.#fingerprints.size > size
  }

  /** Home has its outcome, or keeps it; or it never was in the queue. */
  end(id: string): void {
    this.#remove(hash53(id))
  }

  /** A command that is under way will be parked behind this key, unless the key is free by then. */
  expectParked(id: string, key: string): void {
    const hash = hash53(id)
    if (this.#blockedKeys.has(hash)) return
    this.#blockedKeys.set(hash, key)
    this.#countByKey.set(key, this.expectedParkedCount(key) + 1)
  }

  /** How many commands are under way that `expectParked` was called for with this key. */
  expectedParkedCount(key: string): number {
    return this.#countByKey.get(key) ?? 0
  }

  #remove(hash: number): void {
    this.#fingerprints.delete(hash)
    const key = this.#blockedKeys.size === 0 ? undefined : this.#blockedKeys.get(hash)
    if (key === undefined) return
    this.#blockedKeys.delete(hash)
    const left = this.expectedParkedCount(key) - 1
    if (left === 0) this.#countByKey.delete(key)
    else this.#countByKey.set(key, left)
  }

  /** The queue has a message of this partition, and with it all that was sent to it before. */
  markConfirmed(partition: number): void {
    this.#confirmed[partition] = this.#confirmedOf(partition) + 1
  }

  /** The queue did not say that it has a command of this partition. It may be on its way for as long as the queue takes nothing. */
  markUnconfirmed(id: string, partition: number): void {
    this.#unconfirmed.set(hash53(id), { partition, confirmed: this.#confirmedOf(partition) })
  }

  #confirmedOf(partition: number): number {
    return this.#confirmed[partition] ?? 0
  }

  /** Call it before the queue is asked how much waits, and what it returns with the answer. */
  beginDepthPoll(): (depthOf: (partition: number) => number | undefined) => void {
    const arrived = [...this.#unconfirmed].filter(([, { partition, confirmed }]) => this.#confirmedOf(partition) > confirmed)
    return (depthOf) => {
      for (const [hash, { partition }] of arrived) if (depthOf(partition) === 0 && this.#unconfirmed.delete(hash)) this.#remove(hash)
    }
  }

  /** The queue had a command before that it was given again. Whoever waits for it is told its outcome, if there is one. */
  markDuplicate(id: string): void {
    this.#duplicateIds.add(id)
    this.#lookups.trigger()
  }

  /** Until home has answered for all: it may be away for longer than it tries by itself. */
  async #lookUpDuplicates(): Promise<void> {
    const { home, callers, retryBaseMs, retryMaxMs, stopped } = this.#context
    for (let failures = 0; this.#duplicateIds.size > 0 && !stopped.aborted; ) {
      const ids = [...this.#duplicateIds].slice(0, lookupIdsMax)
      // Now: one that is repeated once more meanwhile needs a newer answer.
      for (const id of ids) this.#duplicateIds.delete(id)
      try {
        // In the order in which a command goes. What is in neither place yet ends by its delivery.
        const waiting = await home.waitingAmong(ids)
        const outcomes = await home.outcomes(ids)
        for (const id of ids) {
          const outcome = outcomes.get(id)
          if (outcome !== undefined) callers.sendReplies(callers.repliesFor(outcome))
          if (outcome !== undefined || waiting.has(id)) this.end(id)
        }
        failures = 0
      } catch {
        for (const id of ids) this.#duplicateIds.add(id)
        await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), stopped)
      }
    }
  }
}

/** An integer that is small enough to need no allocation. */
const fingerprintOf = (digest: string): number => hash53(digest) & 0x3fffffff
