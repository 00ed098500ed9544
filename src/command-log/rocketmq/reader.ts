/**
 * Reads some topics as one ordered group. Each source has one call at a time, so a broker that is
 * away holds up only its own queues. The next calls begin when the last entries are handed out:
 * while the owner takes nothing, no message uses up its deliveries.
 */
import { closed, type Session } from '../../connections/rocketmq/session.ts'
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { tell } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { within } from '../../std/async/timeout.ts'
import type { LogEntry, LogReader } from '../contract.ts'
import { nameInRocketmq } from './message.ts'
import { type Delivery, Source, type SourceOptions } from './broker-topic.ts'

/** Between two looks for new brokers and queues, in milliseconds. */
const lookEveryMs = 10_000
/** The same while something fails, the pause of what has failed, and the longest wait of `read`. */
const retryMs = 500
/** Longest wait of `close` for acknowledgements, in milliseconds. */
const closeMsMax = 1_000
/** A group that gives a message up after fewer deliveries is warned of. */
const deliveriesMin = 1_000

interface Reading {
  readonly source: Source
  isBusy: boolean
  /** That of the source, once its messages are among the entries. */
  settledAt: number
  trouble: HeadraceError | null
}

const readingOf = (source: Source): Reading => ({ source, isBusy: false, settledAt: source.settledAt, trouble: null })

export class RocketmqReader implements LogReader {
  readonly behind = null
  settledAt: number | null = null
  readonly #session: Session
  readonly #options: SourceOptions
  readonly #life = new Lifetime()
  readonly #wakeup = new Wakeup()
  /** By topic and broker. */
  #readings = new Map<string, Reading>()
  #entries: Delivery[] = []
  /** When the last look has ended; null while one is under way. */
  #lookedAt: number | null = performance.now()
  #lookFailure: HeadraceError | null = null

  static async open(session: Session, options: SourceOptions & { readonly app: string }): Promise<RocketmqReader> {
    const reader = new RocketmqReader(session, options)
    await reader.#findSources()
    const joins = await Promise.allSettled([...reader.#readings.values()].map(({ source }) => source.join()))
    const deliveries = joins.flatMap((join) => (join.status === 'fulfilled' ? [join.value] : []))
    // What one broker of several fails with is a trouble of reading.
    if (deliveries.length === 0) throw (joins[0] as PromiseRejectedResult).reason
    if (Math.min(...deliveries) < deliveriesMin) {
      const message = `The RocketMQ group '${options.group}' stops retrying a command after ${Math.min(...deliveries)} deliveries, and later commands then overtake that command. Raise the limit with mqadmin updateSubGroup and -o true -r 1000000.`
      tell('headrace:notice', () => ({ app: options.app, level: 'warn', message }))
    }
    return reader
  }

  private constructor(session: Session, options: SourceOptions) {
    this.#session = session
    this.#options = options
    session.life.atClose(() => this.#life.end())
  }

  get trouble(): HeadraceError | null {
    if (this.#life.isOver) return closed()
    return this.#lookFailure ?? [...this.#readings.values()].find(({ trouble }) => trouble !== null)?.trouble ?? null
  }

  async read(): Promise<LogEntry[]> {
    if (this.#entries.length === 0) {
      this.#ask()
      await this.#wakeup.wait({ signal: this.#life.signal, ms: retryMs })
    }
    if (this.#life.isOver) return []
    const entries = this.#entries
    this.#entries = []
    const at = Math.min(...[...this.#readings.values()].map(({ settledAt }) => settledAt))
    this.settledAt = Number.isFinite(at) ? at : null
    this.#ask()
    return entries
  }

  async acknowledge(entries: readonly LogEntry[]): Promise<void> {
    if (this.#life.isOver) return
    const bySource = groupBy(entries as readonly Delivery[], ({ source }) => source)
    await this.#life.keep(Promise.all([...bySource].map(([source, own]) => source.acknowledge(own))))
  }

  close(): Promise<void> {
    return this.#life.close(async () => {
      await within(this.#life.settled(), closeMsMax)
      this.#session.life.end()
    })
  }

  #ask(): void {
    if (this.#life.isOver) return
    for (const reading of this.#readings.values()) if (!reading.isBusy) detach(this.#receive(reading))
    if (this.#lookedAt !== null && performance.now() - this.#lookedAt >= (this.trouble === null ? lookEveryMs : retryMs))
      detach(this.#look())
  }

  async #receive(reading: Reading): Promise<void> {
    reading.isBusy = true
    try {
      const entries = await reading.source.receive()
      this.#entries.push(...entries)
      reading.settledAt = reading.source.settledAt
      reading.trouble = null
    } catch (error) {
      reading.trouble = headraceErrorOf(error, 'engine-failed')
      await pause(retryMs, this.#life.signal)
    }
    reading.isBusy = false
    this.#wakeup.wake()
  }

  async #look(): Promise<void> {
    this.#lookedAt = null
    this.#lookFailure = await this.#findSources().then(
      () => null,
      (error: unknown) => headraceErrorOf(error, 'engine-failed'),
    )
    this.#lookedAt = performance.now()
  }

  async #findSources(): Promise<void> {
    const found = new Map<string, Reading>()
    for (const topic of this.#options.topics)
      for (const route of await this.#session.routes(nameInRocketmq(topic), 'read')) {
        const name = `${topic} ${route.broker}`
        const reading = this.#readings.get(name) ?? readingOf(new Source(this.#session, this.#options, topic, route))
        reading.source.route = route
        found.set(name, reading)
      }
    this.#readings = found
  }
}
