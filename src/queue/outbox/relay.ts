/**
 * The relay: publishes what waits in a feed, in order per topic and key, and lets the feed
 * forget an item once its queue has it, never before. A crash between the two publishes the
 * item again under its id, which the engine or the inbox of the consumer recognises.
 *
 * Topics do not wait for each other. The relay passes over a topic that is busy or held:
 *
 *   free ── a page has items ──> busy ── the feed knows what became of them ──> free
 *                                  └── full, unknown or away ──> held ── a pause ──> free
 *
 * An item that can never go out is set aside, and the later items of its key go on.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { publish } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { retry } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { Feed, FeedItem, RefusedItem } from './feed-contract.ts'
import type { RelaySender } from './relay-appender.ts'

/** What a relay tells. None of these throws. */
export interface RelayListener {
  /** The items of a topic wait. Told once for each reason in a row, and not of a topic that is only full. */
  onTopicBlocked(topic: string, error: HeadraceError): void
  /** So many items of a topic were set aside; `first` is the first of them. */
  onDeadLetters(count: number, first: RefusedItem<FeedItem>): void
  /** The feed has failed, for the `failures`th time in a row. */
  onFeedError(error: HeadraceError, failures: number): void
}

const retryBaseMs = 20
const retryMaxMs = 1_000
/** How long the topics of one page are waited for, in milliseconds; then the others go on. */
const pageWaitMs = 100
/** After a page that passed topics over, which may cost a look at each of their items, the relay rests this many times as long as that took, and no longer than so many milliseconds. */
const pauseFactor = 4
const pauseMsMax = 100
/** How long after its pause a held topic is remembered that no page has had since, in milliseconds. */
const blockRetentionMs = 60_000

/** Why the items of a topic wait, and until when, in milliseconds of `performance.now()`. */
interface TopicBlock {
  readonly error: HeadraceError
  /** The first of the failures. */
  readonly since: number
  readonly failures: number
  readonly until: number
  /** The topic is not passed over any more. */
  isLifted: boolean
}

/** A topic that has taken nothing for so many milliseconds, and why. */
export interface BlockedTopic {
  readonly topic: string
  readonly error: HeadraceError
  readonly ms: number
}

export class Relay<Item extends FeedItem> {
  readonly #feed: Feed<Item>
  readonly #sender: RelaySender<Item>
  readonly #listener: RelayListener
  readonly #lifetime = new Lifetime()
  readonly #running: Promise<void>
  readonly #busy = new Set<string>()
  readonly #blocks = new Map<string, TopicBlock>()
  /** Whether a topic was held since the last page was asked for. */
  #hasNewBlock = false
  /** Both are new in each round: its page sees what has happened before. */
  #wakeup = new Wakeup()
  /** Wakes when a topic is done with its items, and need not be passed over any more. */
  #topicFreed = new Wakeup()

  /** `createSender` gets the signal of the close. */
  constructor(feed: Feed<Item>, createSender: (closed: AbortSignal) => RelaySender<Item>, listener: RelayListener) {
    this.#feed = feed
    this.#sender = createSender(this.#lifetime.signal)
    this.#listener = listener
    this.#running = this.#run()
  }

  /** Not those that are only remembered: a topic whose items wait is tried again soon after its pause. */
  get blockedTopics(): BlockedTopic[] {
    const now = performance.now()
    return [...this.#blocks]
      .filter(([topic, { isLifted, until }]) => !isLifted || this.#busy.has(topic) || now < until + retryMaxMs)
      .map(([topic, { error, since }]) => ({ topic, error, ms: now - since }))
  }

  /** The feed has new items. */
  wake(): void {
    this.#wakeup.wake()
  }

  /** Begins no append any more. Resolves when those under way have ended, and the feed knows of them. */
  close(): Promise<void> {
    return this.#lifetime.close(() => this.#running)
  }

  async #run(): Promise<void> {
    let failures = 0
    while (!this.#lifetime.isClosed) {
      try {
        await this.#relayPage()
        failures = 0
      } catch (error) {
        this.#reportFeedError(error, ++failures)
        await pause(backoffMs(failures - 1, retryBaseMs, retryMaxMs), this.#lifetime.signal)
      }
    }
    await this.#lifetime.settled()
  }

  async #relayPage(): Promise<void> {
    this.#wakeup = new Wakeup()
    this.#topicFreed = new Wakeup()
    const start = performance.now()
    const blocked = this.#updateBlocks(start)
    const skippedTopics = [...new Set([...this.#busy, ...blocked])]
    const { items, hasMore, validUntil } = await this.#feed.readPage(skippedTopics)
    if (this.#lifetime.isClosed) return
    const pauseMs = skippedTopics.length > 0 ? Math.min(pauseFactor * (performance.now() - start), pauseMsMax) : 0
    // A database may compare names in its own way.
    const topics = [...byTopic(items)].filter(([topic]) => !skippedTopics.includes(topic))
    if (topics.length === 0 && !hasMore) return this.#waitForWork(pauseMs)
    const sending = topics.map(([topic, topicItems]) => this.#lifetime.track(this.#send(topic, topicItems, validUntil)))
    if (sending.length > 0) await withTimeout(Promise.all(sending), pageWaitMs)
    // A feed and a queue may answer without a turn of the event loop.
    await (blocked.length > 0 && !hasMore ? pause(pauseMs, this.#lifetime.signal) : endOfTurn())
  }

  /** Holds end only after a round that began none: else enough held topics would fill every page in turn, and no other would be in one. */
  #updateBlocks(now: number): string[] {
    for (const [topic, block] of this.#blocks) {
      if (block.isLifted && block.until + blockRetentionMs < now && !this.#busy.has(topic)) this.#blocks.delete(topic)
      else if (block.until <= now && !this.#hasNewBlock) block.isLifted = true
    }
    this.#hasNewBlock = false
    return [...this.#blocks].filter(([, { isLifted }]) => !isLifted).map(([topic]) => topic)
  }

  /** Until there may be something to do. During the first `pauseMs` only a topic that becomes free is that. */
  async #waitForWork(pauseMs: number): Promise<void> {
    const { signal } = this.#lifetime
    if (pauseMs > 0) await this.#topicFreed.wait({ signal, ms: pauseMs })
    const now = performance.now()
    let ms = this.#feed.pollMs?.(this.#busy.size > 0)
    for (const { until, isLifted } of this.#blocks.values()) if (!isLifted) ms = Math.min(ms ?? retryMaxMs, Math.max(0, until - now))
    await this.#wakeup.wait({ signal, ms })
  }

  /** Publishes items, and tells the feed what became of them. Never rejects. */
  async #send(topic: string, items: readonly Item[], validUntil: number | undefined): Promise<void> {
    this.#busy.add(topic)
    const { published, refused, blockedBy } = await this.#sender.send(topic, items, validUntil)
    if (published.length > 0) {
      await this.#removePublished(published)
      this.#blocks.delete(topic)
    }
    if (refused.length > 0) await this.#moveToDeadLetters(topic, refused)
    if (blockedBy !== null) this.#blockTopic(topic, blockedBy)
    this.#busy.delete(topic)
    this.#topicFreed.wake()
    this.wake()
  }

  /** Their topic stays busy until this has succeeded, so that nothing is published again. */
  async #removePublished(items: readonly Item[]): Promise<void> {
    try {
      await retry(() => this.#feed.remove(items), {
        shouldRetry: (error, attempts) => {
          this.#reportFeedError(error, attempts)
          return !this.#lifetime.isClosed
        },
        signal: undefined,
        baseMs: retryBaseMs,
        maxMs: retryMaxMs,
        // The close ends the pause, and leaves one more try.
        pause: (ms) => pause(ms, this.#lifetime.signal),
      })
    } catch {
      // The next relay publishes them again.
    }
  }

  #reportFeedError(error: unknown, failures: number): void {
    this.#listener.onFeedError(headraceErrorOf(error, 'engine-failed'), failures)
  }

  async #moveToDeadLetters(topic: string, refused: readonly RefusedItem<Item>[]): Promise<void> {
    try {
      await this.#feed.moveToDeadLetters(refused)
    } catch (error) {
      // They come again, and are refused again.
      return this.#blockTopic(topic, headraceErrorOf(error, 'engine-failed'))
    }
    for (const { refusal } of refused)
      publish('headrace:queue-publish', () => ({ topic, event: 'refused', messages: 1, duplicates: 0, waitMs: null, code: refusal.code }))
    this.#listener.onDeadLetters(refused.length, refused[0] as RefusedItem<Item>)
  }

  #blockTopic(topic: string, error: HeadraceError): void {
    const { code } = error
    const before = this.#blocks.get(topic)
    const failures = before?.failures ?? 0
    const until = performance.now() + backoffMs(failures, retryBaseMs, retryMaxMs)
    this.#blocks.set(topic, { error, since: before?.since ?? performance.now(), failures: failures + 1, until, isLifted: false })
    this.#hasNewBlock = true
    if (code !== before?.error.code && code !== 'queue-full' && !this.#lifetime.isClosed) this.#listener.onTopicBlocked(topic, error)
  }
}

const byTopic = <Item extends FeedItem>(items: readonly Item[]): Map<string, Item[]> => groupBy(items, ({ topic }) => topic)
