/**
 * Tracks the commands that are in flight through the command queue. A command is in flight from when it is published or
 * delivered until home has stored the command or its outcome.
 *
 *   published ──> confirmed ──> delivered ──> ended
 *       ├───────> refused       Nothing was sent.
 *       ├───────> unconfirmed   Either the queue has the command and delivers it, or the command never
 *       │                       arrived. The latter is certain once a later message of the partition
 *       │                       is confirmed and the partition is then seen to be empty.
 *       └───────> duplicate     The queue already had the command, and does not deliver this copy.
 *                               Either home already knows the command, or it ends when the
 *                               first copy is delivered.
 */
import type { Home } from '../../home/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { hash53 } from '../../std/hash.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import type { WaitingCallers } from '../backlog/waiting-callers.ts'

const lookupIdsMax = 500

export interface InFlightCommandsContext {
  readonly home: Home
  readonly callers: WaitingCallers
  readonly retryBaseMs: number
  readonly retryMaxMs: number
  readonly stopped: AbortSignal
}

export class InFlightCommands {
  readonly #context: InFlightCommandsContext
  /** By the hash of an id: the fingerprint of the latest input that was sent with that id. An entry needs only a few bytes. */
  readonly #fingerprints = new Map<number, number>()
  /** By the hash of an id. `confirmed` is the count of the command's partition when the entry was added. */
  readonly #unconfirmed = new Map<number, { readonly partition: number; readonly confirmed: number }>()
  readonly #confirmed: number[] = []
  /**
   * For the commands that were published while their key was blocked: the first map gives each command's key by the
   * hash of its id, and the second counts these commands per key.
   */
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

  /** Returns false while the command's caller is still waiting, because the queue may not have confirmed the command yet. */
  isStored(id: string, digest: string): boolean {
    const hash = hash53(id)
    return this.#fingerprints.get(hash) === fingerprintOf(digest) && !this.#unconfirmed.has(hash) && !this.#context.callers.has(id)
  }

  /** Called when a command is published or delivered. Returns false if the command was already in flight. */
  begin(id: string, digest: string): boolean {
    const hash = hash53(id)
    const { size } = this.#fingerprints
    this.#fingerprints.set(hash, fingerprintOf(digest))
    if (this.#unconfirmed.size > 0) this.#unconfirmed.delete(hash)
    return this.#fingerprints.size > size
  }

  /** Called when home has stored the command or its outcome, or when the command never reached the queue. */
  end(id: string): void {
    this.#remove(hash53(id))
  }

  /** The command will be parked under this key, unless the key is unblocked before the command is delivered. */
  expectParked(id: string, key: string): void {
    const hash = hash53(id)
    if (this.#blockedKeys.has(hash)) return
    this.#blockedKeys.set(hash, key)
    this.#countByKey.set(key, this.expectedParkedCount(key) + 1)
  }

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

  /** After a confirmation, no message that was sent to the partition earlier can still be in transit. */
  markConfirmed(partition: number): void {
    this.#confirmed[partition] = this.#confirmedOf(partition) + 1
  }

  /** The command may still be in transit until the queue confirms a later message of the same partition. */
  markUnconfirmed(id: string, partition: number): void {
    this.#unconfirmed.set(hash53(id), { partition, confirmed: this.#confirmedOf(partition) })
  }

  #confirmedOf(partition: number): number {
    return this.#confirmed[partition] ?? 0
  }

  /**
   * Forgets the unconfirmed commands whose partition turns out to be empty. Call it before polling the queue depth, and
   * call the returned function with the result of the poll.
   */
  beginDepthPoll(): (depthOf: (partition: number) => number | undefined) => void {
    const arrived = [...this.#unconfirmed].filter(([, { partition, confirmed }]) => this.#confirmedOf(partition) > confirmed)
    return (depthOf) => {
      for (const [hash, { partition }] of arrived) if (depthOf(partition) === 0 && this.#unconfirmed.delete(hash)) this.#remove(hash)
    }
  }

  /** If the command already has an outcome, the outcome is sent to the callers that wait for it. */
  markDuplicate(id: string): void {
    this.#duplicateIds.add(id)
    this.#lookups.trigger()
  }

  /** Retries until all lookups have succeeded, because home may be unavailable for longer than its own retries last. */
  async #lookUpDuplicates(): Promise<void> {
    const { home, callers, retryBaseMs, retryMaxMs, stopped } = this.#context
    for (let failures = 0; this.#duplicateIds.size > 0 && !stopped.aborted;) {
      const ids = [...this.#duplicateIds].slice(0, lookupIdsMax)
      // Remove the ids before the query, so that an id that is reported again during the query gets another lookup.
      for (const id of ids) this.#duplicateIds.delete(id)
      try {
        // Check the waiting commands first and the outcomes second, because a command moves in that direction. A
        // command that is in neither place stays in flight until the queue has delivered it and home has stored it.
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

/** Reduces an input digest to an integer that is small enough to need no heap allocation. */
const fingerprintOf = (digest: string): number => hash53(digest) & 0x3fffffff
