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
import { groupBy } from '../../../std/collections/group-by.ts'
import { retry } from '../../../std/async/retry.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { endOfTurn } from '../../../std/async/coalescer.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import type { Feed, FeedItem, RefusedItem } from './feed-contract.ts'
import type { RelaySender } from './relay-appender.ts'

/** Receives the problems that a relay reports. The methods must not throw. */
export interface RelayListener {
  /**
   * Called when the items of a topic cannot be published for now. Not called again while the error code stays the same,
   * and not called for a topic that is merely full.
   */
  onTopicBlocked(topic: string, error: HeadraceError): void
  /** Called when `count` items of a topic have become dead letters. `first` is the first of these items. */
  onDeadLetters(count: number, first: RefusedItem<FeedItem>): void
  /** Called when a call to the feed has failed. `failures` is the number of consecutive failures. */
  onFeedError(error: HeadraceError, failures: number): void
}

const retryBaseMs = 20
const retryMaxMs = 1_000
/**
 * How long the relay waits for the topics of one page to be published, in milliseconds. After this time, it reads the
 * next page without the slow topics.
 */
const pageWaitMs = 100
/**
 * Reading a page of items from the feed can be expensive if some topics are skipped, because the feed may have to scan
 * every skipped item. After such a read, the relay pauses for `pauseFactor` times the duration of the read, but for at
 * most `pauseMsMax` milliseconds.
 */
const pauseFactor = 4
const pauseMsMax = 100
/**
 * How long the relay remembers a topic's publishing failures after their backoff has ended, if no later read of the
 * feed returns messages for the topic. In milliseconds.
 */
const blockRetentionMs = 60_000

/** Records why a topic is blocked, and until when. The times are `performance.now()` values. */
interface TopicBlock {
  readonly error: HeadraceError
  /** The time of the first of the consecutive failures. */
  readonly since: number
  readonly failures: number
  readonly until: number
  /** True if the topic is no longer blocked after its failures, so the relay no longer skips the topic when it reads the feed. */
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
  /** True if a failure to publish has blocked a topic since the relay last started to read a page of its feed. */
  #hasNewBlock = false
  /**
   * Signals that the relay should read the feed again. This signal and `#topicFreed` are replaced with new signals
   * before each read of the feed. That discards earlier wake-ups, which is safe because the read sees all earlier
   * changes.
   */
  #wakeup = new Wakeup()
  /**
   * Triggered when the relay has finished with a topic's messages in flight, so that the next read of the feed can
   * include that topic again.
   */
  #topicFreed = new Wakeup()

  /** `createSender` receives a signal that aborts when the relay is closed. */
  constructor(feed: Feed<Item>, createSender: (closed: AbortSignal) => RelaySender<Item>, listener: RelayListener) {
    this.#feed = feed
    this.#sender = createSender(this.#lifetime.signal)
    this.#listener = listener
    this.#running = this.#run()
  }

  /**
   * The topics that the relay currently cannot publish to. After a failure, a topic is listed during its backoff and
   * its retry. It is omitted if its backoff ended a while ago without a retry, because that means that it has no
   * pending items.
   */
  get blockedTopics(): BlockedTopic[] {
    const now = performance.now()
    return [...this.#blocks]
      .filter(([topic, { isLifted, until }]) => !isLifted || this.#busy.has(topic) || now < until + retryMaxMs)
      .map(([topic, { error, since }]) => ({ topic, error, ms: now - since }))
  }

  /** Notifies the relay that the feed has new items. */
  wake(): void {
    this.#wakeup.wake()
  }

  /** Stops starting new appends. Resolves when the appends in flight have finished and their results are stored in the feed. */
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
   * Unblocks the failing topics whose backoff has ended, and returns the topics that remain blocked. Topics are
   * unblocked only after a relay round in which no topic was newly blocked. Otherwise, many failing topics could take
   * turns filling every page that is read from the feed, and starve the healthy topics.
   */
  #updateBlocks(now: number): string[] {
    for (const [topic, block] of this.#blocks) {
      if (block.isLifted && block.until + blockRetentionMs < now && !this.#busy.has(topic)) this.#blocks.delete(topic)
      else if (block.until <= now && !this.#hasNewBlock) block.isLifted = true
    }
    this.#hasNewBlock = false
    return [...this.#blocks].filter(([, { isLifted }]) => !isLifted).map(([topic]) => topic)
  }

  /**
   * Waits until the feed may have items to publish. During the first `pauseMs` milliseconds, new items do not end the
   * wait. It can then end only if the relay finishes publishing a topic's current items.
   */
  async #waitForWork(pauseMs: number): Promise<void> {
    const { signal } = this.#lifetime
    if (pauseMs > 0) await this.#topicFreed.wait({ signal, ms: pauseMs })
    const now = performance.now()
    let ms = this.#feed.pollMs?.(this.#busy.size > 0)
    for (const { until, isLifted } of this.#blocks.values()) if (!isLifted) ms = Math.min(ms ?? retryMaxMs, Math.max(0, until - now))
    await this.#wakeup.wait({ signal, ms })
  }

  /** Publishes the items of one topic, and stores the results in the feed. Never rejects. */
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

  /**
   * Removes published items from the feed, and retries on failure. Their topic stays busy until the removal has
   * succeeded, so that the items are not published again.
   */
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
      // The published items could not be removed from the feed, so the next relay publishes them again.
    }
  }

  #reportFeedError(error: unknown, failures: number): void {
    this.#listener.onFeedError(headraceErrorOf(error, 'engine-failed'), failures)
  }

  async #moveToDeadLetters(topic: string, refused: readonly RefusedItem<Item>[]): Promise<void> {
    try {
      await this.#feed.moveToDeadLetters(refused)
    } catch (error) {
      // The refused messages could not be moved to the dead letters, so they stay in the feed. A later read of the feed returns
      // them, and they are refused again.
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
