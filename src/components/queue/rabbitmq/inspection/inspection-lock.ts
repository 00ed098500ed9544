/**
 * A lock that lets only one process at a time inspect the queues of a topic (see `browse.ts`). Two concurrent
 * inspections would each receive a part of the messages, and would return them in a different order.
 *
 * A process holds the lock while it is the only consumer of the topic's always-empty queue. A process that finds a
 * second consumer there cancels its own consumer and retries. The lock publishes no message, so it works during a
 * broker alarm and for a read-only user. It is released when its process dies.
 */
import type { Channel } from 'amqplib'
import { backoffMs, pause } from '../../../../std/async/backoff.ts'
import { HeadraceError } from '../../../../std/errors/errors.ts'
import { brokerCall, type QueueState, queueStateOf, withChannel } from '../channel-calls.ts'
import type { BrokerContext } from '../leases/lease-token.ts'
import { definitionName, intakeName } from '../topology.ts'

export interface InspectionHost extends BrokerContext {
  readonly name: string
}

const retryBaseMs = 10
const retryMaxMs = 80
/**
 * How long a cached count may be used while an inspection prevents a current count. If the inspecting process freezes,
 * the broker by default closes its connection within this time.
 */
const countAgeMsMax = 120_000

const countLockHolders = async ({ name, options }: InspectionHost, channel: Channel): Promise<number> =>
  (await queueStateOf(channel, options, definitionName(name))).consumers

/** Waits up to `timeoutMs` for the lock. `run` may use the lock's channel to query the state of queues. */
export function withInspectionLock<T>(host: InspectionHost, run: (channel: Channel) => Promise<T>): Promise<T> {
  const { name, consuming, options } = host
  const action = `waiting for a turn at '${definitionName(name)}'`
  return withChannel(consuming, options, async (channel) => {
    const deadline = performance.now() + options.timeoutMs
    for (let attempts = 0; performance.now() < deadline; await pause(backoffMs(attempts++, retryBaseMs, retryMaxMs))) {
      if ((await countLockHolders(host, channel)) > 0) continue
      const { consumerTag } = await brokerCall(
        options,
        action,
        channel.consume(definitionName(name), () => {}),
      )
      if ((await countLockHolders(host, channel)) === 1) return run(channel)
      await brokerCall(options, action, channel.cancel(consumerTag))
    }
    throw new HeadraceError(
      'engine-timeout',
      `Other calls have held the delayed messages or dead letters of '${name}' for ${options.timeoutMs} ms. Try again, or stop the process that consumes '${definitionName(name)}'.`,
    )
  })
}

/** If an inspection may be holding the intake's messages, waits for that inspection to finish. */
export async function countIntake(host: InspectionHost, channel: Channel): Promise<number> {
  const readState = (on: Channel): Promise<QueueState> => queueStateOf(on, host.options, intakeName(host.name))
  const { ready, consumers } = await readState(channel)
  if (consumers === 0) return ready
  return (await ((await countLockHolders(host, channel)) > 0 ? withInspectionLock(host, readState) : readState(channel))).ready
}

/**
 * The broker's count excludes the messages that an inspection holds. Admission control and metrics cannot wait for the
 * inspection to finish, so they get the last count from before it started.
 */
export class InspectionSafeCounts {
  readonly #host: InspectionHost
  readonly #last = new Map<string, { readonly ready: number; readonly at: number }>()

  constructor(host: InspectionHost) {
    this.#host = host
  }

  async count(channel: Channel, queue: string): Promise<number> {
    const host = this.#host
    let state = await queueStateOf(channel, host.options, queue)
    if (state.consumers > 0) {
      const last = this.#last.get(queue)
      const isRecent = last !== undefined && performance.now() - last.at < countAgeMsMax
      // The queue has at least 1 message, because an inspection never reads an empty queue.
      if (isRecent && (await countLockHolders(host, channel)) > 0) return Math.max(last.ready, state.ready, 1)
      state = await withInspectionLock(host, (lockChannel) => queueStateOf(lockChannel, host.options, queue))
    }
    this.#last.set(queue, { ready: state.ready, at: performance.now() })
    return state.ready
  }
}
