/**
 * The lease of an ordered partition. Its token (`lease-token.ts`) lets one holder in at a time.
 *
 * A smaller prefetch could not keep it within the consumer timeout: other keys stand behind
 * a slow one, and consumers that hold different numbers turn the order (`queue/rabbitmq/inspection/browse.ts`). But
 * under the token nobody else consumes, so it *fetches anew*: it closes its channel, and gets
 * the same messages in the same order on another. Handlers go on meanwhile, positions stay,
 * and acknowledgements wait. If anything else comes, the lease is lost.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { detach } from '../../../std/async/detach.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { late, within } from '../../../std/async/timeout.ts'
import type { LeaseOptions, MessagePosition, QueueMessage, Tried, Tries } from '../../contract.ts'
import { jobOf, workName } from '../../job-identity.ts'
import { areBack } from '../inspection/browse.ts'
import { closeChannel, openChannel, settled } from '../channel-calls.ts'
import type { Delivered } from './deliveries.ts'
import { finishMsMax, firstTag, type LeaseHost, RabbitLease } from './lease.ts'
import { copyOf, returningAfter } from './requeue.ts'
import type { LeaseToken } from './lease-token.ts'
import { messagesName } from '../topology.ts'
import { headerNumber, idOf, redrivenHeader, workOf } from '../message-format.ts'

/** The share of the consumer timeout after which messages are fetched anew. Late, since a policy may limit their deliveries. */
const ageShareMax = 2 / 3

/** Under which name a token has the tries of a message. Those from before a redrive stay on record when their holder is killed. */
const triedName = (work: string, redriven = 0): string => (redriven === 0 ? work : `${work} ${redriven}`)
const triedNameOf = (message: QueueMessage): string => triedName(workName(message.id, jobOf(message)), message.redriven)

export class OrderedLease extends RabbitLease {
  readonly #token: LeaseToken
  readonly #queue: string
  /** Never rejects. */
  #fetching: Promise<void> | null = null
  /** Those that have not come again yet, the next one last. */
  #awaited: Delivered[] = []
  readonly #allCame = new Wakeup()

  private constructor(host: LeaseHost, asked: LeaseOptions, token: LeaseToken, channel: Channel) {
    super(host, asked, channel, token.epoch, token.base)
    this.#token = token
    this.#queue = messagesName(host.name, asked.group, asked.partition)
    token.onLost(() => this.lose())
  }

  /** Begins to consume, under a token that was granted. */
  static async open(host: LeaseHost, asked: LeaseOptions, token: LeaseToken): Promise<OrderedLease> {
    const lease = new OrderedLease(host, asked, token, await openChannel(host.consuming, host.options))
    return lease.begin(lease.#queue, asked.partition, host.options.prefetch)
  }

  override acknowledge(done: readonly MessagePosition[] | number): Promise<void> {
    return this.#fetching === null ? super.acknowledge(done) : this.#fetching.then(() => this.acknowledge(done))
  }

  async record(tried: readonly Tried[]): Promise<boolean> {
    this.life.check()
    if (tried.length === 0) await this.#token.confirm()
    else await this.#token.note(tried.map(({ message, attempts, crashes }) => [triedNameOf(message), { attempts, crashes }]))
    return true
  }

  /** To the end of its queue. */
  async putBack({ position }: QueueMessage, tries: Tries, delayMs: number): Promise<void> {
    this.life.check()
    const held = this.deliveries.get(position)
    if (held === undefined) return
    await this.host.keep([copyOf(this.host.name, returningAfter(held, tries, delayMs), this.#queue)])
    await this.acknowledge([held])
  }

  protected remove(held: Delivered): void {
    this.deliveries.remove(held, Number.POSITIVE_INFINITY)
    if (this.#token.hasTries) this.#token.forget(triedName(workOf(held.raw), headerNumber(held.raw, redrivenHeader)))
  }

  protected override read(delivered: Delivered): QueueMessage {
    const message = super.read(delivered)
    return { ...message, ...this.#token.triesOf(triedNameOf(message)), interrupted: message.interrupted && this.#token.previousDied }
  }

  protected override deliver(raw: ConsumeMessage, partition: number): void {
    const awaited = this.#awaited.pop()
    if (awaited !== undefined) return this.#cameAgain(awaited, raw)
    // Cannot be, by the size of a block; but a position must never be given twice.
    if (this.last >= this.#token.reserved) return this.lose()
    super.deliver(raw, partition)
  }

  protected async refresh(): Promise<void> {
    const { consuming, options } = this.host
    const { first } = this.deliveries
    if (first === undefined || performance.now() - first.at < options.consumerTimeoutMs * ageShareMax) return
    const next = await this.life.during(openChannel(consuming, options), (unwanted) => closeChannel(options, unwanted))
    this.#fetching = this.#fetchOn(next)
      .catch(() => {
        this.lose()
        return closeChannel(options, next)
      })
      .finally(() => {
        this.#fetching = null
      })
    await this.#fetching
  }

  protected async finish(): Promise<void> {
    if ((await within(this.life.settled(), finishMsMax)) !== late) await within(this.#settle(), finishMsMax)
  }

  protected override async close(isReleased: boolean): Promise<void> {
    // The messages first: who gets the token finds them in their queue.
    await super.close(isReleased)
    await (isReleased ? this.#token.release(this.last) : this.#token.close())
  }

  async #settle(): Promise<void> {
    if (this.unsettled > 0) await settled(this.channel, this.host.options, this.#queue)
    this.unsettled = 0
  }

  async #fetchOn(next: Channel): Promise<void> {
    const { life, channel: old } = this
    const { options } = this.host
    try {
      await this.#settle()
    } catch {
      // Nothing was given back yet, so the next look tries again. Not awaited: acknowledgements wait for us.
      return detach(closeChannel(options, next))
    }
    life.check()
    this.channel = this.watched(next)
    this.#awaited = this.deliveries.all().reverse()
    await closeChannel(options, old)
    // A policy may have evicted them, and handlers must not go on with dead letters.
    if (!(await life.during(areBack(next, options, this.#queue, this.#awaited.length, options.timeoutMs)))) return this.lose()
    await life.during(this.consume(firstTag, this.#queue, this.partition, options.prefetch))
    // The time limit is for a silence. Two in a row: the first may be this process standing still.
    for (let silences = 0; this.#awaited.length > 0 && !life.isOver; ) {
      const before = this.#awaited.length
      await this.#allCame.wait({ ms: options.timeoutMs / 2, signal: life.signal })
      silences = this.#awaited.length < before ? 0 : silences + 1
      if (silences > 1) this.lose()
    }
  }

  #cameAgain(held: Delivered, raw: ConsumeMessage): void {
    if (!raw.content.equals(held.raw.content) || idOf(raw) !== idOf(held.raw)) return this.lose()
    // Nothing else: it would count as interrupted.
    held.raw.fields.deliveryTag = raw.fields.deliveryTag
    held.at = performance.now()
    if (this.#awaited.length === 0) this.#allCame.wake()
  }
}
