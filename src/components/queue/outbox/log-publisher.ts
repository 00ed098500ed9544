/**
 * Publishes a relay's items to a log, Kafka or RocketMQ, one page per topic at a time. Each page is written with a
 * *receipt* that lists its items. A subclass defines the receipts of its feed.
 *
 * After a start and after every failure, the publisher does not know whether the last page was published. So it opens a
 * new writer, which fences the older writers, ends the transaction that they have left open, and reads the last receipt.
 */
import type { LogEvent, LogWriter } from '../../log/contract.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { crashPoint } from '../../../std/crash-point.ts'
import { publish } from '../../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { isCausedBy } from '../contract.ts'
import type { FeedItem } from './feed-contract.ts'
import { invalidHeadersError, parseHeaders, type RelaySender, type SendResult, toRefusedItem } from './relay-appender.ts'

/** A page of unlimited size could outlast the log's transaction timeout on every attempt. */
const pageBytesMax = 4 * 1024 ** 2

/** The receipts of one writer. */
export interface Receipts<Item> {
  /**
   * Returns null if `items` can be published now. Otherwise returns the items that are known to be in the log already,
   * and the relay reads the other items again.
   */
  takePublished(items: readonly Item[]): Item[] | null
  receiptOf(page: readonly Item[]): string
}

interface TopicWriter<Item> {
  readonly writer: LogWriter
  readonly receipts: Receipts<Item>
}

export abstract class LogPublisher<Item extends FeedItem> implements RelaySender<Item> {
  protected readonly lifetime = new Lifetime(() => new HeadraceError('queue-closed'))
  readonly #topicWriters = new Map<string, Promise<TopicWriter<Item>>>()
  /**
   * For each topic, an id that the log has refused and that several items share. A page ends at the first item with
   * that id, until the refused item is found.
   */
  readonly #ambiguousIds = new Map<string, string>()

  protected abstract openWriter(topic: string): Promise<LogWriter>

  /** Called with the last receipt that a new writer has found, before that writer publishes anything. */
  protected abstract recover(receipt: string | null): Promise<Receipts<Item>>

  /**
   * Opens the writer even before there are items to publish. This ends any transaction that an older writer has left
   * open, which blocks the consumers of the log.
   */
  async open(topic: string): Promise<void> {
    await this.#topicWriterOf(topic)
  }

  /** Publishes the first page of `items`. The caller must remove the published items from the feed before it calls again. */
  async send(topic: string, items: readonly Item[]): Promise<SendResult<Item>> {
    const result: SendResult<Item> = { published: [], refused: [], blockedBy: null }
    try {
      const topicWriter = await this.#topicWriterOf(topic)
      const published = topicWriter.receipts.takePublished(items)
      if (published !== null) return { ...result, published }
      const bytesMax = Math.min(pageBytesMax, topicWriter.writer.pageBytesMax ?? pageBytesMax)
      const page = firstPageOf(items, bytesMax, this.#ambiguousIds.get(topic), result)
      if (page.size > 0) await this.#publish(topic, topicWriter, page, result)
    } catch (error) {
      result.blockedBy = headraceErrorOf(error, 'engine-failed')
    }
    return result
  }

  /** A page that is in flight may still be published, and the next writer then finds its receipt. */
  close(): Promise<void> {
    return this.lifetime.close(() =>
      Promise.allSettled([...this.#topicWriters.values()].map(async (topicWriter) => (await topicWriter).writer.close())),
    )
  }

  /** Publishes one page, and adds its published and refused items to `result`. Throws if the topic is blocked. */
  async #publish(
    topic: string,
    { writer, receipts }: TopicWriter<Item>,
    page: Map<LogEvent, Item>,
    result: SendResult<Item>,
  ): Promise<void> {
    this.lifetime.throwIfClosed()
    const startedAt = performance.now()
    const items = [...page.values()]
    const confirmed = new Set<Item>()
    try {
      await writer.publish([...page.keys()], receipts.receiptOf(items), (event) => confirmed.add(page.get(event) as Item))
    } catch (error) {
      this.#topicWriters.delete(topic)
      detach(writer.close())
      result.published.push(...confirmed)
      const failure = headraceErrorOf(error, 'engine-failed')
      const [culprit, another] = items.filter((item) => isCausedBy(item, failure) && !confirmed.has(item))
      if (culprit === undefined) throw failure
      if (another === undefined) {
        result.refused.push(toRefusedItem(culprit, failure))
        this.#ambiguousIds.delete(topic)
      } else this.#ambiguousIds.set(topic, culprit.id)
      // End the transaction of the failed page now. There may be no further item that would cause a writer to be opened.
      return this.open(topic)
    }
    crashPoint('log.after-page')
    result.published.push(...items)
    const waitMs = performance.now() - startedAt
    publish('headrace:queue-publish', () => ({ topic, event: 'kept', messages: items.length, duplicates: 0, waitMs, code: null }))
  }

  #topicWriterOf(topic: string): Promise<TopicWriter<Item>> {
    let topicWriter = this.#topicWriters.get(topic)
    if (topicWriter === undefined) {
      topicWriter = this.#open(topic)
      this.#topicWriters.set(topic, topicWriter)
      topicWriter.catch(() => this.#topicWriters.delete(topic))
    }
    return topicWriter
  }

  async #open(topic: string): Promise<TopicWriter<Item>> {
    const writer = await this.lifetime.untilClosed(this.openWriter(topic), (unwanted) => unwanted.close())
    try {
      return { writer, receipts: await this.recover(writer.receipt) }
    } catch (error) {
      detach(writer.close())
      throw error
    }
  }
}

/**
 * Converts the first items to events, up to `bytesMax` or the first item with the id `lastId`. A single item may exceed
 * `bytesMax`. An item with invalid headers is added to `refused` instead.
 */
function firstPageOf<Item extends FeedItem>(
  items: readonly Item[],
  bytesMax: number,
  lastId: string | undefined,
  { refused }: SendResult<Item>,
): Map<LogEvent, Item> {
  const page = new Map<LogEvent, Item>()
  let bytes = 0
  for (const item of items) {
    const { key, id, body } = item
    bytes += Buffer.byteLength(body) + key.length + id.length + item.headers.length
    if (bytes > bytesMax && page.size > 0) break
    try {
      const headers = parseHeaders(item)
      if (Object.values(headers).some((value) => typeof value !== 'string')) throw new TypeError('a value is not a string')
      page.set({ key, id, headers, body }, item)
    } catch (error) {
      refused.push(toRefusedItem(item, invalidHeadersError(item, error)))
    }
    if (id === lastId) break
  }
  return page
}
