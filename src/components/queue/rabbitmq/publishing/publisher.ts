/**
 * Publishes messages with publisher confirms. Messages are persistent and mandatory, and are sent in order. The confirm
 * window limits the number of unconfirmed messages, and has a fixed or adaptive size (see `confirm-window.ts`).
 *
 * States of a message: waiting → in flight → confirmed, refused (its queue is full) or returned (no queue is bound to
 * its routing key).
 *
 * - If the channel or connection is lost, all in-flight messages return to the front of the waiting list, in order, and
 *   are republished first. The broker may already have some of them, but message ids make the duplicates harmless.
 * - Nothing is sent while the broker has a memory or disk alarm.
 * - Every call ends by its deadline. Messages that were not sent by then are never sent.
 * - If a message makes the broker close the channel (it is too large, or its exchange does not exist), only the call
 *   with that message fails, and the other messages are republished. To make this rare, the publisher itself refuses
 *   messages that exceed the size limit that the broker recently reported.
 */
import type { ConfirmChannel, Options } from 'amqplib'
import { HeadraceError } from '../../../../std/errors/errors.ts'
import { backoffMs, pause } from '../../../../std/async/backoff.ts'
import { Deque } from '../../../../std/collections/deque.ts'
import { detach } from '../../../../std/async/detach.ts'
import { Lifetime } from '../../../../std/async/lifetime.ts'
import { errorMessage } from '../../../../std/errors/thrown-values.ts'
import { withCancellation, withTimeout } from '../../../../std/async/timeout.ts'
import { queueClosed } from '../../contract.ts'
import type { RabbitmqConnection } from '../connection.ts'
import { channelError, brokerReasonOf, replyCode } from '../errors.ts'
import type { ResolvedOptions } from '../options.ts'
import { ConfirmWindow } from './confirm-window.ts'

export interface Outgoing {
  /** The name of the exchange. With '', the message is published directly to the queue that the routing key names. */
  readonly exchange: string
  readonly routingKey: string
  /** The message body. This property is read once each time that the message is published. */
  readonly content: Buffer
  readonly properties: Options.Publish & { readonly messageId: string }
  /** The approximate size of `content`, in bytes. Default: the length of `content`. */
  readonly bytes?: number
}

export type Confirmation = 'confirmed' | 'refused' | 'returned'

/** Throws unless the broker confirmed all messages. Each message must have been published directly to a queue. */
export function checkConfirmed(messages: readonly Outgoing[], confirmations: readonly Confirmation[]): void {
  const index = confirmations.findIndex((confirmation) => confirmation !== 'confirmed')
  if (index === -1) return
  const queue = messages[index]?.routingKey
  if (confirmations[index] === 'refused')
    throw new HeadraceError(
      'queue-full',
      `RabbitMQ refused messages for '${queue}': a policy limits the size of that queue. Make room in the queue, or raise the limit.`,
    )
  throw new HeadraceError('topic-unknown', `The queue '${queue}' is gone. Declare its topic again.`)
}

interface SendCall {
  readonly confirmations: Confirmation[]
  readonly result: PromiseWithResolvers<Confirmation[]>
  remaining: number
  isDone: boolean
}

interface SendItem {
  readonly call: SendCall
  readonly index: number
  readonly message: Outgoing
  readonly bytes: number
  returned: boolean
  /** True if the broker has confirmed or refused the message. */
  isSettled: boolean
}

/** An ack or nack from the broker. It identifies published messages by their sequence number on the channel. */
interface ConfirmFrame {
  readonly deliveryTag: number
  readonly multiple: boolean
}

/** A routing key that matches no queue of any topic. */
const unroutableKey = 'headrace:'
/** The approximate size of a message without its body, in bytes. */
const overheadBytes = 300
/** The fraction of the window that must be free before more messages are published. */
const refillShare = 0.25
const reopenBaseMs = 20
const reopenMaxMs = 1_000
/** The broker's maximum message size is forgotten after this time, because the broker can be reconfigured. */
const bytesMaxTtlMs = 10 * 60_000

export class Publisher {
  readonly #connection: RabbitmqConnection
  readonly #options: ResolvedOptions
  readonly #window: ConfirmWindow
  readonly #lifetime = new Lifetime(queueClosed)
  #waiting = new Deque<SendItem>()
  /** The messages of the current channel, in order, from the first unsettled message. The broker numbers them from 1. */
  #sent = new Deque<SendItem>()
  #firstTag = 1
  #inFlight = 0
  #inFlightBytes = 0
  #channel: ConfirmChannel | null = null
  #isOpening = false
  #failures = 0
  #republished = 0
  /** The broker reports this limit when it refuses a larger message. */
  #bytesMax = Number.POSITIVE_INFINITY
  #bytesMaxUntil = 0

  constructor(connection: RabbitmqConnection, options: ResolvedOptions) {
    this.#connection = connection
    this.#options = options
    this.#window = new ConfirmWindow(options.confirmWindow)
    connection.on('unblocked', () => this.#pump())
    connection.on('lost', () => {
      this.#bytesMaxUntil = 0
    })
  }

  get isBlocked(): boolean {
    return this.#connection.blocked !== null
  }

  get inFlight(): number {
    return this.#inFlight
  }

  get window(): number {
    return this.#window.size
  }

  get waiting(): number {
    return this.#waiting.length
  }

  get republished(): number {
    return this.#republished
  }

  /**
   * Publishes messages, and resolves when the broker has confirmed, refused or returned each of them. If the call
   * rejects, the broker may still have stored any of the messages.
   */
  send(messages: readonly Outgoing[], timeoutMs = this.#options.timeoutMs): Promise<Confirmation[]> {
    if (this.#lifetime.isClosed) return Promise.reject(queueClosed())
    if (messages.length === 0) return Promise.resolve([])
    if (this.#hasWork() && this.#waiting.length + messages.length > this.#options.waitingMax) return Promise.reject(this.#overloadedError())
    const large = performance.now() < this.#bytesMaxUntil ? messages.find((message) => this.#isTooLarge(message)) : undefined
    if (large !== undefined) return Promise.reject(this.#tooLargeError(large))
    const call: SendCall = { confirmations: [], result: Promise.withResolvers(), remaining: messages.length, isDone: false }
    for (const [index, message] of messages.entries())
      this.#waiting.push({
        call,
        index,
        message,
        bytes: (message.bytes ?? message.content.length) + overheadBytes,
        returned: false,
        isSettled: false,
      })
    this.#pump()
    return withTimeout(call.result.promise, timeoutMs, () => {
      call.isDone = true
      throw this.#timeoutError(timeoutMs)
    })
  }

  /**
   * Returns the reason why the broker accepts no messages, or null if it has reported no alarm. The broker reports an
   * alarm only to connections that publish, so this method publishes an unroutable message.
   */
  async probeAlarm(): Promise<string | null> {
    const connection = this.#connection
    if (connection.blocked !== null) return connection.blocked
    const probe = { exchange: '', routingKey: unroutableKey, content: Buffer.from('?'), properties: { messageId: 'probe' } }
    const sent = this.send([probe]).catch(() => null)
    await withCancellation(
      sent,
      (onBlocked) => connection.onBlocked(onBlocked),
      () => null,
    )
    return connection.blocked
  }

  close(): void {
    this.#lifetime.end()
    for (const { call } of [...this.#unsettled(), ...this.#waiting]) this.#failCall(call, queueClosed())
    this.#waiting = new Deque()
    this.#resetSent()
    this.#channel = null
  }

  #pump(): void {
    if (this.#lifetime.isClosed || this.#waiting.length === 0) return
    const channel = this.#channel
    if (channel === null) {
      if (!this.#isOpening) detach(this.#open())
      return
    }
    while (this.#connection.blocked === null && this.#channel === channel) {
      const item = this.#waiting.peek()
      if (item === undefined) return
      if (item.call.isDone) {
        this.#waiting.shift()
        continue
      }
      if (this.#inFlight >= this.#window.size) return
      if (this.#inFlight > 0 && this.#inFlightBytes + item.bytes > this.#options.confirmWindowBytes) return
      this.#waiting.shift()
      if (!this.#publish(channel, item)) return
    }
  }

  /** Returns false if the channel is closed. */
  #publish(channel: ConfirmChannel, item: SendItem): boolean {
    const { exchange, routingKey, content, properties } = item.message
    properties.persistent = true
    properties.mandatory = true
    try {
      channel.publish(exchange, routingKey, content, properties)
    } catch (error) {
      if (error instanceof RangeError || error instanceof TypeError) {
        this.#failCall(
          item.call,
          new HeadraceError('message-invalid', `AMQP cannot carry the message '${properties.messageId}': ${error.message}.`, {
            details: { id: properties.messageId },
          }),
        )
        return true
      }
      // The channel can have closed before a listener was attached, so its 'close' event may never be received.
      this.#waiting.unshift(item)
      this.#onChannelLost(channel, null)
      return false
    }
    this.#sent.push(item)
    this.#inFlight += 1
    this.#inFlightBytes += item.bytes
    return true
  }

  #settle(channel: ConfirmChannel, { deliveryTag, multiple }: ConfirmFrame, isAck: boolean): void {
    if (this.#channel !== channel) return
    const before = this.#inFlight
    for (let tag = multiple ? this.#firstTag : deliveryTag; tag <= deliveryTag; tag++) {
      const item = this.#sent.at(tag - this.#firstTag)
      if (item !== undefined && !item.isSettled) this.#settleItem(item, isAck ? (item.returned ? 'returned' : 'confirmed') : 'refused')
    }
    for (let head = this.#sent.peek(); head?.isSettled === true; head = this.#sent.peek()) {
      this.#sent.shift()
      this.#firstTag += 1
    }
    this.#window.recordConfirms(before - this.#inFlight, this.#waiting.length > 0, performance.now())
    // Confirms arrive one or two at a time. Wait until a good part of the window is free, because publishing in larger
    // batches costs the operating system and the broker less.
    if (this.#inFlight <= this.#window.size * (1 - refillShare)) this.#pump()
  }

  #settleItem(item: SendItem, confirmation: Confirmation): void {
    item.isSettled = true
    this.#inFlight -= 1
    this.#inFlightBytes -= item.bytes
    const { call } = item
    if (call.isDone) return
    call.confirmations[item.index] = confirmation
    call.remaining -= 1
    if (call.remaining > 0) return
    call.isDone = true
    call.result.resolve(call.confirmations)
  }

  #failCall(call: SendCall, error: HeadraceError): void {
    if (call.isDone) return
    call.isDone = true
    call.result.reject(error)
  }

  async #open(): Promise<void> {
    this.#isOpening = true
    while (this.#channel === null && this.#hasWork()) {
      try {
        if (this.#failures > 0) await pause(backoffMs(this.#failures - 1, reopenBaseMs, reopenMaxMs), this.#lifetime.signal)
        const model = await this.#connection.acquire(this.#options.timeoutMs)
        // Opening the channel has no timeout. Each `send` call has its own timeout, and a broker that blocks this connection
        // would not read a second request to open a channel either.
        this.#attachChannel(await this.#lifetime.untilClosed(model.createConfirmChannel()))
      } catch (error) {
        const cause = channelError(this.#options.target, 'opening a channel', error)
        this.#failures += 1
        if (!cause.retryable) for (const { call } of this.#waiting) this.#failCall(call, cause)
      }
    }
    this.#isOpening = false
    this.#pump()
  }

  /** First drops the leading messages whose calls have ended, so that they use no capacity and cause no reconnection. */
  #hasWork(): boolean {
    for (let head = this.#waiting.peek(); head?.call.isDone === true; head = this.#waiting.peek()) this.#waiting.shift()
    return this.#waiting.length > 0
  }

  #attachChannel(channel: ConfirmChannel): void {
    let cause: unknown = null
    this.#channel = channel
    channel.on('error', (error) => {
      cause = error
    })
    channel.on('return', ({ fields, properties }) => {
      for (const item of this.#unsettled()) {
        const { exchange, routingKey, properties: own } = item.message
        if (item.returned || own.messageId !== properties.messageId) continue
        // Compare the destination too, because messages with the same id can be in flight to several topics.
        if (exchange !== fields.exchange || routingKey !== fields.routingKey) continue
        item.returned = true
        break
      }
    })
    channel.on('ack', (frame: ConfirmFrame) => {
      this.#failures = 0
      this.#settle(channel, frame, true)
    })
    channel.on('nack', (frame: ConfirmFrame) => this.#settle(channel, frame, false))
    channel.on('close', () => this.#onChannelLost(channel, cause))
  }

  #onChannelLost(channel: ConfirmChannel, cause: unknown): void {
    if (this.#channel !== channel) return
    this.#channel = null
    this.#failures += 1
    if (cause !== null) this.#failOffendingCalls(cause)
    const unsettled = [...this.#unsettled()]
    this.#resetSent()
    for (const item of unsettled.reverse()) {
      if (item.call.isDone) continue
      item.returned = false
      this.#republished += 1
      this.#waiting.unshift(item)
    }
    this.#pump()
  }

  #failOffendingCalls(cause: unknown): void {
    const { target } = this.#options
    const text = target.redact(errorMessage(cause))
    const code = replyCode(cause)
    const size = code === 406 ? /message size \d+ is larger than (?:configured )?max size (\d+)/.exec(text) : null
    if (size !== null) {
      this.#bytesMax = Number(size[1])
      this.#bytesMaxUntil = performance.now() + bytesMaxTtlMs
      for (const { call, message } of this.#unsettled()) if (this.#isTooLarge(message)) this.#failCall(call, this.#tooLargeError(message))
      return
    }
    if (code !== 403 && code !== 404) return
    const named = /exchange '([^']*)'/.exec(text)?.[1]
    const exchange = named === 'amq.default' ? '' : named
    const error = channelError(
      target,
      exchange === undefined ? 'publishing' : `publishing to '${exchange}'`,
      Object.assign(new Error(brokerReasonOf(text)), { code }),
    )
    for (const { call, message } of [...this.#unsettled(), ...this.#waiting])
      if (exchange === undefined || message.exchange === exchange) this.#failCall(call, error)
  }

  *#unsettled(): Generator<SendItem> {
    for (const item of this.#sent) if (!item.isSettled) yield item
  }

  /** On the next channel, the broker numbers the messages from 1 again. */
  #resetSent(): void {
    this.#sent = new Deque()
    this.#firstTag = 1
    this.#inFlight = 0
    this.#inFlightBytes = 0
  }

  #timeoutError(timeoutMs: number): HeadraceError {
    const { target } = this.#options
    const { blocked, isUp, lastError } = this.#connection
    if (blocked !== null)
      return new HeadraceError(
        'engine-timeout',
        `RabbitMQ at ${target.address} has not accepted messages for ${timeoutMs} ms (${blocked}). Free up memory or disk space on the broker, and publish again under the same id.`,
      )
    if (!isUp && lastError !== null) return lastError
    return new HeadraceError(
      'engine-timeout',
      `RabbitMQ at ${target.address} did not confirm within ${timeoutMs} ms. Publish again under the same id.`,
    )
  }

  #isTooLarge(message: Outgoing): boolean {
    // A character needs at most three bytes in UTF-8, so most messages pass this size check without being encoded.
    return (message.bytes ?? Number.POSITIVE_INFINITY) * 3 > this.#bytesMax && message.content.length > this.#bytesMax
  }

  #tooLargeError({ content, properties: { messageId: id } }: Outgoing): HeadraceError {
    const bytes = content.length
    const bytesMax = this.#bytesMax
    return new HeadraceError(
      'message-too-large',
      `The message '${id}' has ${bytes} bytes; RabbitMQ at ${this.#options.target.address} accepts at most ${bytesMax}. Send a smaller message, or raise max_message_size on the broker.`,
      { details: { id, bytes, bytesMax } },
    )
  }

  #overloadedError(): HeadraceError {
    return new HeadraceError(
      'overloaded',
      `${this.#waiting.length} messages are queued for RabbitMQ at ${this.#options.target.address}${this.#connection.blocked === null ? '' : ', which is not accepting messages'}. Publish later, or raise waitingMax.`,
      { retryAfterMs: 1_000 },
    )
  }
}
