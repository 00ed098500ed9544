/**
 * The events in home as a feed.
 *
 * Home is read once, from the first event to the newest, since reading takes the thread
 * that applies commands. Each topic has its first events in memory. When they are too many,
 * the others stay in home, and are read again from where the topic stopped. A backlog of
 * such topics is passed without being read, so that other topics do not wait for it after a start.
 */
import type { Home, QueuedEvent } from '../../home/contract.ts'
import type { Feed, Page, Refused } from '../../queue/outbox/feed-contract.ts'

/** Events in one read, and how long their bodies are together, about, in characters. */
const usualReadMax = 500
const readCharactersMax = 4 * 1024 ** 2
/** The same for what one topic has in memory. */
const lineMax = 1_000
const lineCharactersMax = 4 * 1024 ** 2
/** Events that are passed at once. */
const passMax = 10_000

export type EventHome = Pick<Home, 'events' | 'passEvents' | 'forgetEvents' | 'markEvents' | 'isOwned'>

/** Hears how many more events wait, and how many more are set aside; or fewer. */
export type Counted = (waiting: number, setAside: number) => void

/** The first events of a topic. */
interface Line {
  events: QueuedEvent[]
  characters: number
  /** The event after which its own must be read again; null when it has all that were read. */
  behind: number | null
}

export class EventFeed implements Feed<QueuedEvent> {
  readonly #home: EventHome
  readonly #declared: ReadonlySet<string>
  readonly #counted: Counted
  readonly #lines = new Map<string, Line>()
  /** Events that wait again, and that no line knows of yet. */
  readonly #redriven: Pick<QueuedEvent, 'n' | 'topic'>[] = []
  /** The last event that was read. */
  #read = 0
  readonly #readLimit: number
  #readMax: number
  /** The last read has found as many events as it has asked for. */
  #hasBacklog = false

  /** With `wholePages` one read fills a page: for a log, where each page costs a transaction. */
  constructor(home: EventHome, declared: ReadonlySet<string>, counted: Counted, wholePages = false) {
    this.#readLimit = wholePages ? lineMax : usualReadMax
    this.#readMax = this.#readLimit
    this.#home = home
    this.#declared = declared
    this.#counted = counted
  }

  async page(passedOver: readonly string[]): Promise<Page<QueuedEvent>> {
    for (const { n, topic } of this.#redriven.splice(0)) this.#rewind(this.#lineOf(topic), n)
    let more = await this.#readOn()
    const free = [...this.#lines].filter(([topic]) => !passedOver.includes(topic))
    for (const [topic, line] of free) {
      if (line.behind === null || !hasRoom(line, 2)) continue
      await this.#catchUp(topic, line, line.behind)
      more = true
    }
    return { items: free.flatMap(([, { events }]) => events), more }
  }

  async forget(events: readonly QueuedEvent[]): Promise<void> {
    await this.#home.forgetEvents(events.map(({ n }) => n))
    this.#left(events)
    this.#counted(-events.length, 0)
  }

  async setAside(refused: readonly Refused<QueuedEvent>[]): Promise<void> {
    await this.#home.markEvents(refused.map(({ item, refusal }) => ({ ...item, refusal })))
    this.#left(refused.map(({ item }) => item))
    this.#counted(-refused.length, refused.length)
  }

  /** Lets events that are set aside wait again, in their old places. Returns how many of them were still set aside. */
  async redrive(events: readonly QueuedEvent[]): Promise<number> {
    try {
      const count = await this.#home.markEvents(events.map((event) => ({ ...event, refusal: undefined })))
      this.#counted(count, -count)
      return count
    } finally {
      // A call that failed may have had its effect.
      for (const { n, topic } of events) this.#redriven.push({ n, topic })
    }
  }

  /** Takes the events that nobody has read yet. False when there are none. */
  async #readOn(): Promise<boolean> {
    if (this.#hasBacklog && (await this.#pass())) return true
    const limit = this.#readMax
    const events = await this.#after(this.#read)
    this.#hasBacklog = events.length === limit
    // Before any later event of their topic is taken. The next page reads them again.
    const declaredAgain = events.filter(({ topic, refusal }) => refusal?.code === 'topic-unknown' && this.#declared.has(topic))
    if (declaredAgain.length > 0) await this.redrive(declaredAgain)
    else
      for (const event of events) {
        this.#read = event.n
        const line = this.#lineOf(event.topic)
        if (line.behind === null) take(line, event)
      }
    return events.length > 0
  }

  /** Passes events that their topics will read again. True when there may be more of those. */
  async #pass(): Promise<boolean> {
    const topics = [...this.#lines].flatMap(([topic, { behind }]) => (behind === null ? [] : [topic]))
    if (topics.length === 0) return false
    const before = this.#read
    this.#read = await this.#home.passEvents(topics, before, passMax)
    return this.#read === before + passMax
  }

  async #catchUp(topic: string, line: Line, behind: number): Promise<void> {
    const events = await this.#after(behind)
    line.behind = null
    // What comes after the last that was read is for `#readOn`.
    for (const event of events) if (event.topic === topic && event.n <= this.#read && line.behind === null) take(line, event)
    const last = events.at(-1)?.n ?? this.#read
    if (last < this.#read) line.behind ??= last
  }

  /** The next events, fewer when they are large. */
  async #after(n: number): Promise<QueuedEvent[]> {
    const events = await this.#home.events(this.#readMax, n)
    const characters = charactersOf(events)
    if (characters > readCharactersMax) this.#readMax = Math.max(1, Math.floor(this.#readMax / 2))
    else if (characters < readCharactersMax / 4) this.#readMax = Math.min(this.#readLimit, this.#readMax * 2)
    return events
  }

  /** Has a line read again from this event on, or from its first. */
  #rewind(line: Line, n: number): void {
    if (n > this.#read) return
    line.behind = Math.min(n - 1, (line.events[0]?.n ?? n) - 1, line.behind ?? n)
    line.events = []
    line.characters = 0
  }

  /** These wait no more. */
  #left(events: readonly QueuedEvent[]): void {
    const numbers = new Set(events.map(({ n }) => n))
    for (const topic of new Set(events.map((event) => event.topic))) {
      const line = this.#lineOf(topic)
      line.events = line.events.filter(({ n }) => !numbers.has(n))
      line.characters = charactersOf(line.events)
    }
  }

  #lineOf(topic: string): Line {
    let line = this.#lines.get(topic)
    if (line === undefined) {
      line = { events: [], characters: 0, behind: null }
      this.#lines.set(topic, line)
    }
    return line
  }
}

/** Puts an event that waits at the end of its line, or notes that the line stopped before it. */
function take(line: Line, event: QueuedEvent): void {
  if (event.refusal !== undefined) return
  if (hasRoom(line, 1)) {
    line.events.push(event)
    line.characters += event.body.length
  } else line.behind = event.n - 1
}

/** Whether a line may have more; with `parts`, that part of what it may have at most. */
const hasRoom = ({ events, characters }: Line, parts: number): boolean =>
  events.length < lineMax / parts && characters < lineCharactersMax / parts

const charactersOf = (events: readonly QueuedEvent[]): number => events.reduce((sum, { body }) => sum + body.length, 0)
