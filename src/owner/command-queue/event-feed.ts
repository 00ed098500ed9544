/**
 * Provides the events in home as a feed for the relay.
 *
 * Reading runs on the thread that applies commands, so all topics share a single scan of home, from the first event to
 * the newest. Each topic buffers its first events in memory. When a buffer is full, the topic's further events stay in
 * home, and are read again later from where the buffer ended. The shared scan skips a backlog of events whose topics
 * have full buffers, so that this backlog does not delay the other topics after a start.
 */
import type { Home, QueuedEvent } from '../../home/contract.ts'
import type { Feed, FeedPage, RefusedItem } from '../../components/queue/outbox/feed-contract.ts'

/** The limits of one read. The second is approximate, and counts the characters of the bodies. */
const defaultReadMax = 500
const readCharactersMax = 4 * 1024 ** 2
/** The limits of one topic's buffer. The second counts the characters of the bodies. */
const bufferEventsMax = 1_000
const bufferCharactersMax = 4 * 1024 ** 2
/** The maximum number of events that the shared scan skips in one call to home. */
const skipMax = 10_000

export type EventHome = Pick<Home, 'events' | 'skipEvents' | 'deleteEvents' | 'markEvents' | 'isOwned'>

interface TopicBuffer {
  events: QueuedEvent[]
  characters: number
  /**
   * Set when the buffer overflows: the events after this number must be read from home again. Null if the buffer has
   * all of the topic's events that have been read so far.
   */
  rereadAfter: number | null
}

export class EventFeed implements Feed<QueuedEvent> {
  readonly #home: EventHome
  readonly #declared: ReadonlySet<string>
  readonly #buffers = new Map<string, TopicBuffer>()
  /** The events that were redriven since the last page was read. Their buffers must still be rewound. */
  readonly #redriven: Pick<QueuedEvent, 'n' | 'topic'>[] = []
  #lastRead = 0
  readonly #readLimit: number
  #readMax: number
  /** True if the last read returned as many events as were requested, so home may have more. */
  #hasBacklog = false

  /**
   * With `fullPages`, one read from home can fill a page. It is set when events go to a log, where each page costs a
   * transaction.
   */
  constructor(home: EventHome, declared: ReadonlySet<string>, fullPages = false) {
    this.#readLimit = fullPages ? bufferEventsMax : defaultReadMax
    this.#readMax = this.#readLimit
    this.#home = home
    this.#declared = declared
  }

  async readPage(skippedTopics: readonly string[]): Promise<FeedPage<QueuedEvent>> {
    for (const { n, topic } of this.#redriven.splice(0)) this.#rewind(this.#bufferOf(topic), n)
    let hasMore = await this.#readNew()
    const free = [...this.#buffers].filter(([topic]) => !skippedTopics.includes(topic))
    for (const [topic, buffer] of free) {
      if (buffer.rereadAfter === null || !hasCapacity(buffer, 2)) continue
      await this.#catchUp(topic, buffer, buffer.rereadAfter)
      hasMore = true
    }
    return { items: free.flatMap(([, { events }]) => events), hasMore }
  }

  async remove(events: readonly QueuedEvent[]): Promise<void> {
    await this.#home.deleteEvents(events.map(({ n }) => n))
    this.#removeFromBuffers(events)
  }

  async moveToDeadLetters(refused: readonly RefusedItem<QueuedEvent>[]): Promise<void> {
    await this.#home.markEvents(refused.map(({ item, refusal }) => ({ ...item, refusal })))
    this.#removeFromBuffers(refused.map(({ item }) => item))
  }

  /** The events keep their original positions. Returns how many of them were still dead events. */
  async redrive(events: readonly QueuedEvent[]): Promise<number> {
    try {
      return await this.#home.markEvents(events.map((event) => ({ ...event, refusal: undefined })))
    } finally {
      // Read the events again even after an error, because a failed call may still have taken effect.
      for (const { n, topic } of events) this.#redriven.push({ n, topic })
    }
  }

  /** Returns false if there are no unread events. */
  async #readNew(): Promise<boolean> {
    if (this.#hasBacklog && (await this.#skipBacklog())) return true
    const limit = this.#readMax
    const events = await this.#readAfter(this.#lastRead)
    this.#hasBacklog = events.length === limit
    // Some events became dead events because their topic was unknown. If that topic is now declared again, redrive them before
    // any later event of the topic is buffered. The next read from home returns these events again.
    const declaredAgain = events.filter(({ topic, refusal }) => refusal?.code === 'topic-unknown' && this.#declared.has(topic))
    if (declaredAgain.length > 0) await this.redrive(declaredAgain)
    else
      for (const event of events) {
        this.#lastRead = event.n
        const buffer = this.#bufferOf(event.topic)
        if (buffer.rereadAfter === null) bufferEvent(buffer, event)
      }
    return events.length > 0
  }

  /**
   * Skips the events whose topic has a full buffer, which are read again later anyway. Returns true if there may be
   * more to skip.
   */
  async #skipBacklog(): Promise<boolean> {
    const topics = [...this.#buffers].flatMap(([topic, { rereadAfter }]) => (rereadAfter === null ? [] : [topic]))
    if (topics.length === 0) return false
    const before = this.#lastRead
    this.#lastRead = await this.#home.skipEvents(topics, before, skipMax)
    return this.#lastRead === before + skipMax
  }

  async #catchUp(topic: string, buffer: TopicBuffer, rereadAfter: number): Promise<void> {
    const events = await this.#readAfter(rereadAfter)
    buffer.rereadAfter = null
    // `#readNew` buffers the events after `#lastRead`.
    for (const event of events)
      if (event.topic === topic && event.n <= this.#lastRead && buffer.rereadAfter === null) bufferEvent(buffer, event)
    const last = events.at(-1)?.n ?? this.#lastRead
    if (last < this.#lastRead) buffer.rereadAfter ??= last
  }

  /** Reduces the size of later reads if the events are large. */
  async #readAfter(n: number): Promise<QueuedEvent[]> {
    const events = await this.#home.events(this.#readMax, n)
    const characters = charactersOf(events)
    if (characters > readCharactersMax) this.#readMax = Math.max(1, Math.floor(this.#readMax / 2))
    else if (characters < readCharactersMax / 4) this.#readMax = Math.min(this.#readLimit, this.#readMax * 2)
    return events
  }

  /** Empties the buffer. Reading restarts at event `n`, or at the first buffered event if that event is earlier. */
  #rewind(buffer: TopicBuffer, n: number): void {
    if (n > this.#lastRead) return
    buffer.rereadAfter = Math.min(n - 1, (buffer.events[0]?.n ?? n) - 1, buffer.rereadAfter ?? n)
    buffer.events = []
    buffer.characters = 0
  }

  #removeFromBuffers(events: readonly QueuedEvent[]): void {
    const numbers = new Set(events.map(({ n }) => n))
    for (const topic of new Set(events.map((event) => event.topic))) {
      const buffer = this.#bufferOf(topic)
      buffer.events = buffer.events.filter(({ n }) => !numbers.has(n))
      buffer.characters = charactersOf(buffer.events)
    }
  }

  #bufferOf(topic: string): TopicBuffer {
    return this.#buffers.getOrInsertComputed(topic, () => ({ events: [], characters: 0, rereadAfter: null }))
  }
}

/** If the buffer is full, records that reading must resume at this event. */
function bufferEvent(buffer: TopicBuffer, event: QueuedEvent): void {
  if (event.refusal !== undefined) return
  if (hasCapacity(buffer, 1)) {
    buffer.events.push(event)
    buffer.characters += event.body.length
  } else buffer.rereadAfter = event.n - 1
}

/** Returns true if the buffer is below its limits divided by `divisor`. */
const hasCapacity = ({ events, characters }: TopicBuffer, divisor: number): boolean =>
  events.length < bufferEventsMax / divisor && characters < bufferCharactersMax / divisor

const charactersOf = (events: readonly QueuedEvent[]): number => events.reduce((sum, { body }) => sum + body.length, 0)
