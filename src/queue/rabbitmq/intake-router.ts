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
import type { Channel, ConsumeMessage } from 'amqplib'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { partitionName } from '../contract.ts'
import { answered, closeChannel, openChannel, settled } from './channel-calls.ts'
import { rejectEvicted } from './evicted-messages.ts'
import { type Forwarded, Forwarding } from './forwarding.ts'
import type { LeaseHost } from './leases/lease.ts'
import type { Outgoing } from './publishing/publisher.ts'
import { declareEvicted, exchangeName, intakeName, intakePrefetch, queuePrefix } from './topology.ts'
import { dueOf, DueSoon, nextWait, targetOf, waitingOnly } from './delay-queues.ts'
import { placeFor, propertiesAgain } from './message-format.ts'

const retryBaseMs = 50
const retryMaxMs = 5_000

export class Intake {
  readonly #host: LeaseHost
  readonly #life = new Lifetime()
  #isStarted = false

  constructor(host: LeaseHost) {
    this.#host = host
  }

  /** Goes on until `stop`, over lost connections. */
  start(): void {
    if (!this.#isStarted) detach(this.#run())
    this.#isStarted = true
  }

  /** Resolves when what was on its way is where it belongs: else the next process would send it again. */
  stop(): Promise<void> {
    return this.#life.close()
  }

  async #run(): Promise<void> {
    const { options, consuming } = this.#host
    const life = this.#life
    for (let failures = 0; !life.isOver; failures++) {
      try {
        const channel = await life.during(openChannel(consuming, options), (unwanted) => closeChannel(options, unwanted))
        await life.keep(this.#serve(channel))
        failures = 0
      } catch {
        // The leases tell of a broker that is away; here it is only waited for.
      }
      await pause(backoffMs(failures, retryBaseMs, retryMaxMs), life.signal)
    }
  }

  /** Ends with its channel or its consumer, or by `stop`. */
  async #serve(channel: Channel): Promise<void> {
    const { options, name } = this.#host
    const turn = new Lifetime()
    const ended = deferred<void>()
    turn.atClose(ended.resolve)
    channel.on('close', () => turn.end())
    const forget = this.#life.atClose(() => turn.end())
    const forwarding = new Forwarding(this.#host, channel, turn)
    const forward = (raw: ConsumeMessage): void => forwarding.add({ raw, ...this.#next(raw, place) })
    const place = (raw: ConsumeMessage): void => {
      if (!turn.isOver && !soon.keeps(raw)) forward(raw)
    }
    const soon = new DueSoon((due) => due.forEach(forward), turn.signal)
    try {
      // A topic of an earlier release that was found, not declared, has none.
      await declareEvicted(channel, options, intakeName(name))
      await rejectEvicted(channel, options, intakeName(name))
      await answered(options, 'setting the prefetch', channel.prefetch(intakePrefetch))
      turn.check()
      await answered(
        options,
        `consuming '${intakeName(name)}'`,
        channel.consume(intakeName(name), (raw) => {
          if (raw === null) turn.end()
          else place(raw)
        }),
      )
      await ended.promise
      await turn.settled()
      if (this.#life.isOver) await settled(channel, options, intakeName(name))
    } finally {
      forget()
      turn.end()
      await closeChannel(options, channel)
    }
  }

  /** Where a message goes from here. `place` takes it as if it had just come. */
  #next(raw: ConsumeMessage, place: (raw: ConsumeMessage) => void): Omit<Forwarded, 'raw'> {
    const { name } = this.#host
    const { content } = raw
    const to = (exchange: string, routingKey: string, changes = waitingOnly): Outgoing => ({
      exchange,
      routingKey,
      content,
      properties: propertiesAgain(raw, changes),
    })
    const dueAt = dueOf(raw)
    if (dueAt > Date.now()) {
      const wait = nextWait(name, dueAt)
      const movesOn = (): boolean => {
        if (wait !== intakeName(name) && nextWait(name, dueAt) === wait) return false
        place(raw)
        return true
      }
      return { outgoing: to('', wait, {}), mayVanish: false, movesOn }
    }
    const target = targetOf(raw)
    // A retry, for its group alone. The queues of a group go when nobody wants its messages any more.
    if (target?.startsWith(queuePrefix(name)) === true) return { outgoing: to('', target), mayVanish: true }
    return { outgoing: to(exchangeName(name), partitionName(placeFor(raw, this.#host))), mayVanish: false }
  }
}
