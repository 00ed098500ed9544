/**
 * Replaces the queues of an earlier release by guarded ones (`topology.ts`). The arguments
 * of a queue cannot change, and other programs know its name. So its messages move to
 * `NAME:moving`, it is made anew, and they move back.
 *
 * No start does this by itself: a publisher cannot be seen or held up, and what it sends to
 * a queue that is gone for a moment is lost.
 *
 * The broker shows how far an upgrade has come, so one that was cut off goes on:
 *
 * | the queue | `…:moving` | what is left to do |
 * |---|---|---|
 * | old | missing, or has its first messages | both ways |
 * | missing or guarded | has its last messages | the way back |
 * | guarded | missing | nothing |
 *
 * Meanwhile an exchange `…:upgrading` marks the group, or the topic for its intake, and
 * nobody can open it: a consumer would begin in the middle.
 */
import type { Channel } from 'amqplib'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { shown } from '../../std/text/escape.ts'
import { checkQueueName, groupUnknown, type Upgraded } from '../contract.ts'
import { heldMax } from './inspection/browse.ts'
import { answered, stateOf, withChannel } from './channel-calls.ts'
import { replyCode } from './errors.ts'
import { definedPartitions, hasExchange, hasQueue } from './inspection/find-topic.ts'
import { inUse, moveQueue } from './move-queue.ts'
import type { TokenHost } from './leases/lease-token.ts'
import {
  bind,
  deadName,
  declareEither,
  declareExchange,
  declareMessages,
  intakeName,
  intakeOf,
  type MessageQueue,
  queuePrefix,
  queuesOf,
  waitName,
  waitSteps,
} from './topology.ts'

/** How long queues are watched for a publisher before anything is changed, in milliseconds. */
const watchMs = 1_000

const markName = (topic: string, group: string | null): string => `${queuePrefix(topic)}${group === null ? '' : `${group}:`}upgrading`
const movingOf = (queue: MessageQueue): MessageQueue => ({ ...queue, name: `${queue.name}:moving` })
const commandFor = (topic: string, groups: readonly string[]): string =>
  ['npx headrace queue upgrade', topic, ...groups.map((group) => `--group ${group}`), '--url URL'].join(' ')

export function warnOfOldQueues({ options }: TokenHost, topic: string, groups: readonly string[]): void {
  const message = `The topic '${topic}' on RabbitMQ at ${options.target.address} has queues of an earlier release. A policy with max-length or delivery-limit deletes their messages. First exempt headrace:* from such policies, then stop all programs that use the topic, and run: ${commandFor(topic, groups)}`
  process.emitWarning(shown(message), { code: 'HEADRACE_OLD_QUEUES' })
}

/** Throws while the messages of a topic are on their way to new queues. */
export async function checkNotUpgrading({ consuming, options }: TokenHost, topic: string, groups: readonly string[]): Promise<void> {
  for (const group of groups) checkQueueName('group', group)
  for (const group of [null, ...groups])
    if (await hasExchange(consuming, options, markName(topic, group)))
      throw new HeadraceError(
        'engine-unavailable',
        `An upgrade of the topic '${topic}' on RabbitMQ at ${options.target.address} has not finished. Wait for it, or run it again: ${commandFor(topic, groups)}`,
      )
}

export async function upgradeTopic(host: TokenHost, topic: string, groups: readonly string[], signal: AbortSignal): Promise<Upgraded> {
  const { consuming, options } = host
  const partitions = await definedPartitions(consuming, options, topic)
  const byMark = new Map([[markName(topic, null), [intakeOf(topic)]]])
  for (const group of groups) {
    checkQueueName('group', group)
    const mark = markName(topic, group)
    if (!(await hasQueue(consuming, options, deadName(topic, group))) && !(await hasExchange(consuming, options, mark)))
      throw groupUnknown(topic, group)
    // The dead letters first: the others evict to them.
    byMark.set(mark, queuesOf(topic, group, partitions).reverse())
  }
  // All that deletes is done on the channel that has the lock, and ends with it.
  return withChannel(consuming, options, async (channel) => {
    await lock(host, channel, topic)
    const all = [...byMark.values()].flat()
    const left: { readonly queue: MessageQueue; readonly isOld: boolean }[] = []
    for (const queue of all) {
      const isOld = !(await declareEither(consuming, options, queue))
      if (isOld || (await hasQueue(consuming, options, movingOf(queue).name))) left.push({ queue, isOld })
      // The first release had fewer, so it may be new.
      else await bind(channel, options, topic, queue)
    }
    if (left.length > 0) {
      await checkUnused(host, channel, all, signal)
      for (const mark of byMark.keys()) await declareExchange(channel, options, mark)
    }
    let messages = 0
    for (const { queue, isOld } of left) {
      const replace = async (): Promise<number> => {
        const moving = movingOf(queue)
        if (isOld) {
          await declareMessages(channel, options, moving)
          await moveQueue(host, channel, topic, queue, moving)
          await declareMessages(channel, options, queue)
        }
        return moveQueue(host, channel, topic, moving, queue)
      }
      messages += await (queue.name === intakeName(topic) ? holdingDelayed(host, topic, replace) : replace())
    }
    for (const mark of byMark.keys()) await answered(options, `deleting exchange '${mark}'`, channel.deleteExchange(mark))
    return { queues: left.length, messages }
  })
}

/** A message that entered the intake just before its deletion would be only in our memory. The wait of one that is held does not end. */
function holdingDelayed<T>({ consuming, options }: TokenHost, topic: string, run: () => Promise<T>): Promise<T> {
  return withChannel(consuming, options, async (channel) => {
    await answered(options, 'setting the prefetch', channel.prefetch(heldMax))
    // The first release had none.
    for (const queue of waitSteps.map((ms) => waitName(topic, ms)))
      if (await hasQueue(consuming, options, queue))
        await answered(
          options,
          `holding '${queue}'`,
          channel.consume(queue, () => {}),
        )
    return run()
  })
}

/** A queue that has one consumer, and goes with it. */
async function lock({ options }: TokenHost, channel: Channel, topic: string): Promise<void> {
  const queue = markName(topic, null)
  const takenBy = (code: number) => (error: unknown) => {
    throw replyCode(error) === code
      ? new HeadraceError('engine-unavailable', `Another upgrade of the topic '${topic}' is running. Wait for it.`)
      : error
  }
  const what = `locking '${queue}'`
  await answered(options, what, channel.assertQueue(queue, { exclusive: true, autoDelete: true, durable: false }).catch(takenBy(405)))
  await answered(options, what, channel.consume(queue, () => {}, { exclusive: true }).catch(takenBy(403)))
}

async function checkUnused({ options }: TokenHost, channel: Channel, queues: readonly MessageQueue[], signal: AbortSignal): Promise<void> {
  const before: number[] = []
  for (const { name } of queues) before.push((await stateOf(channel, options, name)).ready)
  await pause(watchMs, signal)
  for (const [index, { name, routingKey }] of queues.entries()) {
    const { ready, consumers } = await stateOf(channel, options, name)
    if (consumers > 0) throw inUse(name, 'consumes')
    // The broker itself adds to the intake, when delayed messages have waited.
    if (routingKey !== undefined && ready > (before[index] as number)) throw inUse(name, 'publishes to')
  }
}
