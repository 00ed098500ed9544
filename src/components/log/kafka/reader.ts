/**
 * Reads all partitions of the given Kafka topics from the given positions, without joining a consumer group.
 *
 * At most one request is in flight per leader. The request looks up offsets if a cursor needs one, and otherwise
 * fetches records. An unavailable broker therefore blocks only its own partitions. The next requests start when `read`
 * returns the previously fetched entries.
 *
 * A response is decoded in slices. The next slice is decoded only after `read` has returned the previous one, so a
 * compressed backlog neither blocks the event loop nor fills the memory.
 */
import { closedError, type Session } from '../../../connections/kafka/cluster.ts'
import { codes } from '../../../connections/kafka/errors.ts'
import { formatAddress } from '../../../std/net/address.ts'
import { pause } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { type HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import type { LogEntry, LogMessage, LogReader, ReaderOptions } from '../contract.ts'
import { earliestOffset, type Cursor, Cursors } from './cursors.ts'
import { type FetchResult, fetchFrom } from './fetch.ts'
import { OffsetMirror } from './offset-mirror.ts'
import { decodeMessage } from './hooks.ts'
import { allHeadersOf, messageConverter } from './message.ts'
import type { KafkaSettings } from './settings.ts'
import { spansOf } from './records.ts'
import { startOffsets } from './start.ts'
import { describeTopics, noLeaderError, offsetsOf, partitionsIn, readAction, refuseCompacted } from './topics.ts'

const fetchWaitMs = 500
/** Metadata requests discover new partitions and leaders. */
const metadataRefreshMs = 5_000
/** The delay before a failed partition is retried, and the interval between metadata requests while there is a failure. */
const retryMs = 250
/** A slice ends when it reaches either limit. */
const sliceEntriesMax = 1_000
const sliceBytesMax = 1024 ** 2
/** The longest time that `close` waits to copy the final positions to the consumer group. */
const closeMsMax = 500
/** Compaction can leave thousands of gaps. Only this many skipped gaps are logged one by one. */
const skipNoticesMax = 100

export interface KafkaReaderOptions extends Pick<ReaderOptions, 'positions'>, Pick<KafkaSettings, 'start' | 'passGap' | 'decode'> {
  /** Maps each topic name to the command that all of its messages are treated as, or to null if the headers name the command. */
  readonly topics: ReadonlyMap<string, string | null>
  readonly group: string | null
}

export class KafkaReader implements LogReader {
  settledAt: number | null = null
  readonly #session: Session
  readonly #options: KafkaReaderOptions
  readonly #cursors: Cursors
  readonly #mirror: OffsetMirror | null
  readonly #wakeup = new Wakeup()
  readonly #sliceTaken = new Wakeup()
  #sliceBytes = 0
  #paused: ReadonlySet<string> | undefined
  #skippedGaps = 0
  readonly #busy = new Set<string>()
  /** Null while a refresh is in progress. */
  #refreshedAt: number | null = performance.now()
  #refreshError: HeadraceError | null = null

  static async open(session: Session, options: KafkaReaderOptions): Promise<KafkaReader> {
    const names = [...options.topics.keys()]
    const lanes = [...options.positions.keys()]
    const topics = await session.retry(async () => {
      const described = await describeTopics(session, names)
      const found = names.map(async (topic) => {
        const partitions = partitionsIn(described, topic)
        const isNew = !lanes.some((lane) => lane.startsWith(`${topic}/`))
        return { topic, partitions, offsets: isNew ? await startOffsets(session, partitions, options.start) : undefined }
      })
      return Promise.all(found)
    })
    const uncheckedTopics = await refuseCompacted(session, names)
    if (uncheckedTopics.length > 0)
      session.notify(
        'warn',
        `Kafka does not show whether ${uncheckedTopics.join(', ')} is compacted. Compaction would lose commands. Grant DescribeConfigs on each topic listed.`,
      )
    const reader = new KafkaReader(session, options)
    for (const { topic, partitions, offsets } of topics) reader.#cursors.update(topic, partitions, offsets)
    detach(reader.#mirror?.run())
    return reader
  }

  private constructor(session: Session, options: KafkaReaderOptions) {
    const { positions, passGap, group } = options
    this.#session = session
    this.#options = options
    this.#cursors = new Cursors(positions, passGap, (description) => this.#reportSkip(description))
    this.#mirror = group === null ? null : new OffsetMirror(session, group, () => this.#cursors.offsetsIn(positions))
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
    this.#paused = paused
    if (cursors.entries.length === 0) {
      this.#startFetches()
      await this.#wakeup.wait({ signal: this.#session.lifetime.signal, ms: retryMs })
    }
    const { entries } = cursors
    cursors.entries = []
    this.#sliceBytes = 0
    this.#sliceTaken.wake()
    const hasCaughtUp = ({ firstEnd, from }: Cursor): boolean => firstEnd !== null && from.offset >= firstEnd
    if (this.settledAt === null && !cursors.isStopped && [...cursors.all.values()].every(hasCaughtUp))
      this.settledAt = Number.POSITIVE_INFINITY
    this.#startFetches()
    return entries
  }

  async close(): Promise<void> {
    if (this.#mirror !== null) await withTimeout(this.#mirror.commit(), closeMsMax)
    this.#session.close()
  }

  #startFetches(): void {
    if (this.#cursors.isStopped || this.#session.lifetime.isClosed) return
    const free = [...this.#cursors.all.values()].filter(({ isBusy, lane }) => !isBusy && this.#paused?.has(lane) !== true)
    for (const [address, leaderCursors] of Map.groupBy(free, ({ partition: { leader } }) =>
      leader === null ? '' : formatAddress(leader),
    )) {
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
      // The first partition may be the cause, if its next batch exceeds a quota.
      this.#cursors.rotate(cursors, cursors.slice(0, 1))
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
          isAtStart: cursor.isAtStart,
        })
    }
  }

  async #fetch(cursors: readonly Cursor[]): Promise<void> {
    const results = await fetchFrom(this.#session, cursors, fetchWaitMs)
    if (this.#cursors.isStopped) return
    this.#cursors.rotate(
      cursors,
      cursors.filter((_, index) => results[index]?.batches.length !== 0),
    )
    for (const [index, cursor] of cursors.entries()) {
      const fetched = results[index] as FetchResult
      const { errorCode, divergesAt } = fetched
      cursor.isOutOfRange = errorCode === codes.offsetOutOfRange
      try {
        if (!cursor.isOutOfRange) this.#session.check(errorCode, readAction(cursor.partition.topic))
        if (errorCode === 0 && divergesAt !== null) this.#handleTruncation(cursor, divergesAt)
        else if (errorCode === 0) await this.#appendRecords(cursor, fetched)
        cursor.error = null
      } catch (error) {
        cursor.error = headraceErrorOf(error, 'engine-failed')
      }
    }
  }

  /** May stop at any record. The remaining records are then fetched again. */
  async #appendRecords(cursor: Cursor, fetched: FetchResult): Promise<void> {
    const { lane, topicId, partition } = cursor
    const { client, cluster, lifetime } = this.#session
    const { topics, decode } = this.#options
    const cursors = this.#cursors
    cursor.isAtStart = false
    cursor.end = fetched.end
    cursor.firstEnd ??= fetched.stable
    if (fetched.batches.length === 0) return
    const messageOf = messageConverter({ ...partition, topicId }, topics.get(partition.topic) ?? null)
    for (const span of spansOf(client, fetched, cursor.from.offset)) {
      while (!lifetime.isClosed && (cursors.entries.length >= sliceEntriesMax || this.#sliceBytes >= sliceBytesMax)) {
        this.#wakeup.wake()
        await this.#sliceTaken.wait({ signal: lifetime.signal })
      }
      let message = span.kind === 'record' ? messageOf(span) : null
      if (decode !== undefined && span.kind === 'record' && !lifetime.isClosed)
        message = await decodeMessage(decode, message as LogMessage, allHeadersOf(span.record), cluster.timeoutMs)
      // No position may move once reading has stopped, because the value for `passGap` depends on a position.
      if (cursors.isStopped || lifetime.isClosed || this.#paused?.has(lane) === true) return
      const { next } = span
      if (span.kind === 'missing') {
        const description = `Offsets ${cursor.from.offset} to ${next.offset - 1} of ${lane} ${span.reason}`
        cursors.handleGap(cursor, { description, resumeFrom: next.offset, isAtStart: next.offset <= cursor.firstEnd })
        continue
      }
      if (span.kind === 'record') this.#sliceBytes += Math.max(span.record.length, message?.body?.length ?? 0)
      cursors.move(cursor, next, message)
      cursor.error = null
    }
  }

  #handleTruncation(cursor: Cursor, resumeFrom: number): void {
    const description = `${cursor.lane} was read up to offset ${cursor.from.offset}, but has lost its messages from offset ${resumeFrom} on, which may include unread messages`
    this.#cursors.handleGap(cursor, { description, resumeFrom, isAtStart: cursor.isAtStart })
  }

  #reportSkip(description: string): void {
    if (++this.#skippedGaps > skipNoticesMax) return
    const rest = this.#skippedGaps === skipNoticesMax ? ' Any further gaps from before this start are skipped without a notice.' : ''
    this.#session.notify('error', `${description}. Reading continues, because passGap allows it.${rest}`)
  }
}
