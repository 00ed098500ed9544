/**
 * Stores the statuses of tracked messages in one RabbitMQ stream per topic. Consumers append statuses. Publishers and
 * operator calls append *notes* that record their changes (see `status-index.ts`). A process that queries statuses
 * reads the stream from its start, and then follows new entries. The broker retains the newest `statusLogBytes` bytes,
 * so any process can query a status, even after the publishing process has exited.
 *
 * To find out when it has caught up, a process appends a *mark*, an entry with a unique id, and reads until it receives
 * that mark.
 *
 * One stream reader serves all tracked messages of a process. The reader stops when no status has been requested for a
 * while. A topic without tracked messages has no stream.
 */
import { randomUUID } from 'node:crypto'
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../../../std/errors/errors.ts'
import { detach } from '../../../../std/async/detach.ts'
import { Lifetime } from '../../../../std/async/lifetime.ts'
import { Coalescer } from '../../../../std/async/coalescer.ts'
import { escapeForDisplay } from '../../../../std/text/escape.ts'
import { errorMessage } from '../../../../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../../../../std/async/timeout.ts'
import { jobHeader } from '../../reused-message-ids.ts'
import { isTracked } from '../../partition.ts'
import { brokerCall, closeChannel, openChannel, withChannel } from '../channel-calls.ts'
import type { DeadLettersHost } from '../dead-letters.ts'
import { hasQueue } from '../inspection/find-topic.ts'
import { allGroups, type Change, type Note, toNoteEntry, type NotedMessage, StatusIndex } from './status-index.ts'
import { declareStatuses, statusStreamName, statusLogBytes } from '../topology.ts'
import { headerText } from '../message-format.ts'

const groupHeader = 'headrace:group'
/** This `message_id` cannot collide with a real id, because real ids contain no spaces. */
const noteId = 'a note'
const markPrefix = 'mark '
const noteMessagesMax = 200
/** The number of stream entries that the broker sends in advance (the prefetch). */
const readAhead = 1_000
/** The minimum time for which the reader keeps running after the last status request. */
const idleMs = 60_000

export class StatusLog {
  readonly #host: DeadLettersHost
  readonly #queue: string
  readonly #watchers = new Map<string, Set<() => void>>()
  /**
   * All appends wait for this one declaration of the stream. The broker would confirm a second, concurrent declaration
   * before the stream exists, and would then close the connection that publishes to the stream.
   */
  #declared: Promise<void> | null = null
  /** Reset to null as soon as the reader stops. */
  #index: Promise<StatusIndex> | null = null
  #wasUsed = false
  #hasWarned = false
  readonly #catchUps = new Coalescer(() => this.#catchUp())

  constructor(host: DeadLettersHost) {
    this.#host = host
    this.#queue = statusStreamName(host.name)
  }

  async append(group: string, id: string, status: string, job = ''): Promise<void> {
    const { consuming, options, name } = this.#host
    this.#declared ??= withChannel(consuming, options, (channel) => declareStatuses(channel, options, name))
    const declared = this.#declared
    const properties = { messageId: id, headers: { [groupHeader]: group, ...(job === '' ? {} : { [jobHeader]: job }) } }
    try {
      await declared
      await this.#host.sendConfirmed([{ exchange: '', routingKey: this.#queue, content: Buffer.from(status), properties }])
    } catch (error) {
      // The stream may have been deleted, so let the next call declare it again.
      if (this.#declared === declared) this.#declared = null
      throw error
    }
  }

  /** Like `noteChange` and `notePurge`, this method never rejects, because the operation has already succeeded. */
  noteAppend(messages: readonly NotedMessage[]): Promise<void> {
    return this.#warnOnFailure(this.#appendNotes(allGroups, notesOf('queued', messages)))
  }

  /** Leaves out the messages that are not tracked. This process sees the change as soon as the call resolves. */
  async noteChange(group: string, change: Change, messages: readonly NotedMessage[]): Promise<void> {
    const notes = notesOf(change, messages)
    if (notes.length > 0) await this.#warnOnFailure(this.#appendNotes(group, notes).then(() => this.catchUp()))
  }

  notePurge(group: string, beganAt: number): Promise<void> {
    const note = async (): Promise<void> => {
      if (!(await hasQueue(this.#host.consuming, this.#host.options, this.#queue))) return
      await this.#appendNotes(group, [{ beganAt, purgedAt: Date.now() }])
      await this.catchUp()
    }
    return this.#warnOnFailure(note())
  }

  /** Returns the index of the entries that have been read so far. Starts a reader if none is running. */
  read(): Promise<StatusIndex> {
    this.#wasUsed = true
    this.#index ??= this.#read()
    return this.#index
  }

  /** Without a reader there is nothing to wait for, because the next reader starts at the beginning of the stream. */
  catchUp(): Promise<void> {
    return this.#catchUps.run()
  }

  watch(id: string, wake: () => void): () => void {
    const watchers = this.#watchers.get(id) ?? new Set()
    this.#watchers.set(id, watchers.add(wake))
    return () => {
      watchers.delete(wake)
      if (watchers.size === 0 && this.#watchers.get(id) === watchers) this.#watchers.delete(id)
    }
  }

  async #appendNotes(group: string, notes: readonly Note[]): Promise<void> {
    const appendAll = (): Promise<unknown> => Promise.all(notes.map((note) => this.append(group, noteId, JSON.stringify(note))))
    // If the stream has been deleted, the second attempt recreates it.
    await appendAll().catch((error: unknown) =>
      HeadraceError.is(error) && error.code === 'topic-unknown' ? appendAll() : Promise.reject(error),
    )
  }

  /** Consecutive failures emit only one warning. */
  async #warnOnFailure(work: Promise<void>): Promise<void> {
    try {
      await work
      this.#hasWarned = false
    } catch (error) {
      const message = `Statuses of '${this.#host.name}' may be outdated until their handlers report: ${errorMessage(error)}`
      if (!this.#hasWarned) process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_QUEUE_STATUS' })
      this.#hasWarned = true
    }
  }

  async #catchUp(): Promise<void> {
    const { publisher, options } = this.#host
    // An alarm would block the mark. But no other entry can be written either, so there is nothing to wait for.
    if (this.#index === null || publisher.isBlocked) return
    const mark = markPrefix + randomUUID()
    const caughtUp = Promise.withResolvers<void>()
    const stop = this.watch(mark, caughtUp.resolve)
    try {
      await this.append('', mark, '')
      await brokerCall(options, `reading '${this.#queue}'`, caughtUp.promise)
    } catch (error) {
      if (!publisher.isBlocked) throw error
    } finally {
      stop()
    }
  }

  #wake(ids: Iterable<string>): void {
    for (const id of ids) for (const wake of this.#watchers.get(id) ?? []) wake()
  }

  #applyEntry(index: StatusIndex, raw: ConsumeMessage): void {
    const [id, group, text] = [String(raw.properties.messageId), headerText(raw, groupHeader) ?? '', raw.content.toString()]
    if (id !== noteId) {
      if (group !== '') index.applyStatus(group, id, headerText(raw, jobHeader) ?? '', text)
      return this.#wake([id])
    }
    const note = JSON.parse(text) as Note
    index.applyNote(group, note)
    this.#wake(
      'messages' in note ? note.messages.map(([each]) => each) : [...this.#watchers.keys()].filter((each) => !each.startsWith(markPrefix)),
    )
  }

  /**
   * Resolves when the new reader has read all entries that existed before the call. `timeoutMs` limits only the time
   * without any delivery. The total time is limited by the size of the stream.
   */
  async #read(): Promise<StatusIndex> {
    const { consuming, options } = this.#host
    const mark = randomUUID()
    const index = new StatusIndex()
    const caughtUp = Promise.withResolvers<boolean>()
    const reader = new Lifetime()
    let bytes = 0
    reader.onClose(() => {
      this.#index = null
      caughtUp.resolve(false)
    })
    try {
      await this.append('', mark, '')
      const channel = await openChannel(consuming, options)
      channel.on('close', () => reader.end())
      reader.onClose(() => {
        detach(closeChannel(options, channel))
        // The woken callers query their status again, which starts a new reader.
        this.#wake(this.#watchers.keys())
      })
      await this.#consume(channel, reader, (raw) => {
        if (raw.properties.messageId === mark) return caughtUp.resolve(true)
        bytes += String(raw.properties.messageId).length + raw.content.length
        // After more bytes than the stream can hold, the broker must already have dropped the mark.
        if (bytes > 2 * statusLogBytes) caughtUp.resolve(true)
        try {
          this.#applyEntry(index, raw)
        } catch {
          // Ignore an invalid entry of another program. Throwing would close the channel every time that the stream is read.
        }
      })
      for (let before = bytes; (await withTimeout(caughtUp.promise, options.timeoutMs)) === timedOut; before = bytes)
        if (bytes === before)
          throw new HeadraceError(
            'engine-timeout',
            `RabbitMQ at ${options.target.address} sent no message from '${this.#queue}' for ${options.timeoutMs} ms.`,
          )
      if (!(await caughtUp.promise))
        throw new HeadraceError(
          'engine-unavailable',
          `RabbitMQ at ${options.target.address} became unavailable while '${this.#queue}' was being read.`,
        )
    } catch (error) {
      reader.end()
      throw error
    }
    reader.every(idleMs, 'idle', () => {
      if (!this.#wasUsed) reader.end()
      this.#wasUsed = false
    })
    return index
  }

  async #consume(channel: Channel, reader: Lifetime, onMessage: (raw: ConsumeMessage) => void): Promise<void> {
    const { options } = this.#host
    await brokerCall(options, 'setting the prefetch', channel.prefetch(readAhead))
    const fromStart = { arguments: { 'x-stream-offset': 'first' } }
    let last: ConsumeMessage | null = null
    // Acknowledge once per turn of the event loop, because the broker handles individual acknowledgements slowly.
    const acknowledge = (): void => {
      try {
        if (last !== null) channel.ack(last, true)
      } catch {
        // The channel or its connection is closing.
        reader.end()
      }
      last = null
    }
    const deliver: Parameters<Channel['consume']>[1] = (raw) => {
      if (raw === null) return reader.end()
      if (last === null) setImmediate(acknowledge)
      last = raw
      onMessage(raw)
    }
    await brokerCall(options, `consuming '${this.#queue}'`, channel.consume(this.#queue, deliver, fromStart))
  }
}

function notesOf(change: Change, all: readonly NotedMessage[]): Note[] {
  const messages = all.filter(isTracked).map(toNoteEntry)
  const notes: Note[] = []
  while (messages.length > 0) notes.push({ change, messages: messages.splice(0, noteMessagesMax) })
  return notes
}
