/**
 * Publishes the events that commands have emitted, in the order of their
 * commits, and forgets each once its queue has it.
 *
 * Each is published until its queue has it, and then not again, whatever becomes
 * of others: a topic that is full or away holds up its own events alone. What has
 * failed is published again in the order of the commits, and so is all that was on
 * its way behind it.
 *
 *   in home ──> on its way ──> published ──> forgotten
 *      └──── refused ─┘
 *
 * Home is read once, from the first event to the newest. The events of a topic that
 * takes no more at the moment stay there, and are read again from where it stopped.
 */
import { checkBounds } from '../../std/bounds.ts'
import { tell } from '../../std/diagnostics.ts'
import type { ErrorCode } from '../../std/error-table.ts'
import { HeadraceError, isTlsFailure } from '../../std/errors.ts'
import type { EventOptions } from '../../app/definition.ts'
import type { Home, QueuedEvent } from '../../home/contract.ts'
import {
  type Appended,
  type MessageHeaders,
  messageBytesLimit,
  type NewMessage,
  type QueueEngine,
  standardGroup,
} from '../../queue/contract.ts'
import { checkQueueLimits, topicLimitTable } from '../../queue/options.ts'
import { placeOf } from '../../queue/partition.ts'
import { TopicProducer } from '../../queue/producer.ts'
import { backoffMs, pause } from '../../std/backoff.ts'
import { detach } from '../../std/detach.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { errorMessage } from '../../std/thrown.ts'
import { Wakeup } from '../../std/wakeup.ts'
import { within } from '../../std/within.ts'
import { DeclaredTopic } from './declared-topic.ts'

/** Events in one page, and how long their bodies are together, about, in characters. */
const pageMax = 500
const pageCharactersMax = 4 * 1024 ** 2
/** The same for what is on its way to one topic; the others stay in home. */
const underWayMax = 1_000
const underWayCharactersMax = 4 * 1024 ** 2
/** How long the events of a page are waited for before those are forgotten that are published, in milliseconds. */
const patienceMs = 100
/** Longest wait for a topic that is full or away, in milliseconds; then the event is published anew. */
const publishMsMax = 3_600_000
const retryBaseMs = 20
const retryMaxMs = 1_000

/** Longest wait for the topics before commands are applied, in milliseconds. */
const declareMsMax = 2_000
/** Longest wait of `close` for a home that is silent, in milliseconds. */
const closeMsMax = 500
/** Refusals of one event alone: to hold others back for it would stop its topic for good. */
const ofOneEvent: readonly ErrorCode[] = ['message-too-large', 'message-invalid']

type Feed = Pick<Home, 'events' | 'forgetEvents'>

export interface EventQueue {
  readonly app: string
  readonly engine: QueueEngine
  readonly topics: EventOptions['topics']
  /** This is the start of an app that no other node runs: somebody sees it fail. */
  readonly mayRefuse: boolean
}

/** Publishing to one topic, until something fails. */
interface Run {
  readonly life: Lifetime
  readonly producer: TopicProducer
}

interface Topic {
  readonly target: DeclaredTopic
  run: Run
  readonly partitions: number
  /** Refusals since something was published last. */
  failures: number
  /** Nothing is published before its next try. */
  pauses: boolean
  /** Events on their way, and the characters of their bodies. */
  underWay: number
  characters: number
  /** The event after which its own must be read again; null when all that were read are on their way. */
  behind: number | null
}

export class EventRelay {
  readonly #app: string
  readonly #home: Feed
  readonly #topics: ReadonlyMap<string, Topic>
  readonly #forgotten: (events: number) => void
  readonly #life: Lifetime
  /** Numbers of the events that are on their way, or published and not forgotten. */
  readonly #begun = new Set<number>()
  /** Of those, the ones that are published. */
  #published: number[] = []
  /** The last event that was read. */
  #read = 0
  #pageMax = pageMax
  /** Topics that events wait for, and that the app does not declare any more. */
  readonly #unknown = new Set<string>()
  readonly #wakeup = new Wakeup()

  /**
   * Declares the topics, and begins with what an earlier life has left. While the queue is
   * away, events wait, and nothing else does. Throws with `mayRefuse` alone: what the engine
   * refuses for good.
   */
  static async open({ app, engine, topics, mayRefuse }: EventQueue, home: Feed, forgotten: (events: number) => void): Promise<EventRelay> {
    const life = new Lifetime()
    const declared = Object.entries(topics).map(([name, options]) => {
      const { partitions, messagesMax } = checkBounds(topicLimitTable, options)
      return new DeclaredTopic(engine, { name, partitions, groups: options.groups ?? [standardGroup], messagesMax }, life.signal)
    })
    const relay = new EventRelay(app, home, new Map(declared.map((topic) => [topic.name, towards(topic, life)])), forgotten, life)
    const late = (): never => {
      throw new HeadraceError('engine-timeout')
    }
    try {
      await within(Promise.all(declared.map((topic) => topic.found())), declareMsMax, late)
    } catch (error) {
      if (mayRefuse && !(HeadraceError.is(error) && error.retryable && !isTlsFailure(error))) {
        await relay.close()
        throw error
      }
      relay.#warn(`Events wait until their queue takes them: ${errorMessage(error)}`)
    }
    return relay
  }

  private constructor(app: string, home: Feed, topics: ReadonlyMap<string, Topic>, forgotten: (events: number) => void, life: Lifetime) {
    this.#app = app
    this.#home = home
    this.#topics = topics
    this.#forgotten = forgotten
    this.#life = life
    detach(life.keep(this.#run()))
  }

  /** Events were committed. */
  wake(): void {
    this.#wakeup.wake()
  }

  /** Publishes nothing more. What is not forgotten is published by the next start, under the same ids. */
  close(): Promise<void> {
    return this.#life.close(() => within(this.#life.settled(), closeMsMax))
  }

  async #run(): Promise<void> {
    for (let failures = 0; !this.#life.isOver; ) {
      try {
        let found = await this.#readOn()
        for (const [name, topic] of this.#topics) if (await this.#catchUp(name, topic)) found = true
        const forgotten = await this.#forget()
        failures = 0
        if (found || forgotten > 0) continue
        await this.#wakeup.wait({ signal: this.#life.signal })
      } catch (error) {
        failures += 1
        if (failures === 2) this.#warn(`Events cannot be read, and wait: ${errorMessage(error)}`)
        await pause(backoffMs(failures - 1, retryBaseMs, retryMaxMs), this.#life.signal)
      }
    }
  }

  /** Begins with the events that nobody has read yet. False when there are none. */
  async #readOn(): Promise<boolean> {
    const page = await this.#page(this.#read)
    const publishing: Promise<void>[] = []
    for (const event of page) {
      this.#read = event.n
      const topic = this.#topics.get(event.topic)
      if (topic === undefined) this.#tellUnknown(event.topic)
      else if (topic.behind === null && !this.#begin(event, topic, publishing)) topic.behind = event.n - 1
    }
    await within(Promise.all(publishing), patienceMs)
    return page.length > 0
  }

  /** Goes on with a topic that had no room, or has refused something. False when it must still wait, or needs nothing. */
  async #catchUp(name: string, topic: Topic): Promise<boolean> {
    const { behind } = topic
    if (behind === null || topic.pauses || !hasRoom(topic, 2)) return false
    const page = await this.#page(behind)
    // Something before that was refused meanwhile.
    if (topic.behind !== behind) return true
    const publishing: Promise<void>[] = []
    topic.behind = null
    for (const event of page) {
      // What comes then has not been read, and all topics have it from there.
      if (event.n > this.#read) break
      if (event.topic === name && !this.#begin(event, topic, publishing)) {
        topic.behind = event.n - 1
        break
      }
    }
    const last = page.at(-1)
    if (topic.behind === null && last !== undefined && last.n < this.#read) topic.behind = last.n
    await within(Promise.all(publishing), patienceMs)
    return true
  }

  /** The next events, fewer when they are large. */
  async #page(after: number): Promise<QueuedEvent[]> {
    const page = await this.#home.events(this.#pageMax, after)
    const characters = page.reduce((sum, { body }) => sum + body.length, 0)
    if (characters > pageCharactersMax) this.#pageMax = Math.max(1, Math.floor(this.#pageMax / 2))
    else if (characters < pageCharactersMax / 4) this.#pageMax = Math.min(pageMax, this.#pageMax * 2)
    return page
  }

  /** Forgets what is published. Returns how many events that were. */
  async #forget(): Promise<number> {
    // A copy: more are published meanwhile.
    const published = [...this.#published]
    if (published.length === 0) return 0
    await this.#home.forgetEvents(published)
    this.#published = this.#published.slice(published.length)
    for (const n of published) this.#begun.delete(n)
    this.#forgotten(published.length)
    return published.length
  }

  /** Puts an event on its way, unless it is. False when its topic takes nothing now. */
  #begin(event: QueuedEvent, topic: Topic, publishing: Promise<void>[]): boolean {
    if (this.#begun.has(event.n)) return true
    if (topic.pauses || !hasRoom(topic, 1) || this.#life.isOver) return false
    this.#begun.add(event.n)
    publishing.push(this.#publish(event, topic))
    return true
  }

  #tellUnknown(topic: string): void {
    if (this.#unknown.has(topic)) return
    this.#unknown.add(topic)
    this.#warn(`Events for the topic '${topic}' wait, which the app does not declare any more. Declare it again to have them published.`)
  }

  async #publish({ n, topic: name, key, id, headers, body, at }: QueuedEvent, topic: Topic): Promise<void> {
    const message: NewMessage = {
      partition: placeOf(key, topic),
      key,
      id,
      headers: JSON.parse(headers) as MessageHeaders,
      body,
      publishedAt: at,
      availableAt: null,
    }
    const { life, producer } = topic.run
    topic.underWay += 1
    topic.characters += body.length
    try {
      await producer.publish(message, life.signal)
      topic.failures = 0
      this.#published.push(n)
    } catch (error) {
      this.#begun.delete(n)
      topic.behind = Math.min(topic.behind ?? n, n - 1)
      if (!HeadraceError.is(error) || !ofOneEvent.includes(error.code)) life.end()
      if (!topic.pauses) detach(this.#pause(name, topic, error))
    }
    topic.underWay -= 1
    topic.characters -= body.length
    this.wake()
  }

  /** All that the topic has refused comes after that, in order. */
  async #pause(name: string, topic: Topic, error: unknown): Promise<void> {
    if (this.#life.isOver) return
    topic.pauses = true
    topic.failures += 1
    if (topic.failures === 2) this.#warn(`Events cannot be published to '${name}', and wait: ${errorMessage(error)}`)
    await pause(backoffMs(topic.failures - 1, retryBaseMs, retryMaxMs), this.#life.signal)
    if (topic.run.life.isOver) topic.run = runTo(topic.target, this.#life)
    topic.pauses = false
    this.wake()
  }

  #warn(message: string): void {
    tell('headrace:notice', () => ({ app: this.#app, level: 'warn', message }))
  }
}

function runTo(topic: DeclaredTopic, relay: Lifetime): Run {
  const life = new Lifetime(() => new HeadraceError('queue-closed'))
  life.atClose(relay.atClose(() => life.end()))
  const append = async (messages: readonly NewMessage[]): Promise<Appended[]> => {
    // The producer goes on at once with what came behind an event that it has refused. After a turn that refusal has ended the run.
    await new Promise(setImmediate)
    life.check()
    return topic.append(messages)
  }
  const limits = checkQueueLimits({ messageBytesMax: messageBytesLimit, publishTimeoutMs: publishMsMax })
  // A full topic is waited for: the events are safe where they are.
  return { life, producer: new TopicProducer({ name: topic.name, partitions: topic.partitions, append }, limits, 'wait') }
}

function towards(topic: DeclaredTopic, relay: Lifetime): Topic {
  return {
    target: topic,
    run: runTo(topic, relay),
    partitions: topic.partitions,
    failures: 0,
    pauses: false,
    underWay: 0,
    characters: 0,
    behind: null,
  }
}

/** Whether a topic may have more on its way; with `parts`, that part of what it may have at most. */
const hasRoom = ({ underWay, characters }: Topic, parts: number): boolean =>
  underWay < underWayMax / parts && characters < underWayCharactersMax / parts
