/** What `headrace queue peek` shows: what comes next, or what died. Nothing is taken. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { formatDuration, pluralize } from '../../std/text/format.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import { type DeadMessage, partitionName, type QueueMessage, type QueueTopic } from '../../queue/contract.ts'
import { allPartitions } from '../../queue/partition.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { type Align, shortened, table, type Terminal, widthOf } from '../shell/terminal.ts'
import { command } from './suggested-commands.ts'
import { openGroup, type QueueFlags, withQueues } from './open.ts'

export interface PeekFlags extends QueueFlags {
  readonly group?: string
  /** Its name. */
  readonly partition?: string
  readonly limit: number
  readonly dead?: boolean
  readonly delayed?: boolean
  readonly after?: string
}

const keyCharacters = 24
const idCharacters = 36
/** Narrowest column for bodies and reasons. */
const bodyCharactersMin = 24
/** Dead letters that are read at once while those of one partition are looked for. */
const pageLetters = 500

/** Resolves with the exit code. */
export function peek(terminal: Terminal, flags: PeekFlags, name: string): Promise<number> {
  if (flags.after !== undefined && flags.dead !== true)
    throw new CliError(exitCodes.usage, 'usage', '--after specifies a dead letter, so it needs --dead.')
  return withQueues(flags, async (engine) => {
    const { topic, group } = await openGroup(engine, name, flags.group)
    const known = allPartitions(topic.partitions)
    const partition = known.find((each) => partitionName(each) === flags.partition)
    if (flags.partition !== undefined && partition === undefined)
      throw new CliError(exitCodes.usage, 'usage', `The partitions of '${name}' are ${known.map(partitionName).join(', ')}.`)
    return (flags.dead === true ? deadLetters : messages)(terminal, flags, topic, group, partition)
  })
}

async function messages(
  terminal: Terminal,
  { limit, delayed = false }: PeekFlags,
  topic: QueueTopic,
  group: string,
  partition: number | undefined,
): Promise<number> {
  const next = await (delayed
    ? topic.delayed(group, limit)
    : nextOf(topic, group, partition === undefined ? allPartitions(topic.partitions) : [partition], limit))
  for (const message of next) terminal.document({ topic: topic.name, group, ...message })
  if (next.length === 0) {
    terminal.print(delayed ? 'No messages are delayed.' : 'No messages are waiting.')
    return exitCodes.ok
  }
  const again = next.some(({ redriven }) => redriven > 0)
  const rows = next.map((message) => [
    partitionName(message.partition),
    delayed ? formatDuration(Math.max(0, (message.availableAt ?? 0) - Date.now())) : String(message.position),
    shortened(message.key, keyCharacters),
    shortened(message.id, idCharacters),
    age(message.publishedAt),
    ...(again ? [message.redriven === 0 ? '' : pluralize(message.redriven, 'time')] : []),
  ])
  const bodies = next.map(({ body, malformed }) => (malformed === null ? body : `${malformed}: ${body}`))
  print(
    terminal,
    ['partition', delayed ? 'due in' : 'position', 'key', 'id', 'age', ...(again ? ['redriven'] : [])],
    rows,
    ['right', 'right'],
    'body',
    bodies,
  )
  terminal.print()
  terminal.print(`${pluralize(next.length, 'message')} of ${topic.name} for ${group}; --json shows them in full.`)
  return exitCodes.ok
}

/** The first of these partitions together, oldest first. */
async function nextOf(topic: QueueTopic, group: string, partitions: readonly number[], limit: number): Promise<QueueMessage[]> {
  let next: QueueMessage[] = []
  const refusals: HeadraceError[] = []
  for (const partition of partitions) {
    try {
      next = merged(next, await topic.peek(group, partition, limit)).slice(0, limit)
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'queue-unsupported') throw error
      refusals.push(error)
    }
  }
  if (refusals.length > 0) throw notShown(topic.name, group, refusals)
  return next
}

/** What the refusals of several partitions tell, as one. */
function notShown(topic: string, group: string, refusals: readonly HeadraceError[]): CliError {
  const all = (name: string): number[] => refusals.map(({ details }) => Number(details?.[name] ?? 0))
  const depth = all('depth').reduce((sum, each) => sum + each)
  const consumed = all('consumers').filter((each) => each > 0).length
  const intake = Math.max(...all('intake'))
  const known = [
    `${pluralize(depth, 'message')} not yet delivered`,
    ...(intake === 0 ? [] : [`${pluralize(intake, 'message')} in the intake`]),
    consumed === 0 ? 'no consumer' : `the consumers of ${pluralize(consumed, 'partition')} may hold more`,
  ]
  return new CliError(
    exitCodes.failed,
    'queue-unsupported',
    `RabbitMQ cannot show messages without consuming them. ${topic} for ${group}: ${known.join('; ')}.`,
    'headrace queue ls --partitions counts them by partition.',
  )
}

/** By time, but never against the order of a partition: what was redriven is older than what stands before it. */
function merged(some: readonly QueueMessage[], others: readonly QueueMessage[]): QueueMessage[] {
  const all: QueueMessage[] = []
  let [left, right] = [0, 0]
  for (;;) {
    const [a, b] = [some[left], others[right]]
    if (a === undefined && b === undefined) return all
    const next = b === undefined || (a !== undefined && a.publishedAt <= b.publishedAt) ? (a as QueueMessage) : b
    all.push(next)
    if (next === a) left += 1
    else right += 1
  }
}

async function deadLetters(
  terminal: Terminal,
  flags: PeekFlags,
  topic: QueueTopic,
  group: string,
  partition: number | undefined,
): Promise<number> {
  const { limit, after } = flags
  // One more than is shown tells whether there are more.
  const found: DeadMessage[] = []
  const page = partition === undefined ? limit + 1 : pageLetters
  for (let last = after; found.length <= limit; ) {
    const some = await topic.deadLetters({ group, limit: page, ...(last === undefined ? {} : { after: last }) })
    found.push(...some.filter(({ message }) => partition === undefined || message.partition === partition))
    // Letters that another program has put there may share a name.
    if (some.length < page || some.at(-1)?.letter === last) break
    last = some.at(-1)?.letter
  }
  const letters = found.slice(0, limit)
  for (const letter of letters) terminal.document({ topic: topic.name, group, ...letter })
  if (letters.length === 0) {
    terminal.print(after === undefined ? 'No dead letters.' : 'No dead letters after that one.')
    return exitCodes.ok
  }
  const rows = letters.map(({ letter, message, reason, diedAt }) => [
    letter,
    shortened(message.key, keyCharacters),
    shortened(message.id, idCharacters),
    terminal.style('red', shortened(reason.code, idCharacters)),
    String(reason.attempts),
    age(diedAt),
  ])
  const reasons = letters.map(({ reason }: DeadMessage) => reason.message)
  print(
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
    terminal.print(`${pluralize(letters.length, 'dead letter')} of ${topic.name} for ${group}.`)
    terminal.print(`To redrive one: ${command(flags, group, ['redrive', topic.name, '--id', letters[0]?.letter ?? ''])}`)
  }
  return exitCodes.ok
}

/** A table whose last column takes the width that is left. */
function print(
  terminal: Terminal,
  headings: readonly string[],
  rows: readonly (readonly string[])[],
  align: readonly Align[],
  last: string,
  texts: readonly string[],
): void {
  const taken = Math.max(...table([headings, ...rows], align).map(widthOf))
  const room = Math.max(bodyCharactersMin, terminal.columns - taken - 3)
  const whole = [
    [...headings, last].map((name) => terminal.style('dim', name)),
    ...rows.map((row, index) => [...row, shortened(texts[index] ?? '', room)]),
  ]
  for (const line of table(whole, align)) terminal.print(line)
}

const age = (since: number): string => formatDuration(Math.max(0, Date.now() - since))
