/**
 * Consumes the commands that other programs published without a message key. These commands arrive in the topic's
 * shared partition. Each command's own key is known only after validation. The commands are then moved, in order of
 * arrival, to the partitions for their command keys.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { type QueueLease, type QueueMessage, type QueueTopic, sharedPartition } from '../../components/queue/contract.ts'
import { startLeaseRenewal } from '../../components/queue/consumer/lease-renewal.ts'
import { LeaseCalls } from '../../components/queue/consumer/lease-calls.ts'
import { checkConsumerLimits, type ConsumerLimits } from '../../components/queue/options.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { abortable } from '../abortable-wait.ts'
import { newestOfSameCommand } from './deferred-messages.ts'
import { commandGroup } from './message.ts'
import type { CommandPartitionContext, Delivery } from './command-partition.ts'

export interface KeylessCommandRouterContext
  extends Pick<CommandPartitionContext, 'ttlMs' | 'retryBaseMs' | 'retryMaxMs' | 'admit' | 'probe'> {
  readonly topic: QueueTopic
}

const takeOptions = { messagesMax: 512, bytesMax: 1024 ** 2, waitMs: 5_000 }
/** How long a failing validation may block later messages. The affected messages are then returned to the queue. */
const holdMsMax = 5_000

export class KeylessCommandRouter {
  readonly #context: KeylessCommandRouterContext
  readonly #limits: ConsumerLimits
  readonly #lifetime = new Lifetime()
  readonly #running: Promise<void>
  /** For each command name, the times of the first and the most recent failure in the current series of validation failures. */
  readonly #failing = new Map<string | undefined, { readonly since: number; readonly last: number }>()

  constructor(context: KeylessCommandRouterContext) {
    this.#context = context
    const { retryBaseMs, retryMaxMs, ttlMs } = context
    this.#limits = checkConsumerLimits({ retryBaseMs, retryMaxMs, leaseTtlMs: ttlMs })
    this.#running = this.#run()
  }

  stop(): void {
    this.#lifetime.end()
  }

  async close(): Promise<void> {
    this.stop()
    await this.#running
  }

  async #run(): Promise<void> {
    const { topic, ttlMs, retryBaseMs, retryMaxMs } = this.#context
    for (let failures = 0; !this.#lifetime.isClosed; failures++) {
      try {
        const lease = await topic.lease({ group: commandGroup, partition: sharedPartition, ttlMs })
        if (lease !== null) await this.#takeFrom(lease, () => (failures = 0))
      } catch {
        // Ignore the error, because the consumers of the other partitions already report that the queue is unavailable.
      }
      await pause(backoffMs(failures, retryBaseMs, retryMaxMs), this.#lifetime.signal)
    }
  }

  async #takeFrom(lease: QueueLease, onMessages: () => void): Promise<void> {
    const leaseLifetime = new Lifetime()
    const taking = new Lifetime()
    const onLost = (): void => leaseLifetime.end()
    leaseLifetime.onClose(() => taking.end())
    const unsubscribe = this.#lifetime.onClose(() => taking.end())
    lease.lost.addEventListener('abort', onLost)
    if (lease.lost.aborted) onLost()
    const renewal = startLeaseRenewal(lease, this.#context.ttlMs, onLost)
    const { signal } = taking
    const calls = new LeaseCalls({
      lease,
      limits: this.#limits,
      random: Math.random,
      stop: this.#lifetime.signal,
      lost: leaseLifetime.signal,
      onLost,
    })
    try {
      while (!signal.aborted) {
        const messages = await lease.take({ ...takeOptions, signal })
        if (messages.length > 0) onMessages()
        for (let index = 0; index < messages.length && !signal.aborted; index++) {
          const message = messages[index] as QueueMessage
          const ended = Promise.withResolvers<void>()
          detach(taking.track(ended.promise))
          const delivery = deliveryOf(lease, calls, message, signal, ended.resolve)
          if (!(await this.#tryAdmit(message, delivery, newestOfSameCommand(messages, index)))) {
            const counts = { attempts: message.attempts + 1, crashes: message.crashes }
            await calls.retry(() => lease.putBack(message, counts, this.#limits.retryMaxMs))
            delivery.leave()
          }
        }
      }
    } finally {
      await taking.settled()
      await calls.settled()
      renewal.stop()
      unsubscribe()
      lease.lost.removeEventListener('abort', onLost)
      await lease.release().catch(() => undefined)
    }
  }
  /**
   * Retries on failure. Returns false if messages with this command name have been failing for too long. The caller
   * then returns the message to the queue, so that it does not block later messages.
   */
  async #tryAdmit(message: QueueMessage, delivery: Delivery, sameCommand: QueueMessage | undefined): Promise<boolean> {
    const { admit, probe, retryBaseMs, retryMaxMs } = this.#context
    const type = message.headers['type']
    // A message that failed validation is redelivered within this time, so a continuing outage would have caused a newer failure.
    if (performance.now() - (this.#failing.get(type)?.last ?? 0) > holdMsMax + 2 * retryMaxMs) this.#failing.delete(type)
    for (let failures = 0; !delivery.signal.aborted; failures++) {
      try {
        await abortable(admit(message, delivery) ?? Promise.resolve(), delivery.signal)
        this.#failing.delete(type)
        return true
      } catch {
        const since = this.#failing.get(type)?.since ?? performance.now()
        this.#failing.set(type, { since, last: performance.now() })
        if (performance.now() - since > holdMsMax && !delivery.signal.aborted) return false
        if (sameCommand !== undefined) await abortable(probe(sameCommand), delivery.signal).catch(() => undefined)
        await pause(backoffMs(failures, retryBaseMs, retryMaxMs), delivery.signal)
      }
    }
    delivery.leave()
    return true
  }
}

function deliveryOf(lease: QueueLease, calls: LeaseCalls, message: QueueMessage, signal: AbortSignal, ended: () => void): Delivery {
  return {
    signal,
    // The shared partition acknowledges each message individually, so no message blocks the others.
    blocksPartition: () => false,
    end(refusal) {
      if (refusal === undefined) {
        calls.acknowledge([message])
        return ended()
      }
      const { code, message: reason } = refusal
      detach(calls.retry(() => lease.bury(message, { code, message: reason, attempts: 1 })).finally(ended))
    },
    leave: ended,
  }
}
