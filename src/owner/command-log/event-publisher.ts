/**
 * Publishes the events in home to a log: one page of a topic at a time, with a *receipt* that
 * names its events. Whoever does not know what became of a page asks for the last receipt:
 *
 *   1 a new writer fences the older ones, and ends the page that they have left open
 *   2 home is asked whether this node still owns it: the log gives the fence to whoever asks last
 *   3 events of the last receipt that home still has are forgotten, not published
 *
 * That is so after a start and after every failure. A receipt names events by their numbers,
 * which home may give again when they are gone. So it names its last event by id and time too:
 * while home has that one, no number up to it was given again.
 */
import type { Home, QueuedEvent } from '../../home/contract.ts'
import type { LogEngine, LogEvent, LogWriter } from '../../command-log/contract.ts'
import { isCausedBy } from '../../queue/contract.ts'
import { toRefusedItem, type SendResult } from '../../queue/outbox/relay-appender.ts'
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
  /** Of events that the log has, and home too. */
  published: Receipt | null
}

export class LogEventPublisher {
  readonly #app: string
  readonly #home: PublisherHome
  readonly #topics: ReadonlyMap<string, LogEngine>
  readonly #lifetime = new Lifetime(() => new HeadraceError('queue-closed'))
  readonly #topicWriters = new Map<string, Promise<TopicWriter>>()

  constructor(app: string, home: PublisherHome, topics: ReadonlyMap<string, LogEngine>) {
    this.#app = app
    this.#home = home
    this.#topics = topics
  }

  has(topic: string): boolean {
    return this.#topics.has(topic)
  }

  /** Opens a topic before it has events: readers of the log wait for a page that an older owner has left open. */
  async open(topic: string): Promise<void> {
    await this.#topicWriterOf(topic)
  }

  /** As `send` of an outlet. The caller has forgotten what was published before it calls again. */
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
      // No event may follow, whose writer would end the page that is open.
      detach(this.open(topic).catch(() => undefined))
      return { published, refused: [toRefusedItem(culprit, failure)], blockedBy: null }
    }
  }

  /** A page on its way may be published: the next owner finds its receipt. */
  close(): Promise<void> {
    return this.#lifetime.close(() =>
      Promise.allSettled([...this.#topicWriters.values()].map(async (topicWriter) => (await topicWriter).writer.close())),
    )
  }

  /** Adds to `confirmed` what the log has of a page that may yet fail. */
  async #publish(topic: string, topicWriter: TopicWriter, events: readonly QueuedEvent[], confirmed: QueuedEvent[]): Promise<void> {
    const startedAt = performance.now()
    const last = events.at(-1) as QueuedEvent
    const numbers = events.map(({ n }) => n)
    // Events that were redriven come before those of the last receipt, which must stay in the next one.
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
    // Before, too: else an owner that was followed fences the next one at each try.
    await this.#assertOwnership()
    const writer = await this.#lifetime.untilClosed(engine.writer({ app: this.#app, topic }), (unwanted) => unwanted.close())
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

/** Those of the events that were published before. The last event of a receipt comes last, so the receipt ends with it. */
function takeAlreadyPublished(topicWriter: TopicWriter, events: readonly QueuedEvent[]): QueuedEvent[] {
  const { published } = topicWriter
  if (published === null) return []
  const alreadyPublished = events.filter(({ n }) => published.numbers.delete(n))
  if (!published.numbers.has(published.last.n)) topicWriter.published = null
  return alreadyPublished
}

/** The numbers stand as distances from the last one. */
function serializeReceipt({ n, id, at }: Receipt['last'], numbers: readonly number[]): string {
  return JSON.stringify({ n, id, at, before: numbers.map((each) => n - each) })
}

/** Null for what is no receipt: anybody may have written to its topic. */
function parseReceipt(text: string | null): Receipt | null {
  try {
    const { n, id, at, before } = JSON.parse(text ?? '') as Receipt['last'] & { readonly before: readonly number[] }
    return Number.isSafeInteger(n) && n > 0 ? { last: { n, id, at }, numbers: new Set(before.map((distance) => n - distance)) } : null
  } catch {
    return null
  }
}
