/**
 * How messages stand that somebody follows, on a stream of the topic: consumers
 * append to it, and a process that follows messages reads it, first what is
 * there, then what comes. The broker keeps the newest `statusLogBytes`, so every
 * process can look, also when the one that published is gone.
 *
 * One reader is enough for all that a process follows; it ends when nobody has
 * asked for a while. A topic whose messages nobody tracks has no stream.
 */
import { randomUUID } from 'node:crypto'
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../std/errors.ts'
import { deferred } from '../../std/deferred.ts'
import { detach } from '../../std/detach.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { late, within } from '../../std/within.ts'
import { answered, closeChannel, openChannel, withChannel } from './calls.ts'
import type { DeadLettersHost } from './dead-letters.ts'
import { declareStatuses, statusesName, statusLogBytes } from './topology.ts'
import { headerText } from './wire.ts'

const groupHeader = 'headrace:group'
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
  #newest: Promise<Newest> | null = null
  #wasAsked = false

  constructor(host: DeadLettersHost) {
    this.#host = host
    this.#queue = statusesName(host.name)
  }

  async keep(group: string, id: string, status: string): Promise<void> {
    const { consuming, options, name } = this.#host
    this.#declared ??= withChannel(consuming, options, (channel) => declareStatuses(channel, options, name))
    const declared = this.#declared
    const properties = { messageId: id, headers: { [groupHeader]: group } }
    try {
      await declared
      await this.#host.keep([{ exchange: '', routingKey: this.#queue, content: Buffer.from(status), properties }])
    } catch (error) {
      // Somebody may have deleted it: the next call makes it again.
      if (this.#declared === declared) this.#declared = null
      throw error
    }
  }

  async status(group: string, id: string): Promise<string | null> {
    this.#wasAsked = true
    this.#newest ??= this.#read()
    return (await this.#newest).get(keyOf(group, id))
  }

  /** Waits until the reader has read what is there now, or has ended, for `timeoutMs` at most. A new reader reads all by itself. */
  async catchUp(): Promise<void> {
    if (this.#newest === null) return
    const mark = randomUUID()
    const isRead = deferred<void>()
    const stop = this.watch('', mark, isRead.resolve)
    try {
      await this.keep('', mark, '')
      await within(isRead.promise, this.#host.options.timeoutMs)
    } finally {
      stop()
    }
  }

  watch(group: string, id: string, wake: () => void): () => void {
    const key = keyOf(group, id)
    const watching = this.#watching.get(key) ?? new Set()
    this.#watching.set(key, watching.add(wake))
    return () => {
      watching.delete(wake)
      if (watching.size === 0 && this.#watching.get(key) === watching) this.#watching.delete(key)
    }
  }

  /** Resolves when all is read that was there before. `timeoutMs` bounds a silence; the size of the stream bounds the whole. */
  async #read(): Promise<Newest> {
    const { consuming, options } = this.#host
    const mark = randomUUID()
    const newest = new Newest()
    const isRead = deferred<boolean>()
    const reader = new Lifetime()
    let characters = 0
    reader.atClose(() => {
      this.#newest = null
      isRead.resolve(false)
    })
    try {
      await this.keep('', mark, '')
      const channel = await openChannel(consuming, options)
      channel.on('close', () => reader.end())
      reader.atClose(() => {
        detach(closeChannel(options, channel))
        // Who waits looks again, and so reads the stream anew.
        for (const watching of this.#watching.values()) for (const wake of watching) wake()
      })
      await this.#consume(channel, reader, (id, group, status) => {
        if (id === mark) return isRead.resolve(true)
        const key = keyOf(group, id)
        characters += key.length + status.length
        // More than the stream holds: the broker has dropped the mark before the reader came to it.
        if (characters > 2 * statusLogBytes) isRead.resolve(true)
        newest.set(key, status)
        for (const wake of this.#watching.get(key) ?? []) wake()
      })
      for (let before = characters; (await within(isRead.promise, options.timeoutMs)) === late; before = characters)
        if (characters === before)
          throw new HeadraceError(
            'engine-timeout',
            `RabbitMQ at ${options.target.address} sent nothing of '${this.#queue}' for ${options.timeoutMs} ms.`,
          )
      if (!(await isRead.promise))
        throw new HeadraceError('engine-unavailable', `RabbitMQ at ${options.target.address} went away while '${this.#queue}' was read.`)
    } catch (error) {
      reader.end()
      throw error
    }
    reader.every(idleMs, 'idle', () => {
      if (!this.#wasAsked) reader.end()
      this.#wasAsked = false
    })
    return newest
  }

  async #consume(channel: Channel, reader: Lifetime, tell: (id: string, group: string, status: string) => void): Promise<void> {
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
      tell(String(raw.properties.messageId), headerText(raw, groupHeader) ?? '', raw.content.toString())
    }
    await answered(options, `consuming '${this.#queue}'`, channel.consume(this.#queue, deliver, fromStart))
  }
}

const keyOf = (group: string, id: string): string => `${group} ${id}`

/** The newest status of each message, as many as the broker keeps. */
class Newest {
  readonly #statuses = new Map<string, string>()
  #characters = 0

  get(key: string): string | null {
    return this.#statuses.get(key) ?? null
  }

  set(key: string, status: string): void {
    this.#drop(key)
    this.#statuses.set(key, status)
    this.#characters += key.length + status.length
    for (const oldest of this.#statuses.keys()) {
      if (this.#characters <= statusLogBytes) return
      this.#drop(oldest)
    }
  }

  #drop(key: string): void {
    const status = this.#statuses.get(key)
    if (status === undefined) return
    this.#statuses.delete(key)
    this.#characters -= key.length + status.length
  }
}
