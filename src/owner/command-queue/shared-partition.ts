/**
 * Commands that others sent without a key. They are in the shared partition of
 * the topic, and go into the partition of their key, in the order in which they
 * came: which key that is, only their check tells.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { type QueueLease, type QueueMessage, type QueueTopic, sharedPartition } from '../../queue/contract.ts'
import { keepLease } from '../../queue/consumer/lease-renewal.ts'
import { LeaseCalls } from '../../queue/consumer/lease-calls.ts'
import { checkConsumerLimits, type ConsumerLimits } from '../../queue/options.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { abortable } from '../backlog/abortable-wait.ts'
import { alikeBehind } from './deferred-messages.ts'
import { commandGroup } from './message.ts'
import type { CommandPartitionContext, Delivery } from './partition.ts'

export interface SharedPartitionContext extends Pick<CommandPartitionContext, 'ttlMs' | 'retryBaseMs' | 'retryMaxMs' | 'admit' | 'probe'> {
  readonly topic: QueueTopic
}

const takeOptions = { messagesMax: 512, bytesMax: 1024 ** 2, waitMs: 5_000 }
/** How long a check that fails holds up what came behind, in milliseconds. Past it, its messages go back to the queue, to be tried again later. */
const holdMsMax = 5_000

export class SharedPartition {
  readonly #context: SharedPartitionContext
  readonly #limits: ConsumerLimits
  readonly #life = new Lifetime()
  readonly #running: Promise<void>
  /** Since when the checks of a command fail, and when one did last, by its name. */
  readonly #failing = new Map<string | undefined, { readonly since: number; readonly last: number }>()

  constructor(context: SharedPartitionContext) {
    this.#context = context
    const { retryBaseMs, retryMaxMs, ttlMs } = context
    this.#limits = checkConsumerLimits({ retryBaseMs, retryMaxMs, leaseTtlMs: ttlMs })
    this.#running = this.#run()
  }

  /** Takes nothing more. */
  stop(): void {
    this.#life.end()
  }

  async close(): Promise<void> {
    this.stop()
    await this.#running
  }

  async #run(): Promise<void> {
    const { topic, ttlMs, retryBaseMs, retryMaxMs } = this.#context
    for (let failures = 0; !this.#life.isOver; failures++) {
      try {
        const lease = await topic.lease({ group: commandGroup, partition: sharedPartition, ttlMs })
        if (lease !== null) await this.#takeFrom(lease, () => (failures = 0))
      } catch {
        // That the queue is away is told by those who take from the other partitions.
      }
      await pause(backoffMs(failures, retryBaseMs, retryMaxMs), this.#life.signal)
    }
  }

  async #takeFrom(lease: QueueLease, taken: () => void): Promise<void> {
    const held = new Lifetime()
    /** Keeps the messages that are on their way to their partitions. */
    const taking = new Lifetime()
    const lose = (): void => held.end()
    held.atClose(() => taking.end())
    const forget = this.#life.atClose(() => taking.end())
    lease.lost.addEventListener('abort', lose)
    if (lease.lost.aborted) lose()
    const beat = keepLease(lease, this.#context.ttlMs, lose)
    const { signal } = taking
    const calls = new LeaseCalls({ lease, limits: this.#limits, random: Math.random, stop: this.#life.signal, lost: held.signal, lose })
    try {
      while (!signal.aborted) {
        const messages = await lease.take({ ...takeOptions, signal })
        if (messages.length > 0) taken()
        for (let index = 0; index < messages.length && !signal.aborted; index++) {
          const message = messages[index] as QueueMessage
          const ended = deferred<void>()
          detach(taking.keep(ended.promise))
          const delivery = deliveryOf(lease, calls, message, signal, ended.resolve)
          if (!(await this.#isAdmitted(message, delivery, alikeBehind(messages, index)))) {
            const tries = { attempts: message.attempts + 1, crashes: message.crashes }
            await calls.insist(() => lease.putBack(message, tries, this.#limits.retryMaxMs))
            delivery.leave()
          }
        }
      }
    } finally {
      await taking.settled()
      await calls.settled()
      beat.stop()
      forget()
      lease.lost.removeEventListener('abort', lose)
      await lease.release().catch(() => undefined)
    }
  }
  /** False when the message cannot be admitted for now, and others shall not wait for it any longer. */
  async #isAdmitted(message: QueueMessage, delivery: Delivery, alike: QueueMessage | undefined): Promise<boolean> {
    const { admit, probe, retryBaseMs, retryMaxMs } = this.#context
    const type = message.headers['type']
    // What was put back would have come again by now: that outage is over.
    if (performance.now() - (this.#failing.get(type)?.last ?? 0) > holdMsMax + 2 * retryMaxMs) this.#failing.delete(type)
    for (let failures = 0; !delivery.over.aborted; failures++) {
      try {
        await abortable(admit(message, delivery) ?? Promise.resolve(), delivery.over)
        this.#failing.delete(type)
        return true
      } catch {
        const since = this.#failing.get(type)?.since ?? performance.now()
        this.#failing.set(type, { since, last: performance.now() })
        if (performance.now() - since > holdMsMax && !delivery.over.aborted) return false
        if (alike !== undefined) await abortable(probe(alike), delivery.over).catch(() => undefined)
        await pause(backoffMs(failures, retryBaseMs, retryMaxMs), delivery.over)
      }
    }
    delivery.leave()
    return true
  }
}

function deliveryOf(lease: QueueLease, calls: LeaseCalls, message: QueueMessage, over: AbortSignal, ended: () => void): Delivery {
  return {
    over,
    // Here each is acknowledged by itself.
    isInTheWay: () => false,
    end(refusal) {
      if (refusal === undefined) {
        calls.acknowledge([message])
        return ended()
      }
      const { code, message: reason } = refusal
      detach(calls.insist(() => lease.bury(message, { code, message: reason, attempts: 1 })).finally(ended))
    },
    leave: ended,
  }
}
