/**
 * One call of a message handler, with a timeout. The call's abort signal is created on first access.
 *
 * If the handler times out, its signal is aborted and the call counts as failed. A handler that ignores the signal runs
 * concurrently with the next attempt. If the handler writes through an inbox, its late writes are refused.
 */
import { ioTimeout } from '../../../std/async/io-timeout.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'
import { withCancellation } from '../../../std/async/timeout.ts'
import type { MessageHeaders, QueueLease } from '../contract.ts'
import type { QueuedItem } from './per-key-queues.ts'
import type { Delivery } from '../message.ts'
import type { StatusWriter } from '../status/status-writer.ts'

export class HandlerCall {
  readonly #timeoutMs: number
  readonly #leaseLost: AbortSignal
  readonly #engineLifetime: Lifetime
  #controller: AbortController | null = null
  /** Stored so that a signal that is created after the timeout is aborted too. */
  #timeoutError: HeadraceError | null = null
  #hasEnded = false

  constructor(timeoutMs: number, lost: AbortSignal, engineLifetime: Lifetime) {
    this.#timeoutMs = timeoutMs
    this.#leaseLost = lost
    this.#engineLifetime = engineLifetime
  }

  get signal(): AbortSignal {
    if (this.#controller === null) {
      this.#controller = new AbortController()
      if (this.#timeoutError !== null || this.#leaseLost.aborted) this.#controller.abort(this.#timeoutError ?? this.#leaseLost.reason)
    }
    return this.#controller.signal
  }

  /**
   * True if the handler has finished, has timed out or has lost its lease. By then, another attempt may be handling the
   * message, or the message may be done.
   */
  get isFinished(): boolean {
    return this.#hasEnded || this.#timeoutError !== null || this.#leaseLost.aborted
  }

  end(): void {
    this.#hasEnded = true
  }

  /**
   * Rejects with the handler's error, or with 'handler-timeout'. If the lease is lost, only the signal is aborted, and
   * the handler is expected to stop by itself.
   */
  withTimeout(running: Promise<unknown>): Promise<unknown> {
    return withCancellation(
      running,
      (onTimeout) => this.#startTimeout(onTimeout),
      () => this.#throwTimeout(),
    )
  }

  #startTimeout(onTimeout: () => void): () => void {
    let unregister: (() => void) | undefined
    const onLeaseLost = (): void => {
      // A handler that never finishes must not keep the process alive after the engine is closed.
      unregister = this.#engineLifetime.onClose(cancelTimeout)
      this.#controller?.abort(this.#leaseLost.reason)
    }
    const cleanUp = (): void => {
      cancelTimeout()
      unregister?.()
      this.#leaseLost.removeEventListener('abort', onLeaseLost)
    }
    const cancelTimeout = ioTimeout(this.#timeoutMs, () => {
      cleanUp()
      onTimeout()
    })
    this.#leaseLost.addEventListener('abort', onLeaseLost)
    return cleanUp
  }

  #throwTimeout(): never {
    this.#timeoutError = new HeadraceError(
      'handler-timeout',
      `The handler did not finish within ${this.#timeoutMs} ms. Add timeouts to the calls that it awaits, or raise handlerTimeoutMs.`,
    )
    this.#controller?.abort(this.#timeoutError)
    throw this.#timeoutError
  }
}

export class HandlerDelivery implements Delivery {
  readonly topic: string
  readonly group: string
  readonly partition: number
  readonly position: number
  readonly epoch: number
  readonly id: string
  readonly key: string
  readonly headers: MessageHeaders
  readonly value: unknown
  readonly body: string
  readonly publishedAt: number
  readonly attempt: number
  readonly redriven: number
  readonly #call: HandlerCall
  readonly #statusWriter: StatusWriter | null

  constructor(topic: string, lease: QueueLease, { message, value, attempts, statusWriter }: QueuedItem, call: HandlerCall) {
    this.topic = topic
    this.group = lease.group
    this.partition = lease.partition
    this.epoch = lease.epoch
    this.position = message.position
    this.id = message.id
    this.key = message.key
    this.headers = message.headers
    this.value = value
    this.body = message.body
    this.publishedAt = message.publishedAt
    this.attempt = attempts + 1
    this.redriven = message.redriven
    this.#call = call
    this.#statusWriter = statusWriter
  }

  /** An earlier attempt has already processed this message, and its result must not be overwritten. */
  static markAlreadyDone(delivery: Delivery): void {
    if (#statusWriter in delivery && delivery.#statusWriter !== null) delivery.#statusWriter.wasDone = true
  }

  /** Created on access, and still works after it has been destructured from the delivery. */
  get progress(): (value: unknown) => void {
    const statusWriter = this.#statusWriter
    const call = this.#call
    return (value) => {
      // Ignore progress reports after the call has finished, because they would overwrite the stored result.
      if (!call.isFinished) statusWriter?.progress(value)
    }
  }

  get signal(): AbortSignal {
    return this.#call.signal
  }
}
