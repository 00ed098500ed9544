/** Implements `headrace queue peek`, which shows the next messages or the dead letters of a queue without consuming them. */
import type { HeadraceError } from '../../../std/errors/errors.ts'
import { formatDuration, pluralize } from '../../../std/text/format.ts'
import { shellWord } from '../../../std/text/shell-quoting.ts'
import { type DeadMessage, partitionName, type QueueTopic } from '../../../components/queue/contract.ts'
import { listDeadMessages, peekPartitions } from '../../../components/queue/inspect.ts'
import { allPartitions } from '../../../components/queue/partition.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import { type Align, truncateText, formatTable, type Terminal, widthOf } from '../shell/terminal.ts'
import { suggestCommand } from './suggested-commands.ts'
import { openGroup, type QueueFlags, withQueues } from './open-topics.ts'

export interface PeekFlags extends QueueFlags {
  readonly group?: string
  readonly partition?: string
  readonly limit: number
  readonly dead?: boolean
  readonly delayed?: boolean
  readonly after?: string
}

const keyCharacters = 24
const idCharacters = 36
const bodyCharactersMin = 24

export function peek(terminal: Terminal, flags: PeekFlags, name: string): Promise<number> {
  if (flags.after !== undefined && flags.dead !== true) throw usageError('--after specifies a dead letter, so it needs --dead.')
  return withQueues(flags, async (engine) => {
    const { topic, group } = await openGroup(engine, name, flags.group)
    const known = allPartitions(topic.partitions)
    const partition = known.find((each) => partitionName(each) === flags.partition)
    if (flags.partition !== undefined && partition === undefined)
      throw usageError(`The partitions of '${name}' are ${known.map(partitionName).join(', ')}.`)
    return (flags.dead === true ? peekDeadLetters : peekMessages)(terminal, flags, topic, group, partition)
  })
}

async function peekMessages(
  terminal: Terminal,
  { limit, delayed = false }: PeekFlags,
  topic: QueueTopic,
  group: string,
  partition: number | undefined,
): Promise<number> {
  const { next, refusals } = delayed
    ? { next: await topic.delayed(group, limit), refusals: [] }
    : await peekPartitions(topic, group, partition === undefined ? allPartitions(topic.partitions) : [partition], limit)
  if (refusals.length > 0) throw peekUnsupportedError(topic.name, group, refusals)
  for (const message of next) terminal.printJson({ topic: topic.name, group, ...message })
  if (next.length === 0) {
    terminal.print(delayed ? 'No messages are delayed.' : 'No messages are waiting.')
    return exitCodes.ok
  }
  const hasRedriven = next.some(({ redriven }) => redriven > 0)
  const rows = next.map((message) => [
    partitionName(message.partition),
    delayed ? formatDuration(Math.max(0, (message.availableAt ?? 0) - Date.now())) : String(message.position),
    truncateText(message.key, keyCharacters),
    truncateText(message.id, idCharacters),
    formatAge(message.publishedAt),
    ...(hasRedriven ? [message.redriven === 0 ? '' : pluralize(message.redriven, 'time')] : []),
  ])
  const bodies = next.map(({ body, malformed }) => (malformed === null ? body : `${malformed}: ${body}`))
  printTable(
    terminal,
    ['partition', delayed ? 'due in' : 'position', 'key', 'id', 'age', ...(hasRedriven ? ['redriven'] : [])],
    rows,
    ['right', 'right'],
    'body',
    bodies,
  )
  terminal.print()
  terminal.print(`${pluralize(next.length, 'message')} of ${topic.name} for ${group}; --json shows them in full.`)
  return exitCodes.ok
}

/** Combines the 'queue-unsupported' errors of several partitions into one error that summarizes their message counts. */
function peekUnsupportedError(topic: string, group: string, refusals: readonly HeadraceError[]): CliError {
  const detailValues = (name: string): number[] => refusals.map(({ details }) => Number(details?.[name] ?? 0))
  const depth = detailValues('depth').reduce((sum, each) => sum + each)
  const consumed = detailValues('consumers').filter((each) => each > 0).length
  const intake = Math.max(...detailValues('intake'))
  const facts = [
    `${pluralize(depth, 'message')} not yet delivered`,
    ...(intake === 0 ? [] : [`${pluralize(intake, 'message')} in the intake`]),
    consumed === 0 ? 'no consumer' : `the consumers of ${pluralize(consumed, 'partition')} may hold more`,
  ]
  return new CliError(
    exitCodes.failed,
    'queue-unsupported',
    `RabbitMQ cannot show messages without consuming them. ${topic} for ${group}: ${facts.join('; ')}.`,
    'headrace queue ls --partitions counts them by partition.',
  )
}

async function peekDeadLetters(
  terminal: Terminal,
  flags: PeekFlags,
  topic: QueueTopic,
  group: string,
  partition: number | undefined,
): Promise<number> {
  const { limit, after } = flags
  // Fetch one more dead letter than is shown, to detect whether the list is truncated.
  const found = await listDeadMessages(topic, group, { after, partition, limit: limit + 1 })
  const listed = found.slice(0, limit)
  for (const deadLetter of listed) terminal.printJson({ topic: topic.name, group, ...deadLetter })
  if (listed.length === 0) {
    terminal.print(after === undefined ? 'No dead letters.' : 'No dead letters after that one.')
    return exitCodes.ok
  }
  const rows = listed.map(({ letter: deadLetterId, message, reason, diedAt }) => [
    deadLetterId,
    truncateText(message.key, keyCharacters),
    truncateText(message.id, idCharacters),
    terminal.style('red', truncateText(reason.code, idCharacters)),
    String(reason.attempts),
    formatAge(diedAt),
  ])
  const reasons = listed.map(({ reason }: DeadMessage) => reason.message)
  printTable(
    terminal,
    ['letter', 'key', 'id', 'code', 'attempts', 'died ago'],
    rows,
    ['right', 'left', 'left', 'left', 'right', 'right'],
    'reason',
    reasons,
  )
  terminal.print()
  if (found.length > limit)
    terminal.print(`Showing the first ${limit}. Continue with --after ${shellWord(found[limit - 1]?.letter ?? '')}.`)
  else {
    terminal.print(`${pluralize(listed.length, 'dead letter')} of ${topic.name} for ${group}.`)
    terminal.print(`To redrive one: ${suggestCommand(flags, group, ['redrive', topic.name, '--id', listed[0]?.letter ?? ''])}`)
  }
  return exitCodes.ok
}

/** Prints a table whose last column uses the remaining width of the terminal. */
function printTable(
  terminal: Terminal,
  headings: readonly string[],
  rows: readonly (readonly string[])[],
  align: readonly Align[],
  lastHeading: string,
  texts: readonly string[],
): void {
  const usedWidth = Math.max(...formatTable([headings, ...rows], align).map(widthOf))
  const width = Math.max(bodyCharactersMin, terminal.columns - usedWidth - 3)
  const allRows = [
    [...headings, lastHeading].map((name) => terminal.style('dim', name)),
    ...rows.map((row, index) => [...row, truncateText(texts[index] ?? '', width)]),
  ]
  for (const line of formatTable(allRows, align)) terminal.print(line)
}

const formatAge = (since: number): string => formatDuration(Math.max(0, Date.now() - since))
