/**
 * Defines what a relay (`relay.ts`) requires from a feed. A feed stores messages, durably and in order, until their
 * queue has accepted them. The events in home are a feed, and so is an outbox.
 *
 * A relay reads one page of items at a time, and can exclude topics from that read. While the read is in progress, the
 * relay may make other calls to the feed for the excluded topics, one at a time per topic. The relay retries a failed
 * call, although that call may already have taken effect.
 */

export interface FeedItem {
  readonly topic: string
  readonly key: string
  /** The message id. It stays the same if the item is published more than once. */
  readonly id: string
  readonly headers: string
  readonly body: string
  /** The time at which the item was written to the feed, in milliseconds since 1970. */
  readonly at: number
  /** Distinguishes items with the same id. Set only by feeds that can contain such items. */
  readonly serial?: string
}

/** The reason why an item can never be published. */
export interface Refusal {
  readonly code: string
  readonly message: string
  /** The time at which the item became a dead letter, in milliseconds since 1970. */
  readonly diedAt: number
}

export interface RefusedItem<Item> {
  readonly item: Item
  readonly refusal: Refusal
}

/**
 * A message that a relay could not publish, and has set aside as a dead letter. The body is omitted because it may be
 * too large to list.
 */
export interface DeadItem extends Pick<FeedItem, 'topic' | 'key' | 'id'>, Refusal {
  /** The position of the dead letter in its feed. Use this number to redrive or drop the dead letter. */
  readonly position: number
}

export interface FeedPage<Item> {
  readonly items: readonly Item[]
  /** True before the end of the feed. The next page may then contain items, even if this page is empty. */
  readonly hasMore: boolean
  /** The `performance.now()` time from which another relay may read the same items. If absent, no other relay will read them. */
  readonly validUntil?: number
}

export interface Feed<Item extends FeedItem> {
  /**
   * Returns the first pending items, in order within each topic, except for the items of `skippedTopics`. The feed
   * limits the size of the page. An item is returned again until it is removed or moved to the dead letters.
   */
  readPage(skippedTopics: readonly string[]): Promise<FeedPage<Item>>
  /** Deletes items from the feed after their queue has accepted them. */
  remove(items: readonly Item[]): Promise<void>
  /** Unless they are redriven, the feed does not return these items again, even after a restart. */
  moveToDeadLetters(refused: readonly RefusedItem<Item>[]): Promise<void>
  /**
   * Returns the longest wait between two reads. `isBusy` is true while items are being published. Without this method,
   * the relay waits until it is woken.
   */
  pollMs?(isBusy: boolean): number
}
