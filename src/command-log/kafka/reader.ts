/**
 * Reads all partitions of the given Kafka topics from the given positions, without a consumer group.
 *
 * At most one request is in flight per leader. The request looks up offsets if a cursor needs one, and otherwise
 * fetches records. An unavailable broker therefore blocks only its own partitions. The next requests start when `read`
 * returns the previously fetched entries.
 */
import { closedError, type Session } from '../../connections/kafka/cluster.ts'
import { codes } from '../../connections/kafka/errors.ts'
import { formatAddress } from '../../std/net/address.ts'
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { publish } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import type { LogEntry, LogReader, ReaderOptions } from '../contract.ts'
import { earliestOffset, type Cursor, Cursors, positionOf } from './cursors.ts'
import { type FetchResult, fetchFrom } from './fetch.ts'
import { messageConverter } from './message.ts'
import { describeTopics, noLeaderError, offsetsOf, partitionsIn, readAction, refuseCompacted } from './topics.ts'

/** How long a broker keeps a fetch request open while there are no new records, in milliseconds. */
const fetchWaitMs = 500
/** The interval between metadata requests, which discover new partitions and leaders, in milliseconds. */
const metadataRefreshMs = 5_000
/**
 * The delay before a failed partition is retried, in milliseconds. It is also the interval between metadata requests
 * while there is a failure.
 */
const retryMs = 250

export interface KafkaReaderOptions extends ReaderOptions {
  /** Maps each topic name to the command that all of its messages are treated as, or to null if the headers name the command. */
  readonly topics: ReadonlyMap<string, string | null>
  readonly passGap: string | undefined
}

export class KafkaReader implements LogReader {
  settledAt: number | null = null
  readonly #session: Session
  readonly #options: KafkaReaderOptions
  readonly #cursors: Cursors
  readonly #wakeup = new Wakeup()
  /** The addresses of the Kafka partition leaders that have a request in flight. */
  readonly #busy = new Set<string>()
  /** The time at which the last metadata refresh finished, or null while a refresh is in progress. */
  #refreshedAt: number | null = performance.now()
  #refreshError: HeadraceError | null = null

  static async open(session: Session, options: KafkaReaderOptions): Promise<KafkaReader> {
    const names = [...options.topics.keys()]
    const described = await describeTopics(session, names)
    const topics = names.map((topic) => [topic, partitionsIn(described, topic)] as const)
    const uncheckedTopics = await refuseCompacted(session, names)
    const reader = new KafkaReader(session, options)
    if (uncheckedTopics.length > 0)
      reader.#publishNotice(
        'warn',
        `Kafka does not show whether ${uncheckedTopics.join(', ')} is compacted. Compaction would lose commands. Grant DescribeConfigs on each topic listed.`,
      )
    for (const [topic, partitions] of topics) reader.#cursors.update(topic, partitions)
    return reader
  }

  private constructor(session: Session, options: KafkaReaderOptions) {
    this.#session = session
    this.#options = options
    this.#cursors = new Cursors(options.positions, options.passGap, (description) =>
      this.#publishNotice('error', `${description}. Reading continues, because passGap allows it.`),
    )
  }

  get trouble(): HeadraceError | null {
    if (this.#session.lifetime.isClosed) return closedError()
    const first = this.#cursors.stopError ?? this.#refreshError
    if (first !== null) return first
    for (const { error } of this.#cursors.all.values()) if (error !== null) return error
    return null
  }

  get behind(): number | null {
    const known = [...this.#cursors.all.values()].flatMap(({ end, from }) => (end === null ? [] : [Math.max(0, end - from.offset)]))
    return known.length === 0 ? null : known.reduce((sum, each) => sum + each, this.#cursors.entries.length)
  }

  async read(paused?: ReadonlySet<string>): Promise<LogEntry[]> {
    const cursors = this.#cursors
    if (cursors.entries.length === 0) {
      this.#startFetches(paused)
      await this.#wakeup.wait({ signal: this.#session.lifetime.signal, ms: retryMs })
    }
    const { entries } = cursors
    cursors.entries = []
    const hasCaughtUp = ({ firstEnd, from }: Cursor): boolean => firstEnd !== null && from.offset >= firstEnd
    if (this.settledAt === null && !cursors.isStopped && [...cursors.all.values()].every(hasCaughtUp))
      this.settledAt = Number.POSITIVE_INFINITY
    this.#startFetches(paused)
    return entries
  }

  async close(): Promise<void> {
    this.#session.close()
  }

  #startFetches(paused: ReadonlySet<string> | undefined): void {
    if (this.#cursors.isStopped || this.#session.lifetime.isClosed) return
    const free = [...this.#cursors.all.values()].filter(({ isBusy, lane }) => !isBusy && paused?.has(lane) !== true)
    for (const [address, leaderCursors] of groupBy(free, ({ partition: { leader } }) => (leader === null ? '' : formatAddress(leader)))) {
      if (address === '') for (const cursor of leaderCursors) cursor.error = noLeaderError(cursor.partition)
      else if (!this.#busy.has(address)) detach(this.#call(address, leaderCursors))
    }
    if (this.#refreshedAt !== null && performance.now() - this.#refreshedAt >= (this.trouble === null ? metadataRefreshMs : retryMs))
      detach(this.#refreshMetadata())
  }

  async #refreshMetadata(): Promise<void> {
    this.#refreshedAt = null
    try {
      const described = await describeTopics(this.#session, [...this.#options.topics.keys()])
      this.#refreshError = null
      for (const [topic, found] of described) {
        if (!Array.isArray(found)) this.#refreshError = found
        else if (!this.#cursors.isStopped) this.#cursors.update(topic, found)
      }
    } catch (error) {
      this.#refreshError = headraceErrorOf(error, 'engine-failed')
    }
    this.#refreshedAt = performance.now()
    this.#wakeup.wake()
  }

  async #call(address: string, free: readonly Cursor[]): Promise<void> {
    const unresolved = free.filter(({ from, isOutOfRange }) => isOutOfRange || from.offset === earliestOffset.offset)
    const cursors = unresolved.length > 0 ? unresolved : free
    this.#busy.add(address)
    for (const cursor of cursors) cursor.isBusy = true
    try {
      await (unresolved.length > 0 ? this.#resolveOffsets(cursors) : this.#fetch(cursors))
    } catch (error) {
      for (const cursor of cursors) cursor.error = headraceErrorOf(error, 'engine-failed')
    }
    this.#busy.delete(address)
    for (const cursor of cursors) cursor.isBusy = cursor.error !== null
    this.#wakeup.wake()
    // A broker responds immediately if any requested partition has an error. So leave the failed partitions out of the requests
    // for a while, and continue with the other partitions.
    const failed = cursors.filter(({ isBusy }) => isBusy)
    if (failed.length === 0) return
    await pause(retryMs, this.#session.lifetime.signal)
    for (const cursor of failed) cursor.isBusy = false
  }

  async #resolveOffsets(cursors: readonly Cursor[]): Promise<void> {
    const partitions = cursors.map(({ partition }) => partition)
    const firsts = await offsetsOf(this.#session, partitions, 'first')
    const ends = await offsetsOf(this.#session, partitions, 'end')
    if (this.#cursors.isStopped) return
    for (const [index, cursor] of cursors.entries()) {
      const [first, end] = [firsts[index], ends[index]] as [number | HeadraceError, number | HeadraceError]
      cursor.error = typeof first !== 'number' ? first : typeof end !== 'number' ? end : null
      if (typeof first !== 'number' || typeof end !== 'number') continue
      const { lane, from, isOutOfRange } = cursor
      cursor.isOutOfRange = false
      if (!isOutOfRange) this.#cursors.move(cursor, { offset: first, epoch: -1 })
      else if (from.offset >= first) this.#handleTruncation(cursor, Math.min(end, from.offset))
      else
        this.#cursors.handleGap(cursor, {
          description: `Offsets ${from.offset} to ${first - 1} of ${lane} were deleted before they were read`,
          resumeFrom: first,
        })
    }
  }

  async #fetch(cursors: readonly Cursor[]): Promise<void> {
    const results = await fetchFrom(this.#session, cursors, fetchWaitMs)
    if (this.#cursors.isStopped) return
    this.#cursors.rotate(
      cursors,
      cursors.filter(({ from }, index) => results[index]?.next !== from),
    )
    for (const [index, cursor] of cursors.entries()) {
      const fetched = results[index] as FetchResult
      const { errorCode, divergesAt } = fetched
      cursor.isOutOfRange = errorCode === codes.offsetOutOfRange
      cursor.error = errorCode === 0 || cursor.isOutOfRange ? null : this.#session.refusal(errorCode, readAction(cursor.partition.topic))
      if (errorCode !== 0) continue
      if (divergesAt === null) this.#appendRecords(cursor, fetched)
      else this.#handleTruncation(cursor, divergesAt)
    }
  }

  #appendRecords(cursor: Cursor, { records, next, end, stable }: FetchResult): void {
    const { lane, partition } = cursor
    const { entries } = this.#cursors
    cursor.isAtStart = false
    cursor.end = end
    cursor.firstEnd ??= stable
    if (next === cursor.from) return
    const messageOf = messageConverter(partition, this.#options.topics.get(partition.topic) ?? null)
    for (const each of records) {
      const position = positionOf(partition.topicId, { offset: each.offset + 1, epoch: each.epoch })
      entries.push({ lane, position, message: messageOf(each, each.record) })
    }
    this.#cursors.move(cursor, next)
  }

  #handleTruncation(cursor: Cursor, resumeFrom: number): void {
    const description = `${cursor.lane} was read up to offset ${cursor.from.offset}, but has lost its messages from offset ${resumeFrom} on, which may include unread messages`
    this.#cursors.handleGap(cursor, { description, resumeFrom })
  }

  #publishNotice(level: 'warn' | 'error', message: string): void {
    publish('headrace:notice', () => ({ app: this.#options.app, level, message }))
  }
}
