/**
 * What a relay (`relay.ts`) asks of a feed: the place where messages wait, durably and in
 * order, until their queue has them. Home's events are a feed, and so is an outbox.
 *
 * A relay asks for one page at a time. Beside that it makes one call at a time for each topic
 * that the page passes over. It repeats a call that failed, which may have had its effect.
 */

export interface FeedItem {
  readonly topic: string
  readonly key: string
  /** The same whenever the item is published. */
  readonly id: string
  /** As JSON text. */
  readonly headers: string
  readonly body: string
  /** When it was written, in milliseconds since 1970. */
  readonly at: number
  /** Tells it from other items of its id, where a feed can have such. */
  readonly serial?: string
}

/** Why an item can never go out. */
export interface Refusal {
  readonly code: string
  readonly message: string
  /** When it was set aside, in milliseconds since 1970. */
  readonly diedAt: number
}

export interface RefusedItem<Item> {
  readonly item: Item
  readonly refusal: Refusal
}

/** An item that was set aside, as operators see it: without its body, which may be too large to list. */
export interface DeadItem extends Pick<FeedItem, 'topic' | 'key' | 'id'>, Refusal {
  /** Its number in its feed, by which it is redriven or dropped. */
  readonly position: number
}

export interface FeedPage<Item> {
  readonly items: readonly Item[]
  /** True when the feed has not come to its end: the next page may have items, even if this one has none. */
  readonly hasMore: boolean
  /** From when another relay may get these items, in milliseconds of `performance.now()`. Without it: never. */
  readonly validUntil?: number
}

export interface Feed<Item extends FeedItem> {
  /**
   * The first items that wait, in order within each topic, but none of the topics that are
   * passed over. The feed bounds their number. An item comes again until it is forgotten or set aside.
   */
  readPage(skippedTopics: readonly string[]): Promise<FeedPage<Item>>
  /** Their queue has them. */
  remove(items: readonly Item[]): Promise<void>
  /** Keeps them durably with their reasons. No page has them any more, after a restart neither. */
  moveToDeadLetters(refused: readonly RefusedItem<Item>[]): Promise<void>
  /** Longest time between two pages, in milliseconds; `isBusy` while items are on their way. Without it the relay waits until it is woken. */
  pollMs?(isBusy: boolean): number
}
