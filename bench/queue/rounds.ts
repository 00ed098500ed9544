/**
 * The rounds of the queue benchmark. Each round publishes or consumes a given number of messages, and then deletes the
 * remaining messages.
 */
import { type ContenderFactory, perSecond } from '../harness.ts'
import { bareAmqp, type BareSettings } from './amqp.ts'
import type { BenchQueue } from './contender.ts'
import type { Shared } from './servers.ts'

interface Turn {
  readonly quick: boolean
  /** True in the warm-up round, which is not counted. */
  readonly warm: boolean
}

/** Runs one measurement on a queue, and returns the messages per second. */
export type Measurement = (queue: BenchQueue, turn: Turn) => Promise<number>

const quickMessages = 1_000

/** Returns a contender that opens a queue on a shared server. Closing the contender also releases the server. */
export function onServer(server: Shared, open: (url: string) => Promise<BenchQueue> | BenchQueue, measure: Measurement): ContenderFactory {
  return async () => {
    const queue = await open(await server.enter())
    return {
      run: ({ quick, index }) => measure(queue, { quick, warm: index < 0 }),
      async close() {
        await queue.close()
        await server.leave()
      },
    }
  }
}

export function publishing(count: number): Measurement {
  return async (queue, { quick }) => {
    const messages = quick ? quickMessages : count
    const rate = await perSecond(messages, () => queue.publish(messages))
    await queue.empty()
    return rate
  }
}

export function consuming(count: number): Measurement {
  return async (queue, { quick }) => {
    const messages = quick ? quickMessages : count
    if (queue.fill === undefined) await queue.publish(messages)
    else await queue.fill(messages)
    const rate = await queue.consume(messages)
    await queue.empty()
    return rate
  }
}

/**
 * Returns a contender for the plain RabbitMQ client. The warm-up round measures all candidate settings, and later
 * rounds use the fastest settings.
 */
export function bestBare(
  server: Shared,
  candidates: readonly BareSettings[],
  measure: Measurement,
  message: 'same' | 'least' = 'same',
): ContenderFactory {
  let settings = candidates[0] as BareSettings
  return onServer(
    server,
    (url) => bareAmqp(url, () => settings, message),
    async (queue, turn) => {
      if (!turn.warm || turn.quick) return measure(queue, turn)
      // Run once beforehand, so that the first candidate is not measured on a cold system.
      await measure(queue, turn)
      const results: { readonly rate: number; readonly settings: BareSettings }[] = []
      for (const candidate of candidates) {
        settings = candidate
        results.push({ rate: await measure(queue, turn), settings })
      }
      const [best] = results.sort((a, b) => b.rate - a.rate)
      if (best === undefined) throw new Error('there is nothing to try')
      settings = best.settings
      return best.rate
    },
  )
}
