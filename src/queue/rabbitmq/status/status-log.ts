/**
 * How messages stand that somebody follows, on a stream of the topic: consumers
 * append statuses, others notes (`status-index.ts`), and a process that follows messages
 * reads it, first what is there, then what comes. The broker keeps the newest
 * `statusLogBytes`, so every process can look, also when the one that published is gone.
 *
 * One reader is enough for all that a process follows; it ends when nobody has
 * asked for a while. A topic whose messages nobody tracks has no stream.
 */
import { randomUUID } from 'node:crypto'
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { deferred } from '../../../std/async/deferred.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import { errorMessage } from '../../../std/errors/thrown.ts'
import { timedOut, withTimeout } from '../../../std/async/timeout.ts'
import { jobHeader } from '../../job-identity.ts'
import { isTracked } from '../../partition.ts'
import { brokerCall, closeChannel, openChannel, withChannel } from '../channel-calls.ts'
import type { DeadLettersHost } from '../dead-letters.ts'
import { hasQueue } from '../inspection/find-topic.ts'
import { allGroups, type Change, type Note, toNoteEntry, type NotedMessage, StatusIndex } from './status-index.ts'
import { declareStatuses, statusStreamName, statusLogBytes } from '../topology.ts'
import { headerText } from '../message-format.ts'

const groupHeader = 'headrace:group'
/** The message_id of a note. No id has a space. */
const noteId = 'a note'
/** How the message_id of a mark begins, which tells a reader that it has caught up. */
const markPrefix = 'mark '
/** Messages that one note names. */
const noteMessagesMax = 200
/** Statuses that the broker sends ahead. */
const readAhead = 1_000
/** How long the stream is read when nobody asks, at least, in milliseconds. */
const idleMs = 60_000

export class StatusLog {
  readonly #host: DeadLettersHost
  readonly #queue: string
  readonly #watchers = new Map<string, Set<() => void>>()
  /** One for all: the broker answers a second declaration before the stream is there, and ends the connection that publishes then. */
  #declared: Promise<void> | null = null
  /** Null from the moment in which its reader ends. */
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
      // Somebody may have deleted it: the next call makes it again.
      if (this.#declared === declared) this.#declared = null
      throw error
    }
  }

  /** Of tracked messages that were appended. Like the next two, it never rejects: what it tells of is done. */
  noteAppend(messages: readonly NotedMessage[]): Promise<void> {
    return this.#warnOnFailure(this.#appendNotes(allGroups, notesOf('queued', messages)))
  }

  /** Of what an operator has done with messages, as far as they are tracked. This process sees it at once. */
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

  /** What has been read of the stream. */
  read(): Promise<StatusIndex> {
    this.#wasUsed = true
    this.#index ??= this.#read()
    return this.#index
  }

  /** Waits until the reader has read what is there now, or has ended: a new reader reads all by itself. */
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
    // The second try makes a stream again that was deleted.
    await appendAll().catch((error: unknown) =>
      HeadraceError.is(error) && error.code === 'topic-unknown' ? appendAll() : Promise.reject(error),
    )
  }

  /** Warns once of failures in a row. */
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
    // During an alarm no mark gets in, and nothing else either.
    if (this.#index === null || publisher.isBlocked) return
    const mark = markPrefix + randomUUID()
    const caughtUp = deferred<void>()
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

  /** Resolves when all is read that was there before. `timeoutMs` bounds a silence; the size of the stream bounds the whole. */
  async #read(): Promise<StatusIndex> {
    const { consuming, options } = this.#host
    const mark = randomUUID()
    const index = new StatusIndex()
    const caughtUp = deferred<boolean>()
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
        // Who waits looks again, and so reads the stream anew.
        this.#wake(this.#watchers.keys())
      })
      await this.#consume(channel, reader, (raw) => {
        if (raw.properties.messageId === mark) return caughtUp.resolve(true)
        bytes += String(raw.properties.messageId).length + raw.content.length
        // More than the stream holds: the broker has dropped the mark before the reader came to it.
        if (bytes > 2 * statusLogBytes) caughtUp.resolve(true)
        try {
          this.#applyEntry(index, raw)
        } catch {
          // A note that somebody else has written: an error here would close the channel, at each reading.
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
    // All of one turn in one call: the broker is slow with single ones.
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
