/**
 * The relay of an app (`queue/outbox/relay.ts`): from the events in home to the topics that the app
 * declares. An event of any other topic is set aside, until a start that declares its topic.
 */
import type { EventOptions } from '../../app/definition.ts'
import type { QueuedEvent } from '../../home/contract.ts'
import { isLog, type LogEngine } from '../../command-log/contract.ts'
import { type GroupCounts, type QueueEngine, type QueueTopic, standardGroup } from '../../queue/contract.ts'
import { DepthLooks } from '../../queue/depth-poller.ts'
import { topicLimitTable } from '../../queue/options.ts'
import { type OpenTopic, Outlet, type Sender } from '../../queue/outbox/relay-appender.ts'
import { type HeldTopic, Relay } from '../../queue/outbox/relay.ts'
import { checkBounds } from '../../std/options/bounds.ts'
import { listen, tell } from '../../std/diagnostics.ts'
import { HeadraceError, isTlsFailure } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { within } from '../../std/async/timeout.ts'
import { LogOutlet } from '../command-log/event-publisher.ts'
import { type Counted, EventFeed, type EventHome } from './event-feed.ts'

/** Longest wait for the topics before commands are applied, in milliseconds. */
const declareMsMax = 2_000
/** Longest wait of `close` for a home that is silent, in milliseconds. */
const closeMsMax = 500

export interface EventQueue {
  readonly app: string
  /** Null for an app that emits nothing: an earlier version of it may have left events. */
  readonly target: { readonly engine: QueueEngine | LogEngine; readonly topics: EventOptions['topics'] } | null
  /** The log that commands come from. Its messages that were set aside go back to it when they are redriven. */
  readonly source?: LogEngine | null
  /** This is the start of an app that no other node runs: somebody sees it fail. */
  readonly mayRefuse: boolean
}

export class EventRelay {
  readonly #app: string
  readonly #home: EventHome
  readonly #life = new Lifetime(() => new HeadraceError('queue-closed'))
  /** What declares each topic. */
  readonly #declare = new Map<string, () => Promise<QueueTopic>>()
  /** The declarations of the start, until the relay asks for their topics. */
  readonly #declaring = new Map<string, Promise<QueueTopic>>()
  /** Those that were declared. */
  readonly #topics = new Map<string, QueueTopic>()
  readonly #looks = new DepthLooks()
  readonly #logs: LogOutlet
  readonly #feed: EventFeed
  readonly #relay: Relay<QueuedEvent>

  /**
   * Declares the topics, and begins with what an earlier life has left. While the queue is
   * away, events wait, and nothing else does. Throws with `mayRefuse` alone: what the engine
   * refuses for good.
   */
  static async open(queue: EventQueue, home: EventHome, counted: Counted): Promise<EventRelay> {
    const relay = new EventRelay(queue, home, counted)
    const late = (): never => {
      throw new HeadraceError('engine-timeout')
    }
    try {
      const opening = Object.keys(queue.target?.topics ?? {}).map((name) => relay.#declaring.get(name) ?? relay.#logs.open(name))
      if (opening.length > 0) await within(Promise.all(opening), declareMsMax, late)
    } catch (error) {
      if (queue.mayRefuse && !(HeadraceError.is(error) && error.retryable && !isTlsFailure(error))) {
        await relay.close()
        throw error
      }
      relay.#tell('warn', `Events wait until their queue accepts them: ${errorMessage(error)}`)
    }
    return relay
  }

  private constructor({ app, target, source = null }: EventQueue, home: EventHome, counted: Counted) {
    this.#app = app
    this.#home = home
    const logs = new Map<string, LogEngine>()
    if (source !== null) for (const name of source.commandTopics(app)) logs.set(name, source)
    if (target !== null) {
      const { engine, topics } = target
      if (!isLog(engine)) this.#declareAll(engine, topics)
      for (const name of Object.keys(topics))
        if (isLog(engine)) logs.set(name, engine)
        else logs.delete(name)
    }
    this.#logs = new LogOutlet(app, home, logs)
    this.#feed = new EventFeed(home, new Set([...this.#declare.keys(), ...logs.keys()]), counted, isLog(target?.engine))
    this.#relay = new Relay(this.#feed, (closed) => this.#outlet(closed), {
      held: (topic, { message }) => this.#tell('warn', `Events cannot be published to '${topic}' and are waiting: ${message}`),
      setAside: (count, { item, refusal }) =>
        this.#tell(
          'error',
          `Events of '${item.topic}' were moved to the dead events (${count}): ${refusal.message} See headrace dlq ls --events.`,
        ),
      failed: ({ message }, failures) => {
        if (failures === 2 && !this.#life.isOver) this.#tell('warn', `Events cannot be read and are waiting: ${message}`)
      },
    })
  }

  #declareAll(engine: QueueEngine, topics: EventOptions['topics']): void {
    for (const [name, options] of Object.entries(topics)) {
      const { partitions, messagesMax } = checkBounds(topicLimitTable, options)
      const declare = async (): Promise<QueueTopic> => {
        const topic = await engine.declare({ name, partitions, groups: options.groups ?? [standardGroup], messagesMax })
        this.#topics.set(name, topic)
        return topic
      }
      const declaring = declare()
      this.#declare.set(name, declare)
      this.#declaring.set(name, declaring)
      declaring.catch(() => this.#declaring.delete(name))
    }
    // Their consumers may be in no process that is scraped, or nowhere.
    this.#life.atClose(
      listen('headrace:queue-look', ({ add }) => {
        for (const [name, topic] of this.#topics)
          add(
            engine.engine,
            this.#looks.at(name, () => this.#counts(name, topic)),
          )
      }),
    )
  }

  #outlet(closed: AbortSignal): Sender<QueuedEvent> {
    const refusal = (name: string): HeadraceError | null => (this.#declare.has(name) ? null : undeclared(name))
    const queues = new Outlet({ refusal, open: (name) => this.#open(name) }, closed)
    return { send: (topic, events, until) => (this.#logs.has(topic) ? this.#logs.send(topic, events) : queues.send(topic, events, until)) }
  }

  get held(): HeldTopic[] {
    return this.#relay.held
  }

  /** Events were committed. */
  wake(): void {
    this.#relay.wake()
  }

  /** Lets an event that is set aside wait again. False when there is none at this position. */
  async redrive(position: number): Promise<boolean> {
    const [event] = await this.#home.events(1, position - 1)
    return event?.n === position && (await this.#feed.redrive([event]).finally(() => this.wake())) > 0
  }

  /** Publishes nothing more. What is not forgotten is published by the next start, under the same ids. */
  close(): Promise<void> {
    return this.#life.close(async () => {
      await within(this.#relay.close(), closeMsMax)
      await within(this.#logs.close(), closeMsMax)
    })
  }

  async #counts(name: string, topic: QueueTopic): Promise<GroupCounts[]> {
    const counts: GroupCounts[] = []
    for (const group of await this.#life.during(topic.groups())) {
      const paused = await this.#life.during(topic.isPaused(group))
      counts.push({ topic: name, group, paused, partitions: await this.#life.during(topic.counts(group)) })
    }
    return counts
  }

  /** `close` does not wait for the calls to this topic, whose queue may be away. */
  async #open(name: string): Promise<OpenTopic> {
    const declaring = this.#declaring.get(name) ?? this.#declare.get(name)?.() ?? Promise.reject(undeclared(name))
    this.#declaring.delete(name)
    const topic = await this.#life.during(declaring)
    const { partitions, isFirstFormat = false } = topic
    return { partitions, isFirstFormat, append: (messages) => this.#life.during(topic.append(messages)) }
  }

  #tell(level: 'warn' | 'error', message: string): void {
    tell('headrace:notice', () => ({ app: this.#app, level, message }))
  }
}

const undeclared = (topic: string): HeadraceError =>
  new HeadraceError(
    'topic-unknown',
    `The app does not declare the topic '${topic}' any more. Declare it again to have its events published.`,
  )
