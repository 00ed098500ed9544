/**
 * Reads all partitions of some topics from given positions, without a consumer group.
 *
 * Each leader has one call at a time: for offsets where a cursor lacks one, else a fetch. So a broker
 * that is away holds up only its own partitions. The next calls begin when the last entries are handed out.
 */
import { closed, type Session } from '../../connections/kafka/cluster.ts'
import { codes } from '../../connections/kafka/errors.ts'
import { addressOf } from '../../std/net/address.ts'
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { tell } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import type { LogEntry, LogReader, ReaderOptions } from '../contract.ts'
import { atFirst, type Cursor, Cursors, positionOf } from './cursors.ts'
import { type Fetched, fetchFrom } from './fetch.ts'
import { messagesOf } from './message.ts'
import { describe, leaderless, offsetsOf, partitionsIn, reading, refuseCompacted } from './topics.ts'

/** How long a broker holds a fetch that finds nothing, in milliseconds. */
const fetchWaitMs = 500
/** Between two looks for new partitions and leaders, in milliseconds. */
const lookEveryMs = 5_000
/** The same while something fails, and the pause of what has failed. */
const retryMs = 250

export interface KafkaReaderOptions extends ReaderOptions {
  /** By name: the command that all messages of the topic are, or null. */
  readonly topics: ReadonlyMap<string, string | null>
  readonly passGap: string | undefined
}

export class KafkaReader implements LogReader {
  settledAt: number | null = null
  readonly #session: Session
  readonly #options: KafkaReaderOptions
  readonly #cursors: Cursors
  readonly #wakeup = new Wakeup()
  /** Addresses of leaders with a call under way. */
  readonly #busy = new Set<string>()
  /** When the last look has ended; null while one is under way. */
  #lookedAt: number | null = performance.now()
  #lookFailure: HeadraceError | null = null

  static async open(session: Session, options: KafkaReaderOptions): Promise<KafkaReader> {
    const names = [...options.topics.keys()]
    const described = await describe(session, names)
    const topics = names.map((topic) => [topic, partitionsIn(described, topic)] as const)
    const unseen = await refuseCompacted(session, names)
    const reader = new KafkaReader(session, options)
    if (unseen.length > 0)
      reader.#tell(
        'warn',
        `Kafka does not show whether ${unseen.join(', ')} is compacted. Compaction would lose commands. Grant DescribeConfigs on each topic listed.`,
      )
    for (const [topic, partitions] of topics) reader.#cursors.update(topic, partitions)
    return reader
  }

  private constructor(session: Session, options: KafkaReaderOptions) {
    this.#session = session
    this.#options = options
    this.#cursors = new Cursors(options.positions, options.passGap, (what) =>
      this.#tell('error', `${what}. Reading continues, because passGap allows it.`),
    )
  }

  get trouble(): HeadraceError | null {
    if (this.#session.life.isOver) return closed()
    const first = this.#cursors.stop ?? this.#lookFailure
    if (first !== null) return first
    for (const { trouble } of this.#cursors.all.values()) if (trouble !== null) return trouble
    return null
  }

  get behind(): number | null {
    const known = [...this.#cursors.all.values()].flatMap(({ end, from }) => (end === null ? [] : [Math.max(0, end - from.offset)]))
    return known.length === 0 ? null : known.reduce((sum, each) => sum + each, this.#cursors.entries.length)
  }

  async read(paused?: ReadonlySet<string>): Promise<LogEntry[]> {
    const cursors = this.#cursors
    if (cursors.entries.length === 0) {
      this.#ask(paused)
      await this.#wakeup.wait({ signal: this.#session.life.signal, ms: retryMs })
    }
    const { entries } = cursors
    cursors.entries = []
    const isThrough = ({ firstEnd, from }: Cursor): boolean => firstEnd !== null && from.offset >= firstEnd
    if (this.settledAt === null && !cursors.isStopped && [...cursors.all.values()].every(isThrough))
      this.settledAt = Number.POSITIVE_INFINITY
    this.#ask(paused)
    return entries
  }

  async close(): Promise<void> {
    this.#session.close()
  }

  #ask(paused: ReadonlySet<string> | undefined): void {
    if (this.#cursors.isStopped || this.#session.life.isOver) return
    const free = [...this.#cursors.all.values()].filter(({ isBusy, lane }) => !isBusy && paused?.has(lane) !== true)
    for (const [address, own] of groupBy(free, ({ partition: { leader } }) => (leader === null ? '' : addressOf(leader)))) {
      if (address === '') for (const cursor of own) cursor.trouble = leaderless(cursor.partition)
      else if (!this.#busy.has(address)) detach(this.#call(address, own))
    }
    if (this.#lookedAt !== null && performance.now() - this.#lookedAt >= (this.trouble === null ? lookEveryMs : retryMs))
      detach(this.#look())
  }

  async #look(): Promise<void> {
    this.#lookedAt = null
    try {
      const described = await describe(this.#session, [...this.#options.topics.keys()])
      this.#lookFailure = null
      for (const [topic, found] of described) {
        if (!Array.isArray(found)) this.#lookFailure = found
        else if (!this.#cursors.isStopped) this.#cursors.update(topic, found)
      }
    } catch (error) {
      this.#lookFailure = headraceErrorOf(error, 'engine-failed')
    }
    this.#lookedAt = performance.now()
    this.#wakeup.wake()
  }

  async #call(address: string, free: readonly Cursor[]): Promise<void> {
    const unplaced = free.filter(({ from, isLost }) => isLost || from.offset === atFirst.offset)
    const cursors = unplaced.length > 0 ? unplaced : free
    this.#busy.add(address)
    for (const cursor of cursors) cursor.isBusy = true
    try {
      await (unplaced.length > 0 ? this.#place(cursors) : this.#fetch(cursors))
    } catch (error) {
      for (const cursor of cursors) cursor.trouble = headraceErrorOf(error, 'engine-failed')
    }
    this.#busy.delete(address)
    for (const cursor of cursors) cursor.isBusy = cursor.trouble !== null
    this.#wakeup.wake()
    // A broker answers at once for a partition that fails: the others go on without it for a while.
    const failed = cursors.filter(({ isBusy }) => isBusy)
    if (failed.length === 0) return
    await pause(retryMs, this.#session.life.signal)
    for (const cursor of failed) cursor.isBusy = false
  }

  async #place(cursors: readonly Cursor[]): Promise<void> {
    const partitions = cursors.map(({ partition }) => partition)
    const firsts = await offsetsOf(this.#session, partitions, 'first')
    const ends = await offsetsOf(this.#session, partitions, 'end')
    if (this.#cursors.isStopped) return
    for (const [index, cursor] of cursors.entries()) {
      const [first, end] = [firsts[index], ends[index]] as [number | HeadraceError, number | HeadraceError]
      cursor.trouble = typeof first !== 'number' ? first : typeof end !== 'number' ? end : null
      if (typeof first !== 'number' || typeof end !== 'number') continue
      const { lane, from, isLost } = cursor
      cursor.isLost = false
      if (!isLost) this.#cursors.move(cursor, { offset: first, epoch: -1 })
      else if (from.offset >= first) this.#cutAtEnd(cursor, Math.min(end, from.offset))
      else
        this.#cursors.gap(cursor, {
          what: `Offsets ${from.offset} to ${first - 1} of ${lane} were deleted before they were read`,
          onFrom: first,
        })
    }
  }

  async #fetch(cursors: readonly Cursor[]): Promise<void> {
    const answers = await fetchFrom(this.#session, cursors, fetchWaitMs)
    if (this.#cursors.isStopped) return
    this.#cursors.served(
      cursors,
      cursors.filter(({ from }, index) => answers[index]?.next !== from),
    )
    for (const [index, cursor] of cursors.entries()) {
      const fetched = answers[index] as Fetched
      const { errorCode, differsFrom } = fetched
      cursor.isLost = errorCode === codes.offsetOutOfRange
      cursor.trouble = errorCode === 0 || cursor.isLost ? null : this.#session.refusal(errorCode, reading(cursor.partition.topic))
      if (errorCode !== 0) continue
      if (differsFrom === null) this.#take(cursor, fetched)
      else this.#cutAtEnd(cursor, differsFrom)
    }
  }

  #take(cursor: Cursor, { records, next, end, stable }: Fetched): void {
    const { lane, partition } = cursor
    const { entries } = this.#cursors
    cursor.isAtStart = false
    cursor.end = end
    cursor.firstEnd ??= stable
    if (next === cursor.from) return
    const messageOf = messagesOf(partition, this.#options.topics.get(partition.topic) ?? null)
    for (const each of records) {
      const position = positionOf(partition.topicId, { offset: each.offset + 1, epoch: each.epoch })
      entries.push({ lane, position, message: messageOf(each, each.record) })
    }
    this.#cursors.move(cursor, next)
  }

  #cutAtEnd(cursor: Cursor, onFrom: number): void {
    const what = `${cursor.lane} was read up to offset ${cursor.from.offset}, but has lost its messages from offset ${onFrom} on, which may include unread messages`
    this.#cursors.gap(cursor, { what, onFrom })
  }

  #tell(level: 'warn' | 'error', message: string): void {
    tell('headrace:notice', () => ({ app: this.#options.app, level, message }))
  }
}
