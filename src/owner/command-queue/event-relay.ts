/**
 * The relay of an app (`queue/outbox/relay.ts`): from the events in home to the topics that the app
 * declares. An event of any other topic is set aside, until a start that declares its topic.
 */
import type { EventOptions } from '../../app/definition.ts'
import type { QueuedEvent } from '../../home/contract.ts'
import { isLog, type LogEngine } from '../../command-log/contract.ts'
import { type GroupCounts, type QueueEngine, type QueueTopic, defaultGroup } from '../../queue/contract.ts'
import { DepthPoller } from '../../queue/depth-poller.ts'
import { topicLimitTable } from '../../queue/options.ts'
import { type OpenTopic, RelayAppender, type RelaySender } from '../../queue/outbox/relay-appender.ts'
import { type BlockedTopic, Relay } from '../../queue/outbox/relay.ts'
import { checkBounds } from '../../std/options/bounds.ts'
import { listen, publish } from '../../std/diagnostics.ts'
import { HeadraceError, isTlsFailure } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { LogEventPublisher } from '../command-log/event-publisher.ts'
import { type EventCountListener, EventFeed, type EventHome } from './event-feed.ts'

/** Longest wait for the topics before commands are applied, in milliseconds. */
const declareMsMax = 2_000
/** Longest wait of `close` for a home that is silent, in milliseconds. */
const closeMsMax = 500

export interface EventRelayOptions {
  readonly app: string
  /** Null for an app that emits nothing: an earlier version of it may have left events. */
  readonly target: { readonly engine: QueueEngine | LogEngine; readonly topics: EventOptions['topics'] } | null
  /** The log that commands come from. Its messages that were set aside go back to it when they are redriven. */
  readonly source?: LogEngine | null
  /** This is the start of an app that no other node runs: somebody sees it fail. */
  readonly failFast: boolean
}

export class EventRelay {
  readonly #app: string
  readonly #home: EventHome
  readonly #lifetime = new Lifetime(() => new HeadraceError('queue-closed'))
  /** What declares each topic. */
  readonly #declare = new Map<string, () => Promise<QueueTopic>>()
  /** The declarations of the start, until the relay asks for their topics. */
  readonly #declaring = new Map<string, Promise<QueueTopic>>()
  /** Those that were declared. */
  readonly #topics = new Map<string, QueueTopic>()
  readonly #depthPoller = new DepthPoller()
  readonly #logPublisher: LogEventPublisher
  readonly #feed: EventFeed
  readonly #relay: Relay<QueuedEvent>

  /**
   * Declares the topics, and begins with what an earlier life has left. While the queue is
   * away, events wait, and nothing else does. Throws with `failFast` alone: what the engine
   * refuses for good.
   */
  static async open(queue: EventRelayOptions, home: EventHome, onCountChange: EventCountListener): Promise<EventRelay> {
    const relay = new EventRelay(queue, home, onCountChange)
    const throwTimeout = (): never => {
      throw new HeadraceError('engine-timeout')
    }
    try {
      const opening = Object.keys(queue.target?.topics ?? {}).map((name) => relay.#declaring.get(name) ?? relay.#logPublisher.open(name))
      if (opening.length > 0) await withTimeout(Promise.all(opening), declareMsMax, throwTimeout)
    } catch (error) {
      if (queue.failFast && !(HeadraceError.is(error) && error.retryable && !isTlsFailure(error))) {
        await relay.close()
        throw error
      }
      relay.#publishNotice('warn', `Events wait until their queue accepts them: ${errorMessage(error)}`)
    }
    return relay
  }

  private constructor({ app, target, source = null }: EventRelayOptions, home: EventHome, onCountChange: EventCountListener) {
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
    this.#logPublisher = new LogEventPublisher(app, home, logs)
    this.#feed = new EventFeed(home, new Set([...this.#declare.keys(), ...logs.keys()]), onCountChange, isLog(target?.engine))
    this.#relay = new Relay(this.#feed, (closed) => this.#createSender(closed), {
      onTopicBlocked: (topic, { message }) =>
        this.#publishNotice('warn', `Events cannot be published to '${topic}' and are waiting: ${message}`),
      onDeadLetters: (count, { item, refusal }) =>
        this.#publishNotice(
          'error',
          `Events of '${item.topic}' were moved to the dead events (${count}): ${refusal.message} See headrace dlq ls --events.`,
        ),
      onFeedError: ({ message }, failures) => {
        if (failures === 2 && !this.#lifetime.isClosed) this.#publishNotice('warn', `Events cannot be read and are waiting: ${message}`)
      },
    })
  }

  #declareAll(engine: QueueEngine, topics: EventOptions['topics']): void {
    for (const [name, options] of Object.entries(topics)) {
      const { partitions, messagesMax } = checkBounds(topicLimitTable, options)
      const declare = async (): Promise<QueueTopic> => {
        const topic = await engine.declare({ name, partitions, groups: options.groups ?? [defaultGroup], messagesMax })
        this.#topics.set(name, topic)
        return topic
      }
      const declaring = declare()
      this.#declare.set(name, declare)
      this.#declaring.set(name, declaring)
      declaring.catch(() => this.#declaring.delete(name))
    }
    // Their consumers may be in no process that is scraped, or nowhere.
    this.#lifetime.onClose(
      listen('headrace:queue-look', ({ add }) => {
        for (const [name, topic] of this.#topics)
          add(
            engine.engine,
            this.#depthPoller.poll(name, () => this.#counts(name, topic)),
          )
      }),
    )
  }

  #createSender(closed: AbortSignal): RelaySender<QueuedEvent> {
    const validateName = (name: string): HeadraceError | null => (this.#declare.has(name) ? null : undeclaredTopicError(name))
    const queues = new RelayAppender({ validateName, open: (name) => this.#open(name) }, closed)
    return {
      send: (topic, events, until) =>
        this.#logPublisher.has(topic) ? this.#logPublisher.send(topic, events) : queues.send(topic, events, until),
    }
  }

  get held(): BlockedTopic[] {
    return this.#relay.blockedTopics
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
    return this.#lifetime.close(async () => {
      await withTimeout(this.#relay.close(), closeMsMax)
      await withTimeout(this.#logPublisher.close(), closeMsMax)
    })
  }

  async #counts(name: string, topic: QueueTopic): Promise<GroupCounts[]> {
    const counts: GroupCounts[] = []
    for (const group of await this.#lifetime.untilClosed(topic.groups())) {
      const paused = await this.#lifetime.untilClosed(topic.isPaused(group))
      counts.push({ topic: name, group, paused, partitions: await this.#lifetime.untilClosed(topic.counts(group)) })
    }
    return counts
  }

  /** `close` does not wait for the calls to this topic, whose queue may be away. */
  async #open(name: string): Promise<OpenTopic> {
    const declaring = this.#declaring.get(name) ?? this.#declare.get(name)?.() ?? Promise.reject(undeclaredTopicError(name))
    this.#declaring.delete(name)
    const topic = await this.#lifetime.untilClosed(declaring)
    const { partitions, isFirstFormat = false } = topic
    return { partitions, isFirstFormat, append: (messages) => this.#lifetime.untilClosed(topic.append(messages)) }
  }

  #publishNotice(level: 'warn' | 'error', message: string): void {
    publish('headrace:notice', () => ({ app: this.#app, level, message }))
  }
}

const undeclaredTopicError = (topic: string): HeadraceError =>
  new HeadraceError(
    'topic-unknown',
    `The app does not declare the topic '${topic}' any more. Declare it again to have its events published.`,
  )
