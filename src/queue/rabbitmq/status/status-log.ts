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
import { Rounds } from '../../../std/async/coalescer.ts'
import { shown } from '../../../std/text/escape.ts'
import { errorMessage } from '../../../std/errors/thrown.ts'
import { late, within } from '../../../std/async/timeout.ts'
import { jobHeader } from '../../job-identity.ts'
import { isTracked } from '../../partition.ts'
import { answered, closeChannel, openChannel, withChannel } from '../channel-calls.ts'
import type { DeadLettersHost } from '../dead-letters.ts'
import { hasQueue } from '../inspection/find-topic.ts'
import { allGroups, type Change, type Note, noted, type NotedMessage, Standings } from './status-index.ts'
import { declareStatuses, statusesName, statusLogBytes } from '../topology.ts'
import { headerText } from '../message-format.ts'

const groupHeader = 'headrace:group'
/** The message_id of a note. No id has a space. */
const noteId = 'a note'
/** How the message_id of a mark begins, which tells a reader that it has caught up. */
const markStart = 'mark '
/** Messages that one note names. */
const notedMax = 200
/** Statuses that the broker sends ahead. */
const readAhead = 1_000
/** How long the stream is read when nobody asks, at least, in milliseconds. */
const idleMs = 60_000

export class StatusLog {
  readonly #host: DeadLettersHost
  readonly #queue: string
  readonly #watching = new Map<string, Set<() => void>>()
  /** One for all: the broker answers a second declaration before the stream is there, and ends the connection that publishes then. */
  #declared: Promise<void> | null = null
  /** Null from the moment in which its reader ends. */
  #standings: Promise<Standings> | null = null
  #wasAsked = false
  #hasWarned = false
  readonly #catchUps = new Rounds(() => this.#catchUp())

  constructor(host: DeadLettersHost) {
    this.#host = host
    this.#queue = statusesName(host.name)
  }

  async keep(group: string, id: string, status: string, job = ''): Promise<void> {
    const { consuming, options, name } = this.#host
    this.#declared ??= withChannel(consuming, options, (channel) => declareStatuses(channel, options, name))
    const declared = this.#declared
    const properties = { messageId: id, headers: { [groupHeader]: group, ...(job === '' ? {} : { [jobHeader]: job }) } }
    try {
      await declared
      await this.#host.keep([{ exchange: '', routingKey: this.#queue, content: Buffer.from(status), properties }])
    } catch (error) {
      // Somebody may have deleted it: the next call makes it again.
      if (this.#declared === declared) this.#declared = null
      throw error
    }
  }

  /** Of tracked messages that were appended. Like the next two, it never rejects: what it tells of is done. */
  noteAppend(messages: readonly NotedMessage[]): Promise<void> {
    return this.#noting(this.#keepNotes(allGroups, notesOf('queued', messages)))
  }

  /** Of what an operator has done with messages, as far as they are tracked. This process sees it at once. */
  async note(group: string, change: Change, messages: readonly NotedMessage[]): Promise<void> {
    const notes = notesOf(change, messages)
    if (notes.length > 0) await this.#noting(this.#keepNotes(group, notes).then(() => this.catchUp()))
  }

  notePurge(group: string, beganAt: number): Promise<void> {
    const note = async (): Promise<void> => {
      if (!(await hasQueue(this.#host.consuming, this.#host.options, this.#queue))) return
      await this.#keepNotes(group, [{ beganAt, purgedAt: Date.now() }])
      await this.catchUp()
    }
    return this.#noting(note())
  }

  /** What has been read of the stream. */
  read(): Promise<Standings> {
    this.#wasAsked = true
    this.#standings ??= this.#read()
    return this.#standings
  }

  /** Waits until the reader has read what is there now, or has ended: a new reader reads all by itself. */
  catchUp(): Promise<void> {
    return this.#catchUps.next()
  }

  watch(id: string, wake: () => void): () => void {
    const watching = this.#watching.get(id) ?? new Set()
    this.#watching.set(id, watching.add(wake))
    return () => {
      watching.delete(wake)
      if (watching.size === 0 && this.#watching.get(id) === watching) this.#watching.delete(id)
    }
  }

  async #keepNotes(group: string, notes: readonly Note[]): Promise<void> {
    const keep = (): Promise<unknown> => Promise.all(notes.map((note) => this.keep(group, noteId, JSON.stringify(note))))
    // The second try makes a stream again that was deleted.
    await keep().catch((error: unknown) => (HeadraceError.is(error) && error.code === 'topic-unknown' ? keep() : Promise.reject(error)))
  }

  /** Warns once of failures in a row. */
  async #noting(work: Promise<void>): Promise<void> {
    try {
      await work
      this.#hasWarned = false
    } catch (error) {
      const message = `Statuses of '${this.#host.name}' may be outdated until their handlers report: ${errorMessage(error)}`
      if (!this.#hasWarned) process.emitWarning(shown(message), { code: 'HEADRACE_QUEUE_STATUS' })
      this.#hasWarned = true
    }
  }

  async #catchUp(): Promise<void> {
    const { publisher, options } = this.#host
    // During an alarm no mark gets in, and nothing else either.
    if (this.#standings === null || publisher.isBlocked) return
    const mark = markStart + randomUUID()
    const isRead = deferred<void>()
    const stop = this.watch(mark, isRead.resolve)
    try {
      await this.keep('', mark, '')
      await answered(options, `reading '${this.#queue}'`, isRead.promise)
    } catch (error) {
      if (!publisher.isBlocked) throw error
    } finally {
      stop()
    }
  }

  #wake(ids: Iterable<string>): void {
    for (const id of ids) for (const wake of this.#watching.get(id) ?? []) wake()
  }

  #enter(standings: Standings, raw: ConsumeMessage): void {
    const [id, group, text] = [String(raw.properties.messageId), headerText(raw, groupHeader) ?? '', raw.content.toString()]
    if (id !== noteId) {
      if (group !== '') standings.report(group, id, headerText(raw, jobHeader) ?? '', text)
      return this.#wake([id])
    }
    const note = JSON.parse(text) as Note
    standings.note(group, note)
    this.#wake(
      'messages' in note ? note.messages.map(([each]) => each) : [...this.#watching.keys()].filter((each) => !each.startsWith(markStart)),
    )
  }

  /** Resolves when all is read that was there before. `timeoutMs` bounds a silence; the size of the stream bounds the whole. */
  async #read(): Promise<Standings> {
    const { consuming, options } = this.#host
    const mark = randomUUID()
    const standings = new Standings()
    const isRead = deferred<boolean>()
    const reader = new Lifetime()
    let bytes = 0
    reader.atClose(() => {
      this.#standings = null
      isRead.resolve(false)
    })
    try {
      await this.keep('', mark, '')
      const channel = await openChannel(consuming, options)
      channel.on('close', () => reader.end())
      reader.atClose(() => {
        detach(closeChannel(options, channel))
        // Who waits looks again, and so reads the stream anew.
        this.#wake(this.#watching.keys())
      })
      await this.#consume(channel, reader, (raw) => {
        if (raw.properties.messageId === mark) return isRead.resolve(true)
        bytes += String(raw.properties.messageId).length + raw.content.length
        // More than the stream holds: the broker has dropped the mark before the reader came to it.
        if (bytes > 2 * statusLogBytes) isRead.resolve(true)
        try {
          this.#enter(standings, raw)
        } catch {
          // A note that somebody else has written: an error here would close the channel, at each reading.
        }
      })
      for (let before = bytes; (await within(isRead.promise, options.timeoutMs)) === late; before = bytes)
        if (bytes === before)
          throw new HeadraceError(
            'engine-timeout',
            `RabbitMQ at ${options.target.address} sent no message from '${this.#queue}' for ${options.timeoutMs} ms.`,
          )
      if (!(await isRead.promise))
        throw new HeadraceError(
          'engine-unavailable',
          `RabbitMQ at ${options.target.address} became unavailable while '${this.#queue}' was being read.`,
        )
    } catch (error) {
      reader.end()
      throw error
    }
    reader.every(idleMs, 'idle', () => {
      if (!this.#wasAsked) reader.end()
      this.#wasAsked = false
    })
    return standings
  }

  async #consume(channel: Channel, reader: Lifetime, tell: (raw: ConsumeMessage) => void): Promise<void> {
    const { options } = this.#host
    await answered(options, 'setting the prefetch', channel.prefetch(readAhead))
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
      tell(raw)
    }
    await answered(options, `consuming '${this.#queue}'`, channel.consume(this.#queue, deliver, fromStart))
  }
}

function notesOf(change: Change, all: readonly NotedMessage[]): Note[] {
  const messages = all.filter(isTracked).map(noted)
  const notes: Note[] = []
  while (messages.length > 0) notes.push({ change, messages: messages.splice(0, notedMax) })
  return notes
}
