/**
 * Tracks blocked keys. A key is blocked when one of its commands has failed, and its later commands are parked in home
 * behind that command. A key is in one of these states:
 *
 *   waiting   until the time of the next attempt or, without a time, until an
 *             operator redrives or drops the dead letter that blocks the key;
 *   due       the retry time has come: the key's parked commands are applied next, in order;
 *   free      no command is parked any more, and the key is no longer tracked.
 *
 * A key's *window* is the number of its parked commands that are read for one batch. It is one after a failed attempt,
 * and then grows, as in TCP's slow start. Otherwise each retry would read and validate a whole batch of commands that
 * only wait behind the failing command.
 */
import type { Limits } from '../../app/options.ts'
import type { BlockedKey, DeadLetter, ParkedPage } from '../../home/contract.ts'
import { quotedCharactersMax } from '../../link/doctor-report-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { RetryDecision } from '../failures/retry-policy.ts'

/**
 * How long parked commands wait after startup, so that the edges can resend the commands that the previous owner did
 * not reply to. Otherwise a command that crashes the process would run before those commands after every restart.
 */
const startupDelayMs = 100

/** The growth for each parked command that gets its outcome. A window thus grows fourfold with each batch. */
const windowGrowth = 3

export type BlockCause = Pick<DeadLetter, 'id' | 'command' | 'position' | 'acceptedAt' | 'code' | 'message'>

export interface BlockedKeyInfo extends BlockedKey {
  /** Null if no command of the key has failed under this owner, for example because a command was only postponed. */
  readonly cause: BlockCause | null
}

export type DueKeys = Pick<ParkedPage, 'keys' | 'keyLimit'>

interface Block {
  cause: BlockCause | null
  /** In milliseconds since 1970. Null if a dead letter blocks the key. */
  retryAt: number | null
  parked: number
  window: number
  cancel: (() => void) | null
}

/**
 * A waiting key is 'held' if a dead letter blocks it, and otherwise 'pausing'. A key stays 'due' while its commands are
 * applied.
 */
export type KeyState = 'held' | 'pausing' | 'due' | 'free'

export class BlockedKeys {
  readonly #blocks = new Map<string, Block>()
  readonly #due = new Set<string>()
  readonly #held = new Set<string>()
  readonly #limits: Pick<Limits, 'keyParkedMax' | 'retryMaxMs'>
  readonly #onDue: () => void
  readonly #lifetime = new Lifetime()

  constructor(limits: Pick<Limits, 'keyParkedMax' | 'retryMaxMs'>, blocked: readonly BlockedKey[], onDue: () => void) {
    this.#limits = limits
    this.#onDue = onDue
    const startupEndsAt = Date.now() + startupDelayMs
    // All blocked keys whose retry is already due share one timer, because there may be a million of them.
    const startupMarker = (): void => {}
    for (const { key, retryAt, parked } of blocked) {
      if (retryAt === null || retryAt > startupEndsAt) this.block(key, retryAt, parked)
      else this.#blocks.set(key, { retryAt, parked, window: Infinity, cancel: startupMarker, cause: null })
    }
    if (blocked.length > 0)
      this.#lifetime.after(Math.min(startupDelayMs, limits.retryMaxMs), 'busy', () => {
        for (const [key, block] of this.#blocks) if (block.cancel === startupMarker) this.#onRetryTime(key, block)
      })
  }

  get hasDueKeys(): boolean {
    return this.#due.size > 0
  }

  get heldCount(): number {
    return this.#held.size
  }

  has(key: string): boolean {
    return this.#blocks.has(key)
  }

  retryAtOf(key: string): number | null | undefined {
    return this.#blocks.get(key)?.retryAt
  }

  stateOf(key: string): KeyState {
    const block = this.#blocks.get(key)
    if (block === undefined) return 'free'
    return block.retryAt === null ? 'held' : block.cancel === null ? 'due' : 'pausing'
  }

  /**
   * Returns 'key-blocked' if no more commands may be parked for this key. `queued` is the number of further commands
   * that will be parked when the command queue delivers them.
   */
  refusal(key: string, queued = 0): HeadraceError | null {
    const parked = (this.#blocks.get(key)?.parked ?? 0) + queued
    const { keyParkedMax } = this.#limits
    if (parked < keyParkedMax) return null
    return new HeadraceError(
      'key-blocked',
      `${parked} commands are waiting for the key ${JSON.stringify(key)}, which is blocked by a failed command; keyParkedMax is ${keyParkedMax}. Redrive or drop the dead letter: headrace dlq ls.`,
      { retryAfterMs: 1_000 },
    )
  }

  /** A `retryAt` of null blocks the key indefinitely. Changes the retry time if the key is already blocked. */
  block(key: string, retryAt: number | null, parked = 0): void {
    const block = this.#blocks.getOrInsertComputed(key, () => ({ retryAt, parked: 0, window: Infinity, cancel: null, cause: null }))
    // The dead letter that blocked the key was redriven or dropped.
    if (block.retryAt === null && retryAt !== null) block.cause = null
    block.parked += parked
    block.retryAt = retryAt
    block.cancel?.()
    block.cancel = null
    this.#due.delete(key)
    if (retryAt === null) return void this.#held.add(key)
    this.#held.delete(key)
    // The wall clock can jump, so cap the time until the retry at the configured maximum retry delay.
    const ms = Math.min(retryAt - Date.now(), this.#limits.retryMaxMs)
    if (ms <= 0) return this.#markDue(key)
    block.cancel = this.#lifetime.after(ms, 'busy', () => this.#onRetryTime(key, block))
  }

  /** The cause is shown to operators, and determines the size of the key's next batch. */
  recordCause({ entry: { id, key, command, position, acceptedAt }, deadLetter, failure = deadLetter ?? undefined }: RetryDecision): void {
    const block = this.#blocks.get(key)
    if (block === undefined) return
    if (deadLetter === null && failure !== undefined) block.window = 1
    block.cause = failure
      ? { id, command, position, acceptedAt, code: failure.code, message: failure.message.slice(0, quotedCharactersMax) }
      : null
  }

  /** Yields the blocked keys in the order in which they were blocked. */
  *all(): Iterable<BlockedKeyInfo> {
    for (const [key, { retryAt, parked, cause }] of this.#blocks) yield { key, retryAt, parked, cause }
  }

  incrementParked(key: string): void {
    const block = this.#blocks.get(key)
    if (block === undefined) this.block(key, 0, 1)
    else block.parked += 1
  }

  decrementParked(key: string): void {
    const block = this.#blocks.get(key)
    if (block === undefined) return
    block.parked -= 1
    block.window += windowGrowth
    block.cause = null
  }

  /**
   * Removes and returns up to `limit` keys, in the order in which they became due. `keyLimit`, the number of parked
   * commands to read per key, lets the keys share a batch of `limit` commands. If a key has fewer commands than its
   * share, the rest goes to the other keys. `keyLimit` never exceeds the largest window.
   */
  takeDue(limit: number): DueKeys {
    const keys: string[] = []
    for (const key of this.#due) {
      if (keys.length === limit) break
      this.#due.delete(key)
      keys.push(key)
    }
    const sizes = keys.map((key) => this.#blocks.get(key)?.parked ?? 0).sort((a, b) => a - b)
    let remaining = limit
    let keyLimit = limit
    for (const [index, size] of sizes.entries()) {
      keyLimit = Math.ceil(remaining / (sizes.length - index))
      if (size >= keyLimit) break
      remaining -= size
    }
    const wanted = keys.reduce((most, key) => {
      const { parked = 0, window = 0 } = this.#blocks.get(key) ?? {}
      return Math.max(most, Math.min(parked, window))
    }, 1)
    return { keys, keyLimit: Math.min(keyLimit, wanted) }
  }

  /**
   * Called after some parked commands of a key were applied. Marks the key as due again if more commands are parked,
   * and otherwise frees the key. Does nothing if one of the commands has failed in the meantime.
   */
  continueOrFree(key: string): void {
    const block = this.#blocks.get(key)
    if (block === undefined || block.retryAt === null || block.cancel !== null) return
    if (block.parked > 0) this.#markDue(key)
    else this.free(key)
  }

  free(key: string): void {
    this.#blocks.get(key)?.cancel?.()
    this.#blocks.delete(key)
    this.#held.delete(key)
    this.#due.delete(key)
  }

  stop(): void {
    this.#lifetime.end()
  }

  #onRetryTime(key: string, block: Block): void {
    block.cancel = null
    this.#markDue(key)
  }

  #markDue(key: string): void {
    this.#due.add(key)
    this.#onDue()
  }
}

/**
 * Lists the blocked keys as home stores them, sorted by key. Leaves out a key whose dead letter was dropped and that
 * has no parked commands. Home unblocks such a key immediately, but the owner unblocks it only when it next processes
 * the due keys.
 */
export function listBlockedKeys(blocked: Iterable<BlockedKeyInfo>): BlockedKey[] {
  const keys: BlockedKey[] = []
  for (const { key, retryAt, parked } of blocked) if (retryAt === null || parked > 0) keys.push({ key, retryAt, parked })
  return keys.sort((a, b) => (a.key < b.key ? -1 : 1))
}
