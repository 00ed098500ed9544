/**
 * Replaces the queues of an earlier release with guarded queues (see `topology.ts`). A queue's arguments cannot be
 * changed, and its name must stay the same because other programs use it. The upgrade therefore moves the messages to
 * `NAME:moving`, recreates the queue, and moves the messages back.
 *
 * The upgrade never runs automatically at startup. Publishers cannot be listed or paused, and a message that is
 * published while its queue is briefly missing is lost.
 *
 * The queues on the broker show the progress of an upgrade, so an interrupted upgrade can resume:
 *
 * | the queue | `…:moving` | remaining work |
 * |---|---|---|
 * | old | missing, or has the queue's first messages | move the messages out, then back |
 * | missing or guarded | has the queue's last messages | move the messages back |
 * | guarded | missing | none |
 *
 * During the upgrade, an exchange named `…:upgrading` marks each group. Another one marks the topic, because the topic
 * has its own intake queue. A marked group or topic cannot be opened, because a consumer would start in the middle of
 * the message sequence.
 */
import type { Channel } from 'amqplib'
import { pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import { checkQueueName, groupUnknown, type Upgraded } from '../contract.ts'
import { prefetchMax } from './inspection/browse.ts'
import { brokerCall, queueStateOf, withChannel } from './channel-calls.ts'
import { replyCode } from './errors.ts'
import { definedPartitions, hasExchange, hasQueue } from './inspection/find-topic.ts'
import { queueInUseError, moveQueue } from './move-queue-messages.ts'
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

/** How long the upgrade watches the queues for active publishers before it changes anything. */
const watchMs = 1_000

const markName = (topic: string, group: string | null): string => `${queuePrefix(topic)}${group === null ? '' : `${group}:`}upgrading`
const movingQueueOf = (queue: QueueSpec): QueueSpec => ({ ...queue, name: `${queue.name}:moving` })
const commandFor = (topic: string, groups: readonly string[]): string =>
  ['npx headrace queue upgrade', topic, ...groups.map((group) => `--group ${group}`), '--url URL'].join(' ')

export function warnOfOldQueues({ options }: BrokerContext, topic: string, groups: readonly string[]): void {
  const message = `The topic '${topic}' on RabbitMQ at ${options.target.address} has queues of an earlier release. A policy with max-length or delivery-limit deletes their messages. First exempt headrace:* from such policies, then stop all programs that use the topic, and run: ${commandFor(topic, groups)}`
  process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_OLD_QUEUES' })
}

/** Throws 'engine-unavailable' if an upgrade of the topic or of one of the groups has started and not finished. */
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
    // Upgrade the dead letter queue first, because the group's other queues evict their messages to it.
    byMark.set(mark, queuesOf(topic, group, partitions).reverse())
  }
  // All deletions run on the channel that holds the upgrade lock, so they stop if the lock is lost with that channel.
  return withChannel(consuming, options, async (channel) => {
    await acquireUpgradeLock(host, channel, topic)
    const all = [...byMark.values()].flat()
    const pending: { readonly queue: QueueSpec; readonly isOld: boolean }[] = []
    for (const queue of all) {
      const isOld = !(await declareGuardedOrLegacy(consuming, options, queue))
      if (isOld || (await hasQueue(consuming, options, movingQueueOf(queue).name))) pending.push({ queue, isOld })
      // The first release declared fewer queues, so this queue may just have been created, and still needs its binding.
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

/**
 * Holds the delayed messages unacknowledged, which keeps them from expiring into the intake. If a message entered the
 * intake just before the upgrade deletes it, its only copy would be in this process's memory.
 */
function withDelayQueuesHeld<T>({ consuming, options }: BrokerContext, topic: string, run: () => Promise<T>): Promise<T> {
  return withChannel(consuming, options, async (channel) => {
    await brokerCall(options, 'setting the prefetch', channel.prefetch(prefetchMax))
    // A topic from the first release has no delay queues.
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

/** The lock is a queue with one exclusive consumer, and the broker deletes the queue when that consumer ends. */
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
    // Growth of the intake does not prove that a program is publishing, because the broker moves delayed messages there.
    if (routingKey !== undefined && ready > (before[index] as number)) throw queueInUseError(name, 'publishes to')
  }
}
