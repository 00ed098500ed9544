/** What `headrace queue pause`, `resume`, `cancel`, `delay`, `purge` and `redrive` do. */
import type { QueueTopic } from '../../queue/contract.ts'
import { formatCount, pluralize } from '../../std/text/format.ts'
import { confirmed } from '../shell/confirm.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import type { Terminal } from '../shell/terminal.ts'
import { openGroup, type QueueFlags, withQueues } from './open.ts'
import { command } from './suggested-commands.ts'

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
  /** From now, in milliseconds. */
  readonly for: number
}

export interface RedriveFlags extends ChangeFlags {
  readonly id?: readonly string[]
  readonly all?: boolean
}

/** Dead letters that one command works on. */
const lettersMax = 100_000
/** Dead letters in one call to the engine. */
const callLettersMax = 10_000
/** Dead letters in one page of a listing. */
const pageLettersMax = 1_000

/** Resolves with the exit code. */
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
    const was = await topic.isPaused(group)
    await topic.setPaused(group, paused)
    terminal.document({ topic: name, group, paused, was })
    const already = was === paused ? 'was already ' : ''
    terminal.print(
      paused
        ? `${group} of ${name} ${already === '' ? 'is ' : already}paused. Its consumers finish their current messages and receive no more.`
        : `${group} of ${name} ${already === '' ? 'is resumed' : 'was not paused'}.`,
    )
    return exitCodes.ok
  })
}

/** Resolves with the exit code. */
export function purge(terminal: Terminal, flags: PurgeFlags, name: string): Promise<number> {
  const { dead, id: ids, yes } = flags
  if (ids !== undefined && dead !== true) throw new CliError(exitCodes.usage, 'usage', '--id specifies dead letters, so it needs --dead.')
  return withQueues(flags, async (engine) => {
    const { topic, group } = await openGroup(engine, name, flags.group)
    if (dead === true) return dropLetters(terminal, topic, group, ids, yes, command(flags, group, ['peek', name, '--dead']))
    const { depth } = await totals(topic, group)
    if (depth === 0) return nothing(terminal, { topic: name, group, purged: 0 }, `No messages are waiting for ${group} of ${name}.`)
    const what = `Purge ${pluralize(depth, 'message')} that ${depth === 1 ? 'is waiting' : 'are waiting'} for ${group} of ${name}`
    if (!(await confirmed(terminal, { what, yes }))) return exitCodes.failed
    const purged = await topic.purge(group)
    const left = await totals(topic, group)
    terminal.document({ topic: name, group, purged, left: left.depth, delayed: left.delayed, dead: left.dead })
    terminal.print(`Purged ${pluralize(purged, 'message')} of ${name} for ${group}.`)
    const stay = [
      left.depth === 0 ? '' : `${formatCount(left.depth)} newly arrived or held by a consumer`,
      left.delayed === 0 ? '' : `${formatCount(left.delayed)} delayed`,
      left.dead === 0 ? '' : `${pluralize(left.dead, 'dead letter')} (purge --dead drops them)`,
    ].filter((text) => text !== '')
    if (stay.length > 0) terminal.print(`Remaining: ${stay.join(', ')}.`)
    return exitCodes.ok
  })
}

async function dropLetters(
  terminal: Terminal,
  topic: QueueTopic,
  group: string,
  ids: readonly string[] | undefined,
  yes: boolean | undefined,
  look: string,
): Promise<number> {
  const letters = ids ?? (await allLetters(topic, group))
  const where = `${group} of ${topic.name}`
  if (letters.length === 0) return nothing(terminal, { topic: topic.name, group, dropped: 0 }, `${where} has no dead letters.`)
  if (!(await confirmed(terminal, { what: `Drop ${pluralize(letters.length, 'dead letter')} of ${where}`, yes }))) return exitCodes.failed
  let dropped = 0
  for (const part of parts(letters)) dropped += await topic.drop({ group, letters: part })
  const { dead } = await totals(topic, group)
  terminal.document({ topic: topic.name, group, dropped, dead })
  terminal.print(`Dropped ${pluralize(dropped, 'dead letter')} of ${where}.${dead === 0 ? '' : ` ${formatCount(dead)} left.`}`)
  return ids === undefined ? exitCodes.ok : verdict(terminal, dropped, ids, look)
}

/** Resolves with the exit code. */
export function redrive(terminal: Terminal, flags: RedriveFlags, name: string): Promise<number> {
  const { id: ids, all } = flags
  if ((ids === undefined) === (all !== true))
    throw new CliError(
      exitCodes.usage,
      'usage',
      ids === undefined ? 'No dead letters were specified.' : '--id and --all cannot be combined.',
      'Pass either --all, or --id for each dead letter as shown by peek --dead.',
    )
  return withQueues(flags, async (engine) => {
    const { topic, group } = await openGroup(engine, name, flags.group)
    // Those that are there now: one that dies again meanwhile is not put back twice.
    const letters = ids ?? (await allLetters(topic, group))
    let redriven = 0
    for (;;) {
      // Always with all that are left: the engine puts them in the order of their first append.
      const moved = letters.length === 0 ? 0 : await topic.redrive({ group, letters, limit: callLettersMax })
      redriven += moved
      if (moved < callLettersMax) break
    }
    const { dead } = await totals(topic, group)
    terminal.document({ topic: name, group, redriven, dead })
    const where = `${group} of ${name}`
    terminal.print(
      letters.length === 0
        ? `${where} has no dead letters.`
        : `Redriven: ${pluralize(redriven, 'dead letter')} of ${where}, in the order of their first publication.${dead === 0 ? '' : ` ${formatCount(dead)} left.`}`,
    )
    return ids === undefined ? exitCodes.ok : verdict(terminal, redriven, ids, command(flags, group, ['peek', name, '--dead']))
  })
}

/** Resolves with the exit code. */
export function cancel(terminal: Terminal, flags: CancelFlags, name: string): Promise<number> {
  return withQueues(flags, async (engine) => {
    const { topic } = await openGroup(engine, name, flags.group)
    const ids = new Set(flags.id)
    const cancelled = await topic.cancel([...ids])
    terminal.document({ topic: name, cancelled })
    terminal.print(`Cancelled ${pluralize(cancelled, 'message')} of ${name}.`)
    if (cancelled < ids.size) terminal.note(`${formatCount(ids.size - cancelled)} not found: already handled, or held by a consumer.`)
    return cancelled === ids.size ? exitCodes.ok : exitCodes.failed
  })
}

/** Resolves with the exit code. */
export function delay(terminal: Terminal, flags: DelayFlags, name: string): Promise<number> {
  return withQueues(flags, async (engine) => {
    const { topic } = await openGroup(engine, name, flags.group)
    const dueAt = Date.now() + flags.for
    const moved = await topic.reschedule(flags.id, dueAt)
    terminal.document({ topic: name, id: flags.id, moved, dueAt: moved ? dueAt : null })
    terminal.print(moved ? `${flags.id} is due at ${new Date(dueAt).toISOString()}.` : `No message ${flags.id} is delayed.`)
    return moved ? exitCodes.ok : exitCodes.failed
  })
}

/** Some that were named may be none. */
function verdict(terminal: Terminal, done: number, ids: readonly string[], look: string): number {
  const asked = new Set(ids).size
  if (done === asked) return exitCodes.ok
  terminal.note(
    `Skipped ${asked - done} of ${pluralize(asked, 'id')}: either not a dead letter of this group, or a dead letter (id-repeated) that is waiting for another message with its id. To list the dead letters: ${look}`,
  )
  return exitCodes.failed
}

function nothing(terminal: Terminal, document: unknown, words: string): number {
  terminal.document(document)
  terminal.print(words)
  return exitCodes.ok
}

async function totals(
  topic: QueueTopic,
  group: string,
): Promise<{ readonly depth: number; readonly delayed: number; readonly dead: number }> {
  const counts = await topic.counts(group)
  const sum = (read: (each: (typeof counts)[number]) => number): number => counts.reduce((total, each) => total + read(each), 0)
  return { depth: sum(({ depth }) => depth), delayed: sum(({ delayed }) => delayed), dead: sum(({ dead }) => dead) }
}

async function allLetters(topic: QueueTopic, group: string): Promise<string[]> {
  const letters: string[] = []
  while (letters.length < lettersMax) {
    const after = letters.at(-1)
    const page = await topic.deadLetters({ group, limit: pageLettersMax, ...(after === undefined ? {} : { after }) })
    letters.push(...page.map(({ letter }) => letter))
    if (page.length < pageLettersMax) break
  }
  return letters
}

function* parts(letters: readonly string[]): Iterable<readonly string[]> {
  for (let from = 0; from < letters.length; from += callLettersMax) yield letters.slice(from, from + callLettersMax)
}
