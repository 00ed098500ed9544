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
import { escapeForDisplay } from '../../std/text/escape.ts'
import { checkQueueName, groupUnknown, type Upgraded } from '../contract.ts'
import { prefetchMax } from './inspection/browse.ts'
import { brokerCall, queueStateOf, withChannel } from './channel-calls.ts'
import { replyCode } from './errors.ts'
import { definedPartitions, hasExchange, hasQueue } from './inspection/find-topic.ts'
import { queueInUseError, moveQueue } from './move-queue.ts'
import type { BrokerContext } from './leases/lease-token.ts'
import {
  bindQueue,
  deadLetterQueueName,
  declareGuardedOrLegacy,
  declareExchange,
  declareMessageQueue,
  intakeName,
  intakeOf,
  type QueueSpec,
  queuePrefix,
  queuesOf,
  delayQueueName,
  delayStepsMs,
} from './topology.ts'

/** How long queues are watched for a publisher before anything is changed, in milliseconds. */
const watchMs = 1_000

const markName = (topic: string, group: string | null): string => `${queuePrefix(topic)}${group === null ? '' : `${group}:`}upgrading`
const movingQueueOf = (queue: QueueSpec): QueueSpec => ({ ...queue, name: `${queue.name}:moving` })
const commandFor = (topic: string, groups: readonly string[]): string =>
  ['npx headrace queue upgrade', topic, ...groups.map((group) => `--group ${group}`), '--url URL'].join(' ')

export function warnOfOldQueues({ options }: BrokerContext, topic: string, groups: readonly string[]): void {
  const message = `The topic '${topic}' on RabbitMQ at ${options.target.address} has queues of an earlier release. A policy with max-length or delivery-limit deletes their messages. First exempt headrace:* from such policies, then stop all programs that use the topic, and run: ${commandFor(topic, groups)}`
  process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_OLD_QUEUES' })
}

/** Throws while the messages of a topic are on their way to new queues. */
export async function checkNotUpgrading({ consuming, options }: BrokerContext, topic: string, groups: readonly string[]): Promise<void> {
  for (const group of groups) checkQueueName('group', group)
  for (const group of [null, ...groups])
    if (await hasExchange(consuming, options, markName(topic, group)))
      throw new HeadraceError(
        'engine-unavailable',
        `An upgrade of the topic '${topic}' on RabbitMQ at ${options.target.address} has not finished. Wait for it, or run it again: ${commandFor(topic, groups)}`,
      )
}

export async function upgradeTopic(host: BrokerContext, topic: string, groups: readonly string[], signal: AbortSignal): Promise<Upgraded> {
  const { consuming, options } = host
  const partitions = await definedPartitions(consuming, options, topic)
  const byMark = new Map([[markName(topic, null), [intakeOf(topic)]]])
  for (const group of groups) {
    checkQueueName('group', group)
    const mark = markName(topic, group)
    if (!(await hasQueue(consuming, options, deadLetterQueueName(topic, group))) && !(await hasExchange(consuming, options, mark)))
      throw groupUnknown(topic, group)
    // The dead letters first: the others evict to them.
    byMark.set(mark, queuesOf(topic, group, partitions).reverse())
  }
  // All that deletes is done on the channel that has the lock, and ends with it.
  return withChannel(consuming, options, async (channel) => {
    await acquireUpgradeLock(host, channel, topic)
    const all = [...byMark.values()].flat()
    const pending: { readonly queue: QueueSpec; readonly isOld: boolean }[] = []
    for (const queue of all) {
      const isOld = !(await declareGuardedOrLegacy(consuming, options, queue))
      if (isOld || (await hasQueue(consuming, options, movingQueueOf(queue).name))) pending.push({ queue, isOld })
      // The first release had fewer, so it may be new.
      else await bindQueue(channel, options, topic, queue)
    }
    if (pending.length > 0) {
      await checkUnused(host, channel, all, signal)
      for (const mark of byMark.keys()) await declareExchange(channel, options, mark)
    }
    let messages = 0
    for (const { queue, isOld } of pending) {
      const replace = async (): Promise<number> => {
        const moving = movingQueueOf(queue)
        if (isOld) {
          await declareMessageQueue(channel, options, moving)
          await moveQueue(host, channel, topic, queue, moving)
          await declareMessageQueue(channel, options, queue)
        }
        return moveQueue(host, channel, topic, moving, queue)
      }
      messages += await (queue.name === intakeName(topic) ? withDelayQueuesHeld(host, topic, replace) : replace())
    }
    for (const mark of byMark.keys()) await brokerCall(options, `deleting exchange '${mark}'`, channel.deleteExchange(mark))
    return { queues: pending.length, messages }
  })
}

/** A message that entered the intake just before its deletion would be only in our memory. The wait of one that is held does not end. */
function withDelayQueuesHeld<T>({ consuming, options }: BrokerContext, topic: string, run: () => Promise<T>): Promise<T> {
  return withChannel(consuming, options, async (channel) => {
    await brokerCall(options, 'setting the prefetch', channel.prefetch(prefetchMax))
    // The first release had none.
    for (const queue of delayStepsMs.map((ms) => delayQueueName(topic, ms)))
      if (await hasQueue(consuming, options, queue))
        await brokerCall(
          options,
          `holding '${queue}'`,
          channel.consume(queue, () => {}),
        )
    return run()
  })
}

/** A queue that has one consumer, and goes with it. */
async function acquireUpgradeLock({ options }: BrokerContext, channel: Channel, topic: string): Promise<void> {
  const queue = markName(topic, null)
  const rejectIfLocked = (code: number) => (error: unknown) => {
    throw replyCode(error) === code
      ? new HeadraceError('engine-unavailable', `Another upgrade of the topic '${topic}' is running. Wait for it.`)
      : error
  }
  const action = `locking '${queue}'`
  await brokerCall(
    options,
    action,
    channel.assertQueue(queue, { exclusive: true, autoDelete: true, durable: false }).catch(rejectIfLocked(405)),
  )
  await brokerCall(options, action, channel.consume(queue, () => {}, { exclusive: true }).catch(rejectIfLocked(403)))
}

async function checkUnused({ options }: BrokerContext, channel: Channel, queues: readonly QueueSpec[], signal: AbortSignal): Promise<void> {
  const before: number[] = []
  for (const { name } of queues) before.push((await queueStateOf(channel, options, name)).ready)
  await pause(watchMs, signal)
  for (const [index, { name, routingKey }] of queues.entries()) {
    const { ready, consumers } = await queueStateOf(channel, options, name)
    if (consumers > 0) throw queueInUseError(name, 'consumes')
    // The broker itself adds to the intake, when delayed messages have waited.
    if (routingKey !== undefined && ready > (before[index] as number)) throw queueInUseError(name, 'publishes to')
  }
}
