/**
 * The events in home as a feed.
 *
 * Home is read once, from the first event to the newest, since reading takes the thread
 * that applies commands. Each topic has its first events in memory. When they are too many,
 * the others stay in home, and are read again from where the topic stopped. A backlog of
 * such topics is passed without being read, so that other topics do not wait for it after a start.
 */
import type { Home, QueuedEvent } from '../../home/contract.ts'
import type { Feed, FeedPage, RefusedItem } from '../../queue/outbox/feed-contract.ts'

/** Events in one read, and how long their bodies are together, about, in characters. */
const defaultReadMax = 500
const readCharactersMax = 4 * 1024 ** 2
/** The same for what one topic has in memory. */
const bufferEventsMax = 1_000
const bufferCharactersMax = 4 * 1024 ** 2
/** Events that are passed at once. */
const skipMax = 10_000

export type EventHome = Pick<Home, 'events' | 'skipEvents' | 'deleteEvents' | 'markEvents' | 'isOwned'>

/** Hears how many more events wait, and how many more are set aside; or fewer. */
export type EventCountListener = (waiting: number, setAside: number) => void

/** The first events of a topic. */
interface TopicBuffer {
  events: QueuedEvent[]
  characters: number
  /** The event after which its own must be read again; null when it has all that were read. */
  rereadAfter: number | null
}

export class EventFeed implements Feed<QueuedEvent> {
  readonly #home: EventHome
  readonly #declared: ReadonlySet<string>
  readonly #onCountChange: EventCountListener
  readonly #buffers = new Map<string, TopicBuffer>()
  /** Events that wait again, and that no line knows of yet. */
  readonly #redriven: Pick<QueuedEvent, 'n' | 'topic'>[] = []
  /** The last event that was read. */
  #lastRead = 0
  readonly #readLimit: number
  #readMax: number
  /** The last read has found as many events as it has asked for. */
  #hasBacklog = false

  /** With `fullPages` one read fills a page: for a log, where each page costs a transaction. */
  constructor(home: EventHome, declared: ReadonlySet<string>, onCountChange: EventCountListener, fullPages = false) {
    this.#readLimit = fullPages ? bufferEventsMax : defaultReadMax
    this.#readMax = this.#readLimit
    this.#home = home
    this.#declared = declared
    this.#onCountChange = onCountChange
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
    this.#onCountChange(-events.length, 0)
  }

  async moveToDeadLetters(refused: readonly RefusedItem<QueuedEvent>[]): Promise<void> {
    await this.#home.markEvents(refused.map(({ item, refusal }) => ({ ...item, refusal })))
    this.#removeFromBuffers(refused.map(({ item }) => item))
    this.#onCountChange(-refused.length, refused.length)
  }

  /** Lets events that are set aside wait again, in their old places. Returns how many of them were still set aside. */
  async redrive(events: readonly QueuedEvent[]): Promise<number> {
    try {
      const count = await this.#home.markEvents(events.map((event) => ({ ...event, refusal: undefined })))
      this.#onCountChange(count, -count)
      return count
    } finally {
      // A call that failed may have had its effect.
      for (const { n, topic } of events) this.#redriven.push({ n, topic })
    }
  }

  /** Takes the events that nobody has read yet. False when there are none. */
  async #readNew(): Promise<boolean> {
    if (this.#hasBacklog && (await this.#skipBacklog())) return true
    const limit = this.#readMax
    const events = await this.#readAfter(this.#lastRead)
    this.#hasBacklog = events.length === limit
    // Before any later event of their topic is taken. The next page reads them again.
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

  /** Passes events that their topics will read again. True when there may be more of those. */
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
    // What comes after the last that was read is for `#readNew`.
    for (const event of events)
      if (event.topic === topic && event.n <= this.#lastRead && buffer.rereadAfter === null) bufferEvent(buffer, event)
    const last = events.at(-1)?.n ?? this.#lastRead
    if (last < this.#lastRead) buffer.rereadAfter ??= last
  }

  /** The next events, fewer when they are large. */
  async #readAfter(n: number): Promise<QueuedEvent[]> {
    const events = await this.#home.events(this.#readMax, n)
    const characters = charactersOf(events)
    if (characters > readCharactersMax) this.#readMax = Math.max(1, Math.floor(this.#readMax / 2))
    else if (characters < readCharactersMax / 4) this.#readMax = Math.min(this.#readLimit, this.#readMax * 2)
    return events
  }

  /** Has a line read again from this event on, or from its first. */
  #rewind(buffer: TopicBuffer, n: number): void {
    if (n > this.#lastRead) return
    buffer.rereadAfter = Math.min(n - 1, (buffer.events[0]?.n ?? n) - 1, buffer.rereadAfter ?? n)
    buffer.events = []
    buffer.characters = 0
  }

  /** These wait no more. */
  #removeFromBuffers(events: readonly QueuedEvent[]): void {
    const numbers = new Set(events.map(({ n }) => n))
    for (const topic of new Set(events.map((event) => event.topic))) {
      const buffer = this.#bufferOf(topic)
      buffer.events = buffer.events.filter(({ n }) => !numbers.has(n))
      buffer.characters = charactersOf(buffer.events)
    }
  }

  #bufferOf(topic: string): TopicBuffer {
    let buffer = this.#buffers.get(topic)
    if (buffer === undefined) {
      buffer = { events: [], characters: 0, rereadAfter: null }
      this.#buffers.set(topic, buffer)
    }
    return buffer
  }
}

/** Puts an event that waits at the end of its line, or notes that the line stopped before it. */
function bufferEvent(buffer: TopicBuffer, event: QueuedEvent): void {
  if (event.refusal !== undefined) return
  if (hasCapacity(buffer, 1)) {
    buffer.events.push(event)
    buffer.characters += event.body.length
  } else buffer.rereadAfter = event.n - 1
}

/** Whether a line may have more; with `divisor`, that part of what it may have at most. */
const hasCapacity = ({ events, characters }: TopicBuffer, divisor: number): boolean =>
  events.length < bufferEventsMax / divisor && characters < bufferCharactersMax / divisor

const charactersOf = (events: readonly QueuedEvent[]): number => events.reduce((sum, { body }) => sum + body.length, 0)
