/**
 * Publishes the events in home to a log (see `queue/outbox/log-publisher.ts`), and defines their receipts. After a start
 * and after every failure:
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
import type { LogEngine, LogWriter } from '../../components/log/contract.ts'
import { LogPublisher, type Receipts } from '../../components/queue/outbox/log-publisher.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

export type PublisherHome = Pick<Home, 'events' | 'isOwned'>

interface Receipt {
  readonly last: Pick<QueuedEvent, 'n' | 'id' | 'at'>
  readonly numbers: Set<number>
}

export class LogEventPublisher extends LogPublisher<QueuedEvent> {
  readonly #app: string
  readonly #partition: number | undefined
  readonly #home: PublisherHome
  readonly #topics: ReadonlyMap<string, LogEngine>

  constructor(app: string, home: PublisherHome, topics: ReadonlyMap<string, LogEngine>, partition?: number) {
    super()
    this.#app = app
    this.#partition = partition
    this.#home = home
    this.#topics = topics
  }

  has(topic: string): boolean {
    return this.#topics.has(topic)
  }

  protected async openWriter(topic: string): Promise<LogWriter> {
    const engine = this.#topics.get(topic) as LogEngine
    // Check before opening the writer too. Otherwise an owner that has been replaced would fence its successor on every attempt.
    await this.#assertOwnership()
    return engine.writer({
      app: this.#app,
      topic,
      partition: this.#partition,
      isCommandTopic: engine.commandTopics(this.#app).includes(topic),
    })
  }

  protected async recover(receipt: string | null): Promise<Receipts<QueuedEvent>> {
    await this.#assertOwnership()
    return new EventReceipts(await this.lifetime.untilClosed(this.#stillInHome(parseReceipt(receipt))))
  }

  async #assertOwnership(): Promise<void> {
    const isOwned = await this.lifetime.untilClosed(this.#home.isOwned?.() ?? Promise.resolve(true))
    if (!isOwned) throw new HeadraceError('engine-unavailable', 'Home does not confirm that this node is the owner.')
  }

  async #stillInHome(receipt: Receipt | null): Promise<Receipt | null> {
    if (receipt === null) return null
    const { n, id, at } = receipt.last
    const [event] = await this.#home.events(1, n - 1)
    return event?.n === n && event.id === id && event.at === at ? receipt : null
  }
}

class EventReceipts implements Receipts<QueuedEvent> {
  /** The receipt for events that are already in the log but have not been deleted from home. Null if there are no such events. */
  #published: Receipt | null

  constructor(published: Receipt | null) {
    this.#published = published
  }

  /**
   * Returns the events that the last receipt lists, and removes them from `#published`. That copy is discarded once the
   * receipt's last event has been seen, because that event is always sent after the receipt's other events.
   */
  takePublished(events: readonly QueuedEvent[]): QueuedEvent[] | null {
    const published = this.#published
    if (published === null) return null
    const alreadyPublished = events.filter(({ n }) => published.numbers.delete(n))
    if (!published.numbers.has(published.last.n)) this.#published = null
    return alreadyPublished.length === 0 ? null : alreadyPublished
  }

  receiptOf(page: readonly QueuedEvent[]): string {
    const last = page.at(-1) as QueuedEvent
    // Redriven events have lower numbers than the events of the last receipt. When such events are published, the new receipt
    // must still list the events of the last receipt.
    if (this.#published !== null && this.#published.last.n < last.n) this.#published = null
    return serializeReceipt(this.#published?.last ?? last, [...page.map(({ n }) => n), ...(this.#published?.numbers ?? [])])
  }
}

/** The event numbers are stored as distances from the number of the last event. */
function serializeReceipt({ n, id, at }: Receipt['last'], numbers: readonly number[]): string {
  return JSON.stringify({ n, id, at, before: numbers.map((each) => n - each) })
}

/** Returns null for an invalid receipt, because any program may have written to the topic of the receipts. */
function parseReceipt(text: string | null): Receipt | null {
  try {
    const { n, id, at, before } = JSON.parse(text ?? '') as Receipt['last'] & { readonly before: readonly number[] }
    return Number.isSafeInteger(n) && n > 0 ? { last: { n, id, at }, numbers: new Set(before.map((distance) => n - distance)) } : null
  } catch {
    return null
  }
}
