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
import { isBlamed } from '../../queue/contract.ts'
import { refusedFor, type Sent } from '../../queue/outbox/relay-appender.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'

export type OutletHome = Pick<Home, 'events' | 'isOwned'>

interface Receipt {
  readonly last: Pick<QueuedEvent, 'n' | 'id' | 'at'>
  readonly numbers: Set<number>
}

interface Way {
  readonly writer: LogWriter
  /** Of events that the log has, and home too. */
  published: Receipt | null
}

export class LogOutlet {
  readonly #app: string
  readonly #home: OutletHome
  readonly #topics: ReadonlyMap<string, LogEngine>
  readonly #life = new Lifetime(() => new HeadraceError('queue-closed'))
  readonly #ways = new Map<string, Promise<Way>>()

  constructor(app: string, home: OutletHome, topics: ReadonlyMap<string, LogEngine>) {
    this.#app = app
    this.#home = home
    this.#topics = topics
  }

  has(topic: string): boolean {
    return this.#topics.has(topic)
  }

  /** Opens a topic before it has events: readers of the log wait for a page that an older owner has left open. */
  async open(topic: string): Promise<void> {
    await this.#wayOf(topic)
  }

  /** As `send` of an outlet. The caller has forgotten what was published before it calls again. */
  async send(topic: string, events: readonly QueuedEvent[]): Promise<Sent<QueuedEvent>> {
    let way: Way | null = null
    const published: QueuedEvent[] = []
    try {
      way = await this.#wayOf(topic)
      const known = takeKnown(way, events)
      if (known.length === 0) await this.#publish(topic, way, events, published)
      return { published: known.length === 0 ? [...events] : known, refused: [], obstacle: null }
    } catch (error) {
      if (way !== null) {
        this.#ways.delete(topic)
        detach(way.writer.close())
      }
      const why = headraceErrorOf(error, 'engine-failed')
      const culprit = events.find((event) => isBlamed(event, why) && !published.includes(event))
      if (culprit === undefined) return { published, refused: [], obstacle: why }
      // No event may follow, whose writer would end the page that is open.
      detach(this.open(topic).catch(() => undefined))
      return { published, refused: [refusedFor(culprit, why)], obstacle: null }
    }
  }

  /** A page on its way may be published: the next owner finds its receipt. */
  close(): Promise<void> {
    return this.#life.close(() => Promise.allSettled([...this.#ways.values()].map(async (way) => (await way).writer.close())))
  }

  /** Adds to `confirmed` what the log has of a page that may yet fail. */
  async #publish(topic: string, way: Way, events: readonly QueuedEvent[], confirmed: QueuedEvent[]): Promise<void> {
    const startedAt = performance.now()
    const last = events.at(-1) as QueuedEvent
    const numbers = events.map(({ n }) => n)
    // Events that were redriven come before those of the last receipt, which must stay in the next one.
    if (way.published !== null && way.published.last.n < last.n) way.published = null
    const receipt = textOf(way.published?.last ?? last, [...numbers, ...(way.published?.numbers ?? [])])
    const page = new Map<LogEvent, QueuedEvent>(events.map((event) => [logEventOf(event), event]))
    this.#life.check()
    await way.writer.publish([...page.keys()], receipt, (event) => confirmed.push(page.get(event) as QueuedEvent))
    crashPoint('log.after-page')
    const waitMs = performance.now() - startedAt
    tell('headrace:queue-publish', () => ({ topic, event: 'kept', messages: events.length, duplicates: 0, waitMs, code: null }))
  }

  #wayOf(topic: string): Promise<Way> {
    let way = this.#ways.get(topic)
    if (way === undefined) {
      way = this.#open(topic)
      this.#ways.set(topic, way)
      way.catch(() => this.#ways.delete(topic))
    }
    return way
  }

  async #open(topic: string): Promise<Way> {
    const engine = this.#topics.get(topic) as LogEngine
    // Before, too: else an owner that was followed fences the next one at each try.
    await this.#mustOwn()
    const writer = await this.#life.during(engine.writer({ app: this.#app, topic }), (unwanted) => unwanted.close())
    try {
      await this.#mustOwn()
      return { writer, published: await this.#life.during(this.#stillInHome(receiptIn(writer.receipt))) }
    } catch (error) {
      detach(writer.close())
      throw error
    }
  }

  async #mustOwn(): Promise<void> {
    const isOwned = await this.#life.during(this.#home.isOwned?.() ?? Promise.resolve(true))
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
function takeKnown(way: Way, events: readonly QueuedEvent[]): QueuedEvent[] {
  const { published } = way
  if (published === null) return []
  const known = events.filter(({ n }) => published.numbers.delete(n))
  if (!published.numbers.has(published.last.n)) way.published = null
  return known
}

/** The numbers stand as distances from the last one. */
function textOf({ n, id, at }: Receipt['last'], numbers: readonly number[]): string {
  return JSON.stringify({ n, id, at, before: numbers.map((each) => n - each) })
}

/** Null for what is no receipt: anybody may have written to its topic. */
function receiptIn(text: string | null): Receipt | null {
  try {
    const { n, id, at, before } = JSON.parse(text ?? '') as Receipt['last'] & { readonly before: readonly number[] }
    return Number.isSafeInteger(n) && n > 0 ? { last: { n, id, at }, numbers: new Set(before.map((distance) => n - distance)) } : null
  } catch {
    return null
  }
}
