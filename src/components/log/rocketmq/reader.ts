/**
 * Reads the given RocketMQ topics as one ordered consumer group.
 *
 * At most one receive request is in flight per topic and broker, so an unavailable broker blocks only its own queues.
 * The next requests start when `read` returns the previously received entries. So while the owner is not reading, no
 * message uses up its delivery attempts.
 */
import { closedError, type Session } from '../../../connections/rocketmq/session.ts'
import { pause } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { notify } from '../../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import type { LogEntry, LogReader } from '../contract.ts'
import { nameInRocketmq } from './message.ts'
import { type Delivery, BrokerTopic, type BrokerTopicOptions } from './broker-topic.ts'

/** Route lookups discover new brokers and queues. */
const routeRefreshMs = 10_000
/**
 * The delay before a failed request is retried. It is also the longest wait of `read`, and the interval between route
 * lookups while there is a failure.
 */
const retryMs = 500
/** The longest time that `close` waits for acknowledgements in flight. */
const closeMsMax = 1_000
/** A warning is logged if the group stops retrying a message after fewer deliveries than this. */
const deliveriesMin = 1_000

interface ReadState {
  readonly brokerTopic: BrokerTopic
  isBusy: boolean
  /** A copy of `brokerTopic.settledAt`, made only after the received messages have been added to the list that `read` returns. */
  settledAt: number
  error: HeadraceError | null
}

const newReadState = (brokerTopic: BrokerTopic): ReadState => ({
  brokerTopic,
  isBusy: false,
  settledAt: brokerTopic.settledAt,
  error: null,
})

export class RocketmqReader implements LogReader {
  readonly behind = null
  settledAt: number | null = null
  readonly #session: Session
  readonly #options: BrokerTopicOptions
  readonly #lifetime = new Lifetime()
  readonly #wakeup = new Wakeup()
  /** The read state for each pair of topic and broker. */
  #readStates = new Map<string, ReadState>()
  #entries: Delivery[] = []
  /** Null while a route lookup is in progress. */
  #refreshedAt: number | null = performance.now()
  #refreshError: HeadraceError | null = null

  static async open(session: Session, options: BrokerTopicOptions & { readonly app: string }): Promise<RocketmqReader> {
    const reader = new RocketmqReader(session, options)
    await reader.#findBrokerTopics()
    const joins = await Promise.allSettled([...reader.#readStates.values()].map(({ brokerTopic }) => brokerTopic.join()))
    const deliveries = joins.flatMap((join) => (join.status === 'fulfilled' ? [join.value] : []))
    // Opening fails only if no broker could be joined. If only some brokers fail, their errors are reported later as read errors.
    if (deliveries.length === 0) throw (joins[0] as PromiseRejectedResult).reason
    if (Math.min(...deliveries) < deliveriesMin) {
      const message = `The RocketMQ group '${options.group}' stops retrying a command after ${Math.min(...deliveries)} deliveries, and later commands then overtake that command. Raise the limit with mqadmin updateSubGroup and -o true -r 1000000.`
      notify(options.app, 'warn', message)
    }
    return reader
  }

  private constructor(session: Session, options: BrokerTopicOptions) {
    this.#session = session
    this.#options = options
    session.lifetime.onClose(() => this.#lifetime.end())
  }

  get trouble(): HeadraceError | null {
    if (this.#lifetime.isClosed) return closedError()
    if (this.#options.positions.isStopped) return this.#options.positions.stopError
    return this.#refreshError ?? [...this.#readStates.values()].find(({ error }) => error !== null)?.error ?? null
  }

  get lagMs(): number | null {
    return this.trouble === null ? Math.max(...[...this.#readStates.values()].map(({ brokerTopic }) => brokerTopic.lagMs)) : null
  }

  async read(): Promise<LogEntry[]> {
    if (this.#entries.length === 0) {
      this.#startReceives()
      await this.#wakeup.wait({ signal: this.#lifetime.signal, ms: retryMs })
    }
    if (this.#lifetime.isClosed) return []
    const entries = [...this.#options.positions.takeEntries(), ...this.#entries]
    this.#entries = []
    const at = Math.min(...[...this.#readStates.values()].map(({ settledAt }) => settledAt))
    // The messages after a gap were received but not returned, so their redelivery is still to come.
    if (!this.#options.positions.isStopped) this.settledAt = Number.isFinite(at) ? at : null
    this.#startReceives()
    return entries
  }

  async acknowledge(entries: readonly LogEntry[]): Promise<void> {
    if (this.#lifetime.isClosed) return
    const delivered = entries.filter((entry): entry is Delivery => entry.message !== null)
    const byBrokerTopic = Map.groupBy(delivered, ({ brokerTopic }) => brokerTopic)
    await this.#lifetime.track(Promise.all([...byBrokerTopic].map(([source, deliveries]) => source.acknowledge(deliveries))))
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      await withTimeout(this.#lifetime.settled(), closeMsMax)
      this.#session.lifetime.end()
    })
  }

  #startReceives(): void {
    if (this.#lifetime.isClosed || this.#options.positions.isStopped) return
    for (const readState of this.#readStates.values()) if (!readState.isBusy) detach(this.#receive(readState))
    if (this.#refreshedAt !== null && performance.now() - this.#refreshedAt >= (this.trouble === null ? routeRefreshMs : retryMs))
      detach(this.#refreshRoutes())
  }

  async #receive(readState: ReadState): Promise<void> {
    readState.isBusy = true
    try {
      const entries = await readState.brokerTopic.receive()
      this.#entries.push(...entries)
      readState.settledAt = readState.brokerTopic.settledAt
      readState.error = null
    } catch (error) {
      readState.error = headraceErrorOf(error, 'engine-failed')
      await pause(retryMs, this.#lifetime.signal)
    }
    readState.isBusy = false
    this.#wakeup.wake()
  }

  async #refreshRoutes(): Promise<void> {
    this.#refreshedAt = null
    this.#refreshError = await this.#findBrokerTopics().then(
      () => null,
      (error: unknown) => headraceErrorOf(error, 'engine-failed'),
    )
    this.#refreshedAt = performance.now()
  }

  async #findBrokerTopics(): Promise<void> {
    const found = new Map<string, ReadState>()
    for (const topic of this.#options.topics)
      for (const route of await this.#session.routes(nameInRocketmq(topic), 'read')) {
        const name = `${topic} ${route.broker}`
        const readState = this.#readStates.get(name) ?? newReadState(new BrokerTopic(this.#session, this.#options, topic, route))
        readState.brokerTopic.route = route
        found.set(name, readState)
      }
    this.#readStates = found
  }
}
