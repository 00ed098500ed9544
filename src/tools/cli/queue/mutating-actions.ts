/** Implements `headrace queue pause`, `resume`, `cancel`, `delay`, `purge` and `redrive`. */
import type { QueueTopic } from '../../../components/queue/contract.ts'
import { countMessages, dropLetters, listDeadLetterIds, redriveLetters } from '../../../components/queue/inspect.ts'
import { formatCount, pluralize } from '../../../std/text/format.ts'
import { confirmAction } from '../shell/confirm.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import type { Terminal } from '../shell/terminal.ts'
import { openGroup, type QueueFlags, withQueues } from './open-topics.ts'
import { suggestCommand } from './suggested-commands.ts'

export interface ChangeFlags extends QueueFlags {
  readonly group?: string
}

export interface PurgeFlags extends ChangeFlags {
  readonly dead?: boolean
  readonly id?: readonly string[]
  readonly yes?: boolean
}

export interface CancelFlags extends ChangeFlags {
  readonly id: readonly string[]
}

export interface DelayFlags extends ChangeFlags {
  readonly id: string
  /** The message's new delay, counted from the current time, in milliseconds. */
  readonly for: number
}

export interface RedriveFlags extends ChangeFlags {
  readonly id?: readonly string[]
  readonly all?: boolean
}

export function setPaused(terminal: Terminal, flags: ChangeFlags, name: string, paused: boolean): Promise<number> {
  return withQueues(flags, async (engine) => {
    if (!engine.capabilities.pauses)
      throw new CliError(
        exitCodes.failed,
        'queue-unsupported',
        'RabbitMQ cannot store a pause. A group can be paused only in the process that consumes it.',
        'Call pause() on the consumption in that process, or stop the process. The messages stay queued.',
      )
    const { topic, group } = await openGroup(engine, name, flags.group)
    const wasPaused = await topic.isPaused(group)
    await topic.setPaused(group, paused)
    terminal.printJson({ topic: name, group, paused, was: wasPaused })
    const already = wasPaused === paused ? 'was already ' : ''
    terminal.print(
      paused
        ? `${group} of ${name} ${already === '' ? 'is ' : already}paused. Its consumers finish their current messages and receive no more.`
        : `${group} of ${name} ${already === '' ? 'is resumed' : 'was not paused'}.`,
    )
    return exitCodes.ok
  })
}

export function purge(terminal: Terminal, flags: PurgeFlags, name: string): Promise<number> {
  const { dead, id: ids, yes } = flags
  if (ids !== undefined && dead !== true) throw usageError('--id specifies dead letters, so it needs --dead.')
  return withQueues(flags, async (engine) => {
    const { topic, group } = await openGroup(engine, name, flags.group)
    if (dead === true) return dropDeadLetters(terminal, topic, group, ids, yes, suggestCommand(flags, group, ['peek', name, '--dead']))
    const { depth } = await countMessages(topic, group)
    if (depth === 0)
      return reportNothingToDo(terminal, { topic: name, group, purged: 0 }, `No messages are waiting for ${group} of ${name}.`)
    const action = `Purge ${pluralize(depth, 'message')} that ${depth === 1 ? 'is waiting' : 'are waiting'} for ${group} of ${name}`
    if (!(await confirmAction(terminal, { action, yes }))) return exitCodes.failed
    const purged = await topic.purge(group)
    const remaining = await countMessages(topic, group)
    terminal.printJson({ topic: name, group, purged, left: remaining.depth, delayed: remaining.delayed, dead: remaining.dead })
    terminal.print(`Purged ${pluralize(purged, 'message')} of ${name} for ${group}.`)
    const remainders = [
      remaining.depth === 0 ? '' : `${formatCount(remaining.depth)} newly arrived or held by a consumer`,
      remaining.delayed === 0 ? '' : `${formatCount(remaining.delayed)} delayed`,
      remaining.dead === 0 ? '' : `${pluralize(remaining.dead, 'dead letter')} (purge --dead drops them)`,
    ].filter((text) => text !== '')
    if (remainders.length > 0) terminal.print(`Remaining: ${remainders.join(', ')}.`)
    return exitCodes.ok
  })
}

async function dropDeadLetters(
  terminal: Terminal,
  topic: QueueTopic,
  group: string,
  ids: readonly string[] | undefined,
  yes: boolean | undefined,
  peekCommand: string,
): Promise<number> {
  const deadLetterIds = ids ?? (await listDeadLetterIds(topic, group))
  const groupLabel = `${group} of ${topic.name}`
  if (deadLetterIds.length === 0)
    return reportNothingToDo(terminal, { topic: topic.name, group, dropped: 0 }, `${groupLabel} has no dead letters.`)
  if (!(await confirmAction(terminal, { action: `Drop ${pluralize(deadLetterIds.length, 'dead letter')} of ${groupLabel}`, yes })))
    return exitCodes.failed
  const dropped = await dropLetters(topic, group, deadLetterIds)
  const { dead } = await countMessages(topic, group)
  terminal.printJson({ topic: topic.name, group, dropped, dead })
  terminal.print(`Dropped ${pluralize(dropped, 'dead letter')} of ${groupLabel}.${dead === 0 ? '' : ` ${formatCount(dead)} left.`}`)
  return ids === undefined ? exitCodes.ok : reportSkippedIds(terminal, dropped, ids, peekCommand)
}

export function redrive(terminal: Terminal, flags: RedriveFlags, name: string): Promise<number> {
  const { id: ids, all } = flags
  if ((ids === undefined) === (all !== true))
    throw usageError(
      ids === undefined ? 'No dead letters were specified.' : '--id and --all cannot be combined.',
      'Pass either --all, or --id for each dead letter as shown by peek --dead.',
    )
  return withQueues(flags, async (engine) => {
    const { topic, group } = await openGroup(engine, name, flags.group)
    // List the dead letters once, before redriving any, so that a message that fails again in the meantime is not redriven twice.
    const deadLetterIds = ids ?? (await listDeadLetterIds(topic, group))
    const redriven = await redriveLetters(topic, group, deadLetterIds)
    const { dead } = await countMessages(topic, group)
    terminal.printJson({ topic: name, group, redriven, dead })
    const groupLabel = `${group} of ${name}`
    terminal.print(
      deadLetterIds.length === 0
        ? `${groupLabel} has no dead letters.`
        : `Redriven: ${pluralize(redriven, 'dead letter')} of ${groupLabel}, in the order of their first publication.${dead === 0 ? '' : ` ${formatCount(dead)} left.`}`,
    )
    return ids === undefined
      ? exitCodes.ok
      : reportSkippedIds(terminal, redriven, ids, suggestCommand(flags, group, ['peek', name, '--dead']))
  })
}

export function cancel(terminal: Terminal, flags: CancelFlags, name: string): Promise<number> {
  return withQueues(flags, async (engine) => {
    const { topic } = await openGroup(engine, name, flags.group)
    const ids = new Set(flags.id)
    const cancelled = await topic.cancel([...ids])
    terminal.printJson({ topic: name, cancelled })
    terminal.print(`Cancelled ${pluralize(cancelled, 'message')} of ${name}.`)
    if (cancelled < ids.size) terminal.note(`${formatCount(ids.size - cancelled)} not found: already handled, or held by a consumer.`)
    return cancelled === ids.size ? exitCodes.ok : exitCodes.failed
  })
}

export function delay(terminal: Terminal, flags: DelayFlags, name: string): Promise<number> {
  return withQueues(flags, async (engine) => {
    const { topic } = await openGroup(engine, name, flags.group)
    const dueAt = Date.now() + flags.for
    const moved = await topic.reschedule(flags.id, dueAt)
    terminal.printJson({ topic: name, id: flags.id, moved, dueAt: moved ? dueAt : null })
    terminal.print(moved ? `${flags.id} is due at ${new Date(dueAt).toISOString()}.` : `No message ${flags.id} is delayed.`)
    return moved ? exitCodes.ok : exitCodes.failed
  })
}

/** Reports how many of the specified ids were skipped, for example because they are not dead letters. Returns the exit code. */
function reportSkippedIds(terminal: Terminal, done: number, ids: readonly string[], peekCommand: string): number {
  const requested = new Set(ids).size
  if (done === requested) return exitCodes.ok
  terminal.note(
    `Skipped ${requested - done} of ${pluralize(requested, 'id')}: either not a dead letter of this group, or a dead letter (id-repeated) that is waiting for another message with its id. To list the dead letters: ${peekCommand}`,
  )
  return exitCodes.failed
}

function reportNothingToDo(terminal: Terminal, document: unknown, message: string): number {
  terminal.printJson(document)
  terminal.print(message)
  return exitCodes.ok
}
