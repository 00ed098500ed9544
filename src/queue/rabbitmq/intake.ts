/**
 * Moves messages from the intake of a topic to where they belong: those of
 * clients that do not hash keys, and delayed ones.
 *
 * It runs in every process that holds a lease of the topic; the broker gives the
 * queue to one of them at a time.
 *
 * What cannot be a message is moved as it is, to the partition of its key if it
 * has one: the consumer there buries it with the reason.
 */
import { setMaxListeners } from 'node:events'
import type { ConsumeMessage } from 'amqplib'
import { backoffMs, pause } from '../../std/backoff.ts'
import { partitionName } from '../contract.ts'
import { answered, closeChannel, openChannel, settled } from './calls.ts'
import { Forwarding } from './forwarding.ts'
import type { LeaseHost } from './lease.ts'
import type { Outgoing } from './publisher.ts'
import { exchangeName, intakeName, intakePrefetch, queuePrefix } from './topology.ts'
import { dueOf, DueSoon, nextWait, targetOf, waitingOnly } from './waiting.ts'
import { placeFor, propertiesAgain } from './wire.ts'

const retryBaseMs = 50
const retryMaxMs = 5_000

export class Intake {
  readonly #host: LeaseHost
  readonly #stop = new AbortController()
  #running: Promise<void> | null = null
  #isServing = false

  constructor(host: LeaseHost) {
    this.#host = host
  }

  /** Goes on until `stop`, over lost connections. */
  start(): void {
    if (!this.#stop.signal.aborted) this.#running ??= this.#run()
  }

  /** Resolves when what was on its way is where it belongs: else the next process would send it again. */
  async stop(): Promise<void> {
    this.#stop.abort()
    if (this.#isServing) await this.#running
  }

  async #run(): Promise<void> {
    for (let failures = 0; !this.#stop.signal.aborted; failures++) {
      try {
        await this.#serve()
        failures = 0
      } catch {
        // The leases tell of a broker that is away; here it is only waited for.
      }
      await pause(backoffMs(failures, retryBaseMs, retryMaxMs), this.#stop.signal)
    }
  }

  /** Resolves when its channel is closed, or by `stop`. */
  async #serve(): Promise<void> {
    const { options, consuming, publisher, name } = this.#host
    const channel = await openChannel(consuming, options)
    const closed = new AbortController()
    channel.on('close', () => closed.abort())
    const ended = AbortSignal.any([closed.signal, this.#stop.signal])
    // Each queue that takes nothing listens.
    setMaxListeners(0, ended)
    this.#isServing = true
    const forwarding = new Forwarding(publisher, channel, ended)
    const forward = (raw: ConsumeMessage): void => forwarding.add({ raw, ...this.#next(raw) })
    const soon = new DueSoon((due) => due.forEach(forward), ended)
    try {
      await answered(options, 'setting the prefetch', channel.prefetch(intakePrefetch))
      await answered(
        options,
        `consuming '${intakeName(name)}'`,
        channel.consume(intakeName(name), (raw) => {
          if (raw === null) closed.abort()
          else if (!ended.aborted && !soon.keeps(raw)) forward(raw)
        }),
      )
      if (!ended.aborted) await new Promise((resolve) => ended.addEventListener('abort', resolve, { once: true }))
      await forwarding.settled()
      if (!closed.signal.aborted) await settled(channel, options, intakeName(name))
    } finally {
      closed.abort()
      await closeChannel(options, channel)
      this.#isServing = false
    }
  }

  /** Where a message goes from here. */
  #next(raw: ConsumeMessage): { readonly outgoing: Outgoing; readonly mayVanish: boolean } {
    const { name } = this.#host
    const { content } = raw
    const to = (exchange: string, routingKey: string, changes = waitingOnly): Outgoing => ({
      exchange,
      routingKey,
      content,
      properties: propertiesAgain(raw, changes),
    })
    const dueAt = dueOf(raw)
    if (dueAt > Date.now()) return { outgoing: to('', nextWait(name, dueAt), {}), mayVanish: false }
    const target = targetOf(raw)
    // A retry, for its group alone. The queues of a group go when nobody wants its messages any more.
    if (target?.startsWith(queuePrefix(name)) === true) return { outgoing: to('', target), mayVanish: true }
    return { outgoing: to(exchangeName(name), partitionName(placeFor(raw, this.#host))), mayVanish: false }
  }
}
