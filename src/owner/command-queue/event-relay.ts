/**
 * Runs an app's relay (`queue/outbox/relay.ts`), which publishes the events in home to the topics that the app
 * declares. An event for any other topic becomes a dead event, until the app is started with that topic declared.
 */
import type { EventOptions } from '../../app/definition.ts'
import type { QueuedEvent } from '../../home/contract.ts'
import { isLog, type LogEngine } from '../../components/log/contract.ts'
import { type GroupCounts, type QueueEngine, type QueueTopic, defaultGroup } from '../../components/queue/contract.ts'
import { DepthPoller } from '../../components/queue/depth-poller.ts'
import { offerDeadMessages } from '../../components/queue/inspect.ts'
import { topicLimitTable } from '../../components/queue/options.ts'
import { type OpenTopic, RelayAppender, type RelaySender } from '../../components/queue/outbox/relay-appender.ts'
import { type BlockedTopic, Relay } from '../../components/queue/outbox/relay.ts'
import { checkBounds } from '../../std/options/bounds.ts'
import { listen, notify } from '../../std/diagnostics.ts'
import { HeadraceError, isTlsFailure } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { LogEventPublisher } from '../command-log/event-publisher.ts'
import { EventFeed, type EventHome } from './event-feed.ts'

/** The longest time that startup waits for the topics to be declared. Commands are applied only after this wait. */
const declareMsMax = 2_000
/** The longest time that `close` waits for a home that does not respond. */
const closeMsMax = 500

export interface EventRelayOptions {
  readonly app: string
  readonly partition?: number | undefined
  /**
   * Null if the app emits no events. The relay still runs then, because an earlier version of the app may have left
   * events in home.
   */
  readonly target: { readonly engine: QueueEngine | LogEngine; readonly topics: EventOptions['topics'] } | null
  /** The log that the app reads commands from. A redriven invalid message is published to this log again. */
  readonly source?: LogEngine | null
  /** Set when no other node runs the app. A permanent engine error then fails the start, so that an operator sees it. */
  readonly failFast: boolean
}

export class EventRelay {
  readonly #app: string
  readonly #home: EventHome
  readonly #lifetime = new Lifetime(() => new HeadraceError('queue-closed'))
  readonly #declare = new Map<string, () => Promise<QueueTopic>>()
  /** The topic declarations that were begun at startup. Each stays here until the relay opens its topic. */
  readonly #declaring = new Map<string, Promise<QueueTopic>>()
  readonly #topics = new Map<string, QueueTopic>()
  readonly #depthPoller = new DepthPoller()
  readonly #logPublisher: LogEventPublisher
  readonly #feed: EventFeed
  readonly #relay: Relay<QueuedEvent>

  /**
   * Declares the topics, and starts publishing the events that a previous owner has left in home. While the queue is
   * unavailable, events wait, but commands do not. Throws only if `failFast` is set and the engine reports a permanent
   * error.
   */
  static async open(queue: EventRelayOptions, home: EventHome): Promise<EventRelay> {
    const relay = new EventRelay(queue, home)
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
      notify(relay.#app, 'warn', `Events wait until their queue accepts them: ${errorMessage(error)}`)
    }
    return relay
  }

  private constructor({ app, partition, target, source = null }: EventRelayOptions, home: EventHome) {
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
    this.#logPublisher = new LogEventPublisher(app, home, logs, partition)
    this.#feed = new EventFeed(home, new Set([...this.#declare.keys(), ...logs.keys()]), isLog(target?.engine))
    this.#relay = new Relay(this.#feed, (closed) => this.#createSender(closed), {
      onTopicBlocked: (topic, { message }) =>
        notify(this.#app, 'warn', `Events cannot be published to '${topic}' and are waiting: ${message}`),
      onDeadLetters: (count, { item, refusal }) =>
        notify(
          this.#app,
          'error',
          `Events of '${item.topic}' were moved to the dead events (${count}): ${refusal.message} See headrace dlq ls --events.`,
        ),
      onFeedError: ({ message }, failures) => {
        if (failures === 2 && !this.#lifetime.isClosed) notify(this.#app, 'warn', `Events cannot be read and are waiting: ${message}`)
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
    offerDeadMessages(this.#lifetime, engine, () => [...this.#topics.values()])
    // Report the depths of these topics in this process's metrics. Their consumers may run in processes that are not scraped, or
    // may not run at all.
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

  wake(): void {
    this.#relay.wake()
  }

  /** Returns false if there is no dead event at this position. */
  async redrive(position: number): Promise<boolean> {
    const [event] = await this.#home.events(1, position - 1)
    return event?.n === position && (await this.#feed.redrive([event]).finally(() => this.wake())) > 0
  }

  /** Events that have not been deleted from home are published after the next start, with the same ids. */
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

  /** `close` does not wait for calls to this topic, because its queue may be unavailable. */
  async #open(name: string): Promise<OpenTopic> {
    const declaring = this.#declaring.get(name) ?? this.#declare.get(name)?.() ?? Promise.reject(undeclaredTopicError(name))
    this.#declaring.delete(name)
    const topic = await this.#lifetime.untilClosed(declaring)
    const { partitions, isFirstFormat = false } = topic
    return { partitions, isFirstFormat, append: (messages) => this.#lifetime.untilClosed(topic.append(messages)) }
  }
}

const undeclaredTopicError = (topic: string): HeadraceError =>
  new HeadraceError(
    'topic-unknown',
    `The app does not declare the topic '${topic}' any more. Declare it again to have its events published.`,
  )
