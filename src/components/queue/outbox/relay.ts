/**
 * The relay publishes the pending items of a feed, in order per topic and key. It removes an item from the feed only
 * after the queue has accepted the item. After a crash between these two steps, the item is published again with the
 * same id, and the engine or the consumer's inbox detects the duplicate.
 *
 * One topic never blocks another topic. When the relay reads a page, it skips the topics that are busy or blocked:
 *
 *   free ── a page has items ──> busy ── the results are stored in the feed ──> free
 *                                  └── full, unknown or unavailable ──> blocked ── backoff ──> free
 *
 * An item that can never be published becomes a dead letter. The relay then continues with the later items of the same
 * key.
 */
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { publish } from '../../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { retry } from '../../../std/async/retry.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { endOfTurn } from '../../../std/async/coalescer.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import type { Feed, FeedItem, RefusedItem } from './feed-contract.ts'
import type { RelaySender } from './relay-appender.ts'

/** The methods must not throw. */
export interface RelayListener {
  /**
   * Called when the items of a topic cannot be published for now. Not called again while the error code stays the same,
   * and not called for a topic that is merely full.
   */
  onTopicBlocked(topic: string, error: HeadraceError): void
  /** `first` is the first of the `count` new dead letters. */
  onDeadLetters(count: number, first: RefusedItem<FeedItem>): void
  /** `failures` is the number of consecutive failed calls to the feed. */
  onFeedError(error: HeadraceError, failures: number): void
}

const retryBaseMs = 20
const retryMaxMs = 1_000
/** After this time, the relay reads the next page without the topics that are still being published. */
const pageWaitMs = 100
/**
 * A read that skips topics can be expensive, because the feed may have to scan every skipped item. After such a read,
 * the relay pauses for this multiple of the read's duration.
 */
const pauseFactor = 4
const pauseMsMax = 100
/** How long a topic's failures are remembered after their backoff has ended, if no read returns items for it. */
const blockRetentionMs = 60_000

/** The times are `performance.now()` values. */
interface TopicBlock {
  readonly error: HeadraceError
  /** The time of the first of the consecutive failures. */
  readonly since: number
  readonly failures: number
  readonly until: number
  /** True if reads no longer skip the topic. */
  isLifted: boolean
}

/** A topic that has accepted no message for `ms` milliseconds, and the error that blocks it. */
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
  /** True if a topic has been blocked since the last read started. */
  #hasNewBlock = false
  /**
   * This signal and `#topicFreed` are replaced before each read. That discards earlier wake-ups, which is safe because
   * the read sees all earlier changes.
   */
  #wakeup = new Wakeup()
  /** Triggered when a topic is no longer busy. */
  #topicFreed = new Wakeup()

  constructor(feed: Feed<Item>, createSender: (closed: AbortSignal) => RelaySender<Item>, listener: RelayListener) {
    this.#feed = feed
    this.#sender = createSender(this.#lifetime.signal)
    this.#listener = listener
    this.#running = this.#run()
  }

  /**
   * A topic is listed during its backoff and its retry. It is omitted if its backoff ended a while ago without a retry,
   * because it then has no pending items.
   */
  get blockedTopics(): BlockedTopic[] {
    const now = performance.now()
    return [...this.#blocks]
      .filter(([topic, { isLifted, until }]) => !isLifted || this.#busy.has(topic) || now < until + retryMaxMs)
      .map(([topic, { error, since }]) => ({ topic, error, ms: now - since }))
  }

  wake(): void {
    this.#wakeup.wake()
  }

  /** Resolves when the appends in flight have finished and their results are stored in the feed. */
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
    // Filter out the skipped topics again, because the database may compare topic names differently from JavaScript.
    const topics = [...byTopic(items)].filter(([topic]) => !skippedTopics.includes(topic))
    if (topics.length === 0 && !hasMore) return this.#waitForWork(pauseMs)
    const sending = topics.map(([topic, topicItems]) => this.#lifetime.track(this.#send(topic, topicItems, validUntil)))
    if (sending.length > 0) await withTimeout(Promise.all(sending), pageWaitMs)
    // Always yield to the event loop here, because the feed and the queue may both complete their calls without yielding.
    await (blocked.length > 0 && !hasMore ? pause(pauseMs, this.#lifetime.signal) : endOfTurn())
  }

  /**
   * Returns the topics that remain blocked. Topics are unblocked only after a round in which no topic was newly
   * blocked. Otherwise, many failing topics could take turns filling every page, and starve the healthy topics.
   */
  #updateBlocks(now: number): string[] {
    for (const [topic, block] of this.#blocks) {
      if (block.isLifted && block.until + blockRetentionMs < now && !this.#busy.has(topic)) this.#blocks.delete(topic)
      else if (block.until <= now && !this.#hasNewBlock) block.isLifted = true
    }
    this.#hasNewBlock = false
    return [...this.#blocks].filter(([, { isLifted }]) => !isLifted).map(([topic]) => topic)
  }

  /** During the first `pauseMs`, only a topic that becomes free ends the wait. New items do not. */
  async #waitForWork(pauseMs: number): Promise<void> {
    const { signal } = this.#lifetime
    if (pauseMs > 0) await this.#topicFreed.wait({ signal, ms: pauseMs })
    const now = performance.now()
    let ms = this.#feed.pollMs?.(this.#busy.size > 0)
    for (const { until, isLifted } of this.#blocks.values()) if (!isLifted) ms = Math.min(ms ?? retryMaxMs, Math.max(0, until - now))
    await this.#wakeup.wait({ signal, ms })
  }

  /** Never rejects. */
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

  /** Retries on failure. The topic stays busy meanwhile, so that the items are not published again. */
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
        // Closing the relay interrupts the backoff, and one last attempt follows.
        pause: (ms) => pause(ms, this.#lifetime.signal),
      })
    } catch {
      // The next relay publishes these items again.
    }
  }

  #reportFeedError(error: unknown, failures: number): void {
    this.#listener.onFeedError(headraceErrorOf(error, 'engine-failed'), failures)
  }

  async #moveToDeadLetters(topic: string, refused: readonly RefusedItem<Item>[]): Promise<void> {
    try {
      await this.#feed.moveToDeadLetters(refused)
    } catch (error) {
      // The items stay in the feed. A later read returns them, and they are refused again.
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

const byTopic = <Item extends FeedItem>(items: readonly Item[]): Map<string, Item[]> => Map.groupBy(items, ({ topic }) => topic)
