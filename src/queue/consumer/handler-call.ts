/**
 * One call of a handler, with a bound on its time. Its signal is made when
 * somebody looks at it.
 *
 * A handler that does not end in time is told by its signal, and its call
 * counts as failed. Code that goes on regardless runs beside the next try; what
 * it writes is refused where an inbox guards the database.
 */
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { withCancellation } from '../../std/async/timeout.ts'
import type { MessageHeaders, QueueLease } from '../contract.ts'
import type { LaneItem } from './key-lanes.ts'
import type { Delivery } from '../message.ts'
import type { StatusWriter } from '../status/status-writer.ts'

export class HandlerCall {
  readonly #timeoutMs: number
  readonly #leaseLost: AbortSignal
  readonly #engineLifetime: Lifetime
  #controller: AbortController | null = null
  /** Why its time is over: a signal that is made afterwards says so, too. */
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

  /** Its message may be with another try by now, or at its end. */
  get isFinished(): boolean {
    return this.#hasEnded || this.#timeoutError !== null || this.#leaseLost.aborted
  }

  /** The handler has answered. */
  end(): void {
    this.#hasEnded = true
  }

  /** What the handler answers. Rejects with what it throws, or with 'handler-timeout'. A lost partition is told by the signal alone: the handler ends by itself. */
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
      // A handler that never ends must not keep the process of a closed queue alive.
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

/** A message as its handler sees it. */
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

  constructor(topic: string, lease: QueueLease, { message, value, attempts, statusWriter }: LaneItem, call: HandlerCall) {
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

  /** An earlier try has done the work of this message, and its result is to stay. */
  static markAlreadyDone(delivery: Delivery): void {
    if (#statusWriter in delivery && delivery.#statusWriter !== null) delivery.#statusWriter.wasDone = true
  }

  /** Made when somebody looks at it; it works without its delivery. */
  get progress(): (value: unknown) => void {
    const statusWriter = this.#statusWriter
    const call = this.#call
    return (value) => {
      // A late report would take the place of the result.
      if (!call.isFinished) statusWriter?.progress(value)
    }
  }

  get signal(): AbortSignal {
    return this.#call.signal
  }
}
