/**
 * One call of a handler, with a bound on its time. Its signal is made when
 * somebody looks at it.
 *
 * A handler that does not end in time is told by its signal, and its call
 * counts as failed. Code that goes on regardless runs beside the next try; what
 * it writes is refused where an inbox guards the database.
 */
import { answerLimit } from '../../std/async/io-timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { bounded } from '../../std/async/timeout.ts'
import type { MessageHeaders, QueueLease } from '../contract.ts'
import type { Item } from './key-lanes.ts'
import type { Delivery } from '../message.ts'
import type { Reporter } from '../status/status-writer.ts'

export class HandlerCall {
  readonly #timeoutMs: number
  readonly #lost: AbortSignal
  readonly #engineLife: Lifetime
  #controller: AbortController | null = null
  /** Why its time is over: a signal that is made afterwards says so, too. */
  #late: HeadraceError | null = null
  #hasEnded = false

  constructor(timeoutMs: number, lost: AbortSignal, engineLife: Lifetime) {
    this.#timeoutMs = timeoutMs
    this.#lost = lost
    this.#engineLife = engineLife
  }

  get signal(): AbortSignal {
    if (this.#controller === null) {
      this.#controller = new AbortController()
      if (this.#late !== null || this.#lost.aborted) this.#controller.abort(this.#late ?? this.#lost.reason)
    }
    return this.#controller.signal
  }

  /** Its message may be with another try by now, or at its end. */
  get isOver(): boolean {
    return this.#hasEnded || this.#late !== null || this.#lost.aborted
  }

  /** The handler has answered. */
  end(): void {
    this.#hasEnded = true
  }

  /** What the handler answers. Rejects with what it throws, or with 'handler-timeout'. A lost partition is told by the signal alone: the handler ends by itself. */
  within(running: Promise<unknown>): Promise<unknown> {
    return bounded(
      running,
      (cut) => this.#watch(cut),
      () => this.#timeOut(),
    )
  }

  #watch(cut: () => void): () => void {
    let forget: (() => void) | undefined
    const lose = (): void => {
      // A handler that never ends must not keep the process of a closed queue alive.
      forget = this.#engineLife.atClose(endLimit)
      this.#controller?.abort(this.#lost.reason)
    }
    const end = (): void => {
      endLimit()
      forget?.()
      this.#lost.removeEventListener('abort', lose)
    }
    const endLimit = answerLimit(this.#timeoutMs, () => {
      end()
      cut()
    })
    this.#lost.addEventListener('abort', lose)
    return end
  }

  #timeOut(): never {
    this.#late = new HeadraceError(
      'handler-timeout',
      `The handler did not finish within ${this.#timeoutMs} ms. Add timeouts to the calls that it awaits, or raise handlerTimeoutMs.`,
    )
    this.#controller?.abort(this.#late)
    throw this.#late
  }
}

/** A message as its handler sees it. */
export class Handed implements Delivery {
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
  readonly #reporter: Reporter | null

  constructor(topic: string, lease: QueueLease, { message, value, attempts, reporter }: Item, call: HandlerCall) {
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
    this.#reporter = reporter
  }

  /** An earlier try has done the work of this message, and its result is to stay. */
  static wasDone(delivery: Delivery): void {
    if (#reporter in delivery && delivery.#reporter !== null) delivery.#reporter.wasDone = true
  }

  /** Made when somebody looks at it; it works without its delivery. */
  get progress(): (value: unknown) => void {
    const reporter = this.#reporter
    const call = this.#call
    return (value) => {
      // A late report would take the place of the result.
      if (!call.isOver) reporter?.progress(value)
    }
  }

  get signal(): AbortSignal {
    return this.#call.signal
  }
}
