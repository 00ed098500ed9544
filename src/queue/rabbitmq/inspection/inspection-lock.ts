/**
 * Processes take turns to look into the queues of a topic (`browse.ts`). Two at once would
 * each get a part of the messages, and give them back in another order.
 *
 * The turn belongs to the only consumer of the topic's empty queue. Who finds a second one
 * there steps back. That needs no message, so it works in an alarm and for a user who may
 * only read, and the turn ends with its process.
 */
import type { Channel } from 'amqplib'
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { brokerCall, type QueueState, queueStateOf, withChannel } from '../channel-calls.ts'
import type { BrokerContext } from '../leases/lease-token.ts'
import { definitionName, intakeName } from '../topology.ts'

export interface InspectionHost extends BrokerContext {
  readonly name: string
}

const retryBaseMs = 10
const retryMaxMs = 80
/** How long a count may stand in, in milliseconds: longer than the broker bears a frozen process by default. */
const countAgeMsMax = 120_000

const countLockHolders = async ({ name, options }: InspectionHost, channel: Channel): Promise<number> =>
  (await queueStateOf(channel, options, definitionName(name))).consumers

/** Waits up to `timeoutMs` for the turn. `run` may ask for states on its channel. */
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

/** How many messages wait in the intake when no look holds them. */
export async function countIntake(host: InspectionHost, channel: Channel): Promise<number> {
  const readState = (on: Channel): Promise<QueueState> => queueStateOf(on, host.options, intakeName(host.name))
  const { ready, consumers } = await readState(channel)
  if (consumers === 0) return ready
  return (await ((await countLockHolders(host, channel)) > 0 ? withInspectionLock(host, readState) : readState(channel))).ready
}

/**
 * Counts queues that are looked into. The broker does not count what a look holds, and
 * admission and metrics cannot wait for its end: they get the number from before it.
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
      // No look consumes an empty queue.
      if (isRecent && (await countLockHolders(host, channel)) > 0) return Math.max(last.ready, state.ready, 1)
      state = await withInspectionLock(host, (lockChannel) => queueStateOf(lockChannel, host.options, queue))
    }
    this.#last.set(queue, { ready: state.ready, at: performance.now() })
    return state.ready
  }
}
