/**
 * Looking at messages without a key. One that goes back to its queue comes `redelivered`,
 * which tells its consumer that a process died with it, and costs it a try. So they go back
 * as copies, as those do that a consumer has not begun (`lease.ts`).
 *
 * Copies stand at the end of the queue. One that is no longer than `prefetch` is copied
 * whole, and keeps its order; of a longer one only what is shown.
 */
import type { ConsumeMessage } from 'amqplib'
import { browseMax, holdFirst } from './browse.ts'
import { acknowledge, answered, stateOf, withChannel } from './calls.ts'
import { channelError } from './errors.ts'
import type { Confirmation, Publisher } from './publisher.ts'
import type { TokenHost } from './token.ts'
import { propertiesAgain } from './wire.ts'

export function peekUnordered({ consuming, options, publisher }: TokenHost, queue: string, limit: number): Promise<ConsumeMessage[]> {
  return withChannel(consuming, options, async (channel) => {
    const what = `looking at queue '${queue}'`
    const { ready } = await stateOf(channel, options, queue)
    const heldMax = Math.min(options.prefetch, browseMax)
    const count = ready <= heldMax ? ready : Math.min(limit, heldMax)
    if (count < 1) return []
    const { messages, consumerTag } = await holdFirst(channel, options, queue, count, count)
    // Else the copies would come here.
    await answered(options, what, channel.cancel(consumerTag))
    // Those that were redelivered before stand first, and go back as they are.
    const lastOld = messages.findLast(({ fields }) => fields.redelivered)
    const fresh = lastOld === undefined ? messages : messages.slice(messages.indexOf(lastOld) + 1)
    const answers = await copy(publisher, queue, fresh)
    const copied = fresh.filter((_, index) => answers[index] === 'confirmed')
    const firstLeft = fresh.find((_, index) => answers[index] !== 'confirmed')
    try {
      // Two calls, however many they are: the broker may lose more than some thirty at the end of the channel.
      if (lastOld !== undefined) channel.nack(lastOld, true, true)
      acknowledge(channel, copied, firstLeft?.fields.deliveryTag ?? Number.POSITIVE_INFINITY)
    } catch (error) {
      throw channelError(options.target, what, error)
    }
    await stateOf(channel, options, queue)
    return messages.slice(0, limit)
  })
}

/** No answers when the broker takes no copies (an alarm, a user who may only read): the look is good all the same. */
async function copy(publisher: Publisher, queue: string, messages: readonly ConsumeMessage[]): Promise<Confirmation[]> {
  // What is sent into an alarm arrives when that is over, beside the messages themselves.
  if (messages.length === 0 || (await publisher.alarm()) !== null) return []
  const copies = messages.map((raw) => ({ exchange: '', routingKey: queue, content: raw.content, properties: propertiesAgain(raw, {}) }))
  return publisher.send(copies).catch(() => [])
}
