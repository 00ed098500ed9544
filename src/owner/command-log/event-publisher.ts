/**
 * Publishes the events in home to a log, one page per topic at a time. Each page is written with a *receipt* that lists
 * its events. After a start and after every failure, the publisher does not know whether the last page was published,
 * so it reads the last receipt:
 *
 * 1. A new writer fences the older writers, and ends any page transaction that they have left open.
 * 2. The publisher checks that this node still owns home, because the log lets the most recent writer fence all others.
 * 3. Events that are listed in the last receipt and are still in home are deleted without being published again.
 *
 * A receipt lists events by their numbers, and home may reuse a number after its event is deleted. So a receipt also
 * has the id and the time of its last event. While home still has that event, no number up to that event's number has
 * been reused.
 */
import type { Home, QueuedEvent } from '../../home/contract.ts'
import type { LogEngine, LogEvent, LogWriter } from '../../command-log/contract.ts'
import { isCausedBy } from '../../queue/contract.ts'
import { toRefusedItem, type SendResult } from '../../queue/outbox/relay-publisher.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'

export type PublisherHome = Pick<Home, 'events' | 'isOwned'>

interface Receipt {
  readonly last: Pick<QueuedEvent, 'n' | 'id' | 'at'>
  readonly numbers: Set<number>
}

interface TopicWriter {
  readonly writer: LogWriter
  /** The receipt for events that are already in the log but have not been deleted from home. Null if there are no such events. */
  published: Receipt | null
}

export class LogEventPublisher {
  readonly #app: string
  readonly #partition: number | undefined
  readonly #home: PublisherHome
  readonly #topics: ReadonlyMap<string, LogEngine>
  readonly #lifetime = new Lifetime(() => new HeadraceError('queue-closed'))
  readonly #topicWriters = new Map<string, Promise<TopicWriter>>()

  constructor(app: string, home: PublisherHome, topics: ReadonlyMap<string, LogEngine>, partition?: number) {
    this.#app = app
    this.#partition = partition
    this.#home = home
    this.#topics = topics
  }

  has(topic: string): boolean {
    return this.#topics.has(topic)
  }

  /**
   * Opens the writer of a topic even before there are events to publish. This ends any transaction in which a previous
   * owner was publishing events. Consumers of the log are blocked for as long as such a transaction stays open.
   */
  async open(topic: string): Promise<void> {
    await this.#topicWriterOf(topic)
  }

  /**
   * Publishes a page of events, with the same contract as `RelaySender.send`. The caller must delete the published
   * events from home before it calls again.
   */
  async send(topic: string, events: readonly QueuedEvent[]): Promise<SendResult<QueuedEvent>> {
    let topicWriter: TopicWriter | null = null
    const published: QueuedEvent[] = []
    try {
      topicWriter = await this.#topicWriterOf(topic)
      const alreadyPublished = takeAlreadyPublished(topicWriter, events)
      if (alreadyPublished.length === 0) await this.#publish(topic, topicWriter, events, published)
      return { published: alreadyPublished.length === 0 ? [...events] : alreadyPublished, refused: [], blockedBy: null }
    } catch (error) {
      if (topicWriter !== null) {
        this.#topicWriters.delete(topic)
        detach(topicWriter.writer.close())
      }
      const failure = headraceErrorOf(error, 'engine-failed')
      const culprit = events.find((event) => isCausedBy(event, failure) && !published.includes(event))
      if (culprit === undefined) return { published, refused: [], blockedBy: failure }
      // Open a new writer for the topic now, which ends the log transaction that the failed page of events has left open. There
      // may be no further event that would cause a writer to be opened.
      detach(this.open(topic).catch(() => undefined))
      return { published, refused: [toRefusedItem(culprit, failure)], blockedBy: null }
    }
  }

  /**
   * Closes all writers that publish to the log. A page of events that is in flight may still be published, and the next
   * owner then finds its receipt.
   */
  close(): Promise<void> {
    return this.#lifetime.close(() =>
      Promise.allSettled([...this.#topicWriters.values()].map(async (topicWriter) => (await topicWriter).writer.close())),
    )
  }

  /** Publishes one page with its receipt. Each event that the log confirms is added to `confirmed`, even if the page fails later. */
  async #publish(topic: string, topicWriter: TopicWriter, events: readonly QueuedEvent[], confirmed: QueuedEvent[]): Promise<void> {
    const startedAt = performance.now()
    const last = events.at(-1) as QueuedEvent
    const numbers = events.map(({ n }) => n)
    // Redriven events have lower numbers than the events of the last receipt. When such events are published, the new receipt
    // must still list the events of the last receipt.
    if (topicWriter.published !== null && topicWriter.published.last.n < last.n) topicWriter.published = null
    const receipt = serializeReceipt(topicWriter.published?.last ?? last, [...numbers, ...(topicWriter.published?.numbers ?? [])])
    const page = new Map<LogEvent, QueuedEvent>(events.map((event) => [logEventOf(event), event]))
    this.#lifetime.throwIfClosed()
    await topicWriter.writer.publish([...page.keys()], receipt, (event) => confirmed.push(page.get(event) as QueuedEvent))
    crashPoint('log.after-page')
    const waitMs = performance.now() - startedAt
    publish('headrace:queue-publish', () => ({ topic, event: 'kept', messages: events.length, duplicates: 0, waitMs, code: null }))
  }

  #topicWriterOf(topic: string): Promise<TopicWriter> {
    let topicWriter = this.#topicWriters.get(topic)
    if (topicWriter === undefined) {
      topicWriter = this.#open(topic)
      this.#topicWriters.set(topic, topicWriter)
      topicWriter.catch(() => this.#topicWriters.delete(topic))
    }
    return topicWriter
  }

  async #open(topic: string): Promise<TopicWriter> {
    const engine = this.#topics.get(topic) as LogEngine
    // Check that this node still owns home before opening the log writer, as well as afterwards. Otherwise an owner that has been
    // replaced would fence its successor on every attempt.
    await this.#assertOwnership()
    const opening = engine.writer({ app: this.#app, topic, partition: this.#partition })
    const writer = await this.#lifetime.untilClosed(opening, (unwanted) => unwanted.close())
    try {
      await this.#assertOwnership()
      return { writer, published: await this.#lifetime.untilClosed(this.#stillInHome(parseReceipt(writer.receipt))) }
    } catch (error) {
      detach(writer.close())
      throw error
    }
  }

  async #assertOwnership(): Promise<void> {
    const isOwned = await this.#lifetime.untilClosed(this.#home.isOwned?.() ?? Promise.resolve(true))
    if (!isOwned) throw new HeadraceError('engine-unavailable', 'Home does not confirm that this node is the owner.')
  }

  async #stillInHome(receipt: Receipt | null): Promise<Receipt | null> {
    if (receipt === null) return null
    const { n, id, at } = receipt.last
    const [event] = await this.#home.events(1, n - 1)
    return event?.n === n && event.id === id && event.at === at ? receipt : null
  }
}

const logEventOf = ({ key, id, headers, body }: QueuedEvent): LogEvent => ({ key, id, headers: JSON.parse(headers), body })

/**
 * Returns the events in `events` that the last receipt lists as already published, and removes them from the in-memory
 * copy of that receipt. The copy is discarded once the receipt's last event has been seen, because that event is always
 * sent after the receipt's other events.
 */
function takeAlreadyPublished(topicWriter: TopicWriter, events: readonly QueuedEvent[]): QueuedEvent[] {
  const { published } = topicWriter
  if (published === null) return []
  const alreadyPublished = events.filter(({ n }) => published.numbers.delete(n))
  if (!published.numbers.has(published.last.n)) topicWriter.published = null
  return alreadyPublished
}

/** Serializes a receipt. The event numbers are stored as distances from the number of the last event. */
function serializeReceipt({ n, id, at }: Receipt['last'], numbers: readonly number[]): string {
  return JSON.stringify({ n, id, at, before: numbers.map((each) => n - each) })
}

/** Parses a receipt. Returns null if the text is not a valid receipt, because any program may have written to the topic of the receipts. */
function parseReceipt(text: string | null): Receipt | null {
  try {
    const { n, id, at, before } = JSON.parse(text ?? '') as Receipt['last'] & { readonly before: readonly number[] }
    return Number.isSafeInteger(n) && n > 0 ? { last: { n, id, at }, numbers: new Set(before.map((distance) => n - distance)) } : null
  } catch {
    return null
  }
}
