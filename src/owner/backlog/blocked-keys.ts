/**
 * Keys whose commands are parked in home: a command of theirs failed, and what
 * comes behind it waits.
 *
 *   waiting   until the time of the next try, or until somebody redrives or
 *             drops the dead letter that blocks (no time);
 *   due       its time has come: its parked commands are applied next, in order;
 *   free      nothing is parked any more: then the key is not in here.
 */
import type { Limits } from '../../app/options.ts'
import type { BlockedKey, DeadLetter, Entry, ParkedPage } from '../../home/contract.ts'
import { quotedCharactersMax } from '../../link/finding-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { RetryDecision } from '../failures/retry-policy.ts'

/**
 * How long after a start what is parked waits, in milliseconds: until edges have
 * sent again what the last owner did not answer. A command that ends its process
 * would else be tried before them, again and again.
 */
const startupDelayMs = 100

/** How many commands a key's window gains for each command that gets its outcome. It thus grows fourfold with each batch. */
const windowGrowth = 3

/** The command that blocks a key, and its last error. */
export type BlockCause = Pick<DeadLetter, 'id' | 'command' | 'position' | 'acceptedAt' | 'code' | 'message'>

export interface BlockedKeyInfo extends BlockedKey {
  /** Null when no command of the key has failed under this owner: it may only be put off. */
  readonly cause: BlockCause | null
}

export type DueKeys = Pick<ParkedPage, 'keys' | 'keyLimit'>

interface Block {
  cause: BlockCause | null
  /** Milliseconds since 1970, or null. */
  retryAt: number | null
  parked: number
  /**
   * How many parked commands are worth reading for the next batch. After a failed attempt it is one, and then it grows, as in
   * TCP's slow start. Otherwise each retry would read and check a whole batch that only waits behind the failing command.
   */
  window: number
  /** Cancels the timer that runs until the time has come. */
  cancel: (() => void) | null
}

/** 'held': a dead letter blocks it. 'pausing': it waits for its next try. 'due' also while its commands are being applied. */
export type KeyState = 'held' | 'pausing' | 'due' | 'free'

export class BlockedKeys {
  readonly #blocks = new Map<string, Block>()
  readonly #due = new Set<string>()
  readonly #limits: Pick<Limits, 'keyParkedMax' | 'retryMaxMs'>
  readonly #onDue: () => void
  readonly #lifetime = new Lifetime()

  /** `blocked`: the keys that were blocked when home was opened. */
  constructor(limits: Pick<Limits, 'keyParkedMax' | 'retryMaxMs'>, blocked: readonly BlockedKey[], onDue: () => void) {
    this.#limits = limits
    this.#onDue = onDue
    const startupEndsAt = Date.now() + startupDelayMs
    // One timer for all whose time has come: they may be a million.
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

  has(key: string): boolean {
    return this.#blocks.has(key)
  }

  stateOf(key: string): KeyState {
    const block = this.#blocks.get(key)
    if (block === undefined) return 'free'
    return block.retryAt === null ? 'held' : block.cancel === null ? 'due' : 'pausing'
  }

  /** Why nothing more may wait behind this key; null while it may. `queued` more commands will be parked when the queue in front delivers them. */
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

  /** Blocks a key until a time, or changes the time. */
  block(key: string, retryAt: number | null, parked = 0): void {
    const block = this.#blocks.get(key) ?? { retryAt, parked: 0, window: Infinity, cancel: null, cause: null }
    this.#blocks.set(key, block)
    // Its dead letter was redriven or dropped.
    if (block.retryAt === null && retryAt !== null) block.cause = null
    block.parked += parked
    block.retryAt = retryAt
    block.cancel?.()
    block.cancel = null
    this.#due.delete(key)
    if (retryAt === null) return
    // Wall clocks jump: no key waits longer than the longest pause.
    const ms = Math.min(retryAt - Date.now(), this.#limits.retryMaxMs)
    if (ms <= 0) return this.#markDue(key)
    block.cancel = this.#lifetime.after(ms, 'busy', () => this.#onRetryTime(key, block))
  }

  /** Notes why a key is blocked: for operators, and for the size of its next batch. */
  recordCause({ entry: { id, key, command, position, acceptedAt }, deadLetter, failure = deadLetter ?? undefined }: RetryDecision): void {
    const block = this.#blocks.get(key)
    if (block === undefined) return
    if (deadLetter === null && failure !== undefined) block.window = 1
    block.cause = failure
      ? { id, command, position, acceptedAt, code: failure.code, message: failure.message.slice(0, quotedCharactersMax) }
      : null
  }

  /** Those that were blocked first come first. */
  *all(): Iterable<BlockedKeyInfo> {
    for (const [key, { retryAt, parked, cause }] of this.#blocks) yield { key, retryAt, parked, cause }
  }

  /** One more command is parked behind the others of its key. */
  incrementParked(key: string): void {
    const block = this.#blocks.get(key)
    if (block === undefined) this.block(key, 0, 1)
    else block.parked += 1
  }

  /** A parked command has its outcome. */
  decrementParked(key: string): void {
    const block = this.#blocks.get(key)
    if (block === undefined) return
    block.parked -= 1
    block.window += windowGrowth
    block.cause = null
  }

  /**
   * Keys whose parked commands are to be applied now, those that became due first; they are due no more.
   * `keyLimit` shares a batch of `limit` commands among them: what a key with few commands leaves goes to the others.
   * It is no higher than the largest window of these keys.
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

  /** After some of its commands were applied: the next of them are due, or the key is free, unless one has failed meanwhile. */
  continueOrFree(key: string): void {
    const block = this.#blocks.get(key)
    if (block === undefined || block.retryAt === null || block.cancel !== null) return
    if (block.parked > 0) this.#markDue(key)
    else this.free(key)
  }

  free(key: string): void {
    this.#blocks.get(key)?.cancel?.()
    this.#blocks.delete(key)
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

/** As home has them, by key. A key that has nothing left behind a dropped letter is free there, and here only after its turn. */
export function listBlockedKeys(blocked: Iterable<BlockedKeyInfo>): BlockedKey[] {
  const keys: BlockedKey[] = []
  for (const { key, retryAt, parked } of blocked) if (retryAt === null || parked > 0) keys.push({ key, retryAt, parked })
  return keys.sort((a, b) => (a.key < b.key ? -1 : 1))
}

/**
 * Which of the parked commands of due keys go into one batch. A suspect goes
 * alone, when nothing else of them is left; what stands behind a suspect waits.
 */
export function chooseParked(entries: readonly Entry[]): readonly Entry[] {
  const behindSuspects = new Set<string>()
  const suspects: Entry[] = []
  const others: Entry[] = []
  for (const entry of entries) {
    if (behindSuspects.has(entry.key)) continue
    if (entry.suspect) {
      suspects.push(entry)
      behindSuspects.add(entry.key)
    } else others.push(entry)
  }
  return others.length > 0 ? others : suspects.slice(0, 1)
}
