/**
 * `headrace dlq` lists, shows, redrives and drops dead letters, which are commands that failed permanently. It also
 * manages dead events, which are events that could not be published.
 */
import { type Command, InvalidArgumentError, Option } from 'commander'
import { formatCount, pluralize } from '../../../std/text/format.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import {
  type Action,
  type DeadLetterDocument,
  type DeadLetterFilter,
  type DeadLetterPage,
  type DeadLetterReader,
  groupByError,
  iterateDeadLetters,
  listMatching,
  type Page,
} from '../../../operate/dead-letters/inspect.ts'
import { localDeadLetters } from '../shell/home-reader.ts'
import { CliError, exitCodes, exitCodesHelp, usageError } from '../shell/exit-codes.ts'
import { substituteKeyOf } from '../../../home/follow-up-contract.ts'
import { causeFields, printFields, printLines, printValue } from '../shell/details.ts'
import { integerParser } from '../shell/flags.ts'
import { addNodeOptions } from '../shell/node-flags.ts'
import type { RemoteOptions } from '../shell/node-requests.ts'
import { remoteDeadLetters } from '../shell/remote-inspections.ts'
import { formatAge, formatFilter, formatGroups } from './render.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'

interface Options extends DeadLetterFilter, RemoteOptions {
  readonly data?: string
  readonly after?: number
  readonly limit?: number
  readonly events?: boolean
  readonly each?: boolean
  readonly byError?: boolean
  readonly all?: boolean
}

const help = `
A command becomes a dead letter when its code fails repeatedly while the command
runs alone. Its outcome is 'failed'. redrive queues the command again, ahead of
the commands waiting behind it. drop discards the command, and unblocks its key
if the command was blocking it.

ls groups dead letters by error; # stands for an id or a number. With --each,
--after, --limit or --json, ls lists each dead letter. When stdout is a pipe or
a file, ls also lists each one, and prints their groups to stderr.

An event that can never be published becomes a dead event. A Kafka or RocketMQ
message that is not a command also becomes a dead event. With --events, the
commands ls, redrive and drop work on dead events.

Examples:
  headrace dlq ls
  headrace dlq ls --each --command order.buy
  headrace dlq show 1042
  headrace dlq redrive 1042              after you have fixed the app
  headrace dlq redrive --all
  headrace dlq redrive --all --error 'no price for #'
  headrace dlq drop 1042
  headrace dlq ls --data ./data          while no node is running
  headrace dlq ls --events
  headrace dlq redrive --events 17       once the queue can accept the event
${exitCodesHelp}`

export function addDlq(program: Command): void {
  const group = program.command('dlq').description('dead letters: list, show, redrive, drop').addHelpText('after', help)

  addFilterOptions(addSourceOptions(group.command('ls').description('list dead letters, grouped by error or one by one, oldest first')))
    .option('--each', 'print one line for each dead letter')
    .addOption(new Option('--by-error', 'print only the groups, even with --json').conflicts(['each', 'after', 'limit', 'events']))
    .addOption(
      new Option('--after <position>', 'list only entries after this position')
        .argParser(integerParser(0))
        .default(0)
        .implies({ each: true }),
    )
    .addOption(
      new Option('--limit <n>', 'maximum number of entries to list')
        .argParser(integerParser(1, 1_000))
        .default(100)
        .implies({ each: true }),
    )
    .option('--events', 'list dead events instead')
    .action(wrapAction<Options>(async ({ terminal, options }) => (options.events === true ? listEvents : list)(terminal, options)))

  addSourceOptions(
    group
      .command('show')
      .description('show one dead letter, with its input and error')
      .argument('<position>', "the dead letter's position, as shown by ls"),
  ).action(wrapAction<Options>(async ({ terminal, options, args }) => show(terminal, options, parsePosition(args[0] ?? ''))))

  addFilterOptions(addNodeOptions(group.command('redrive').description('queue dead letters again')))
    .argument('[position...]', 'the positions, as shown by ls')
    .addOption(new Option('--all', 'redrive all current dead letters that match the filters, in batches').conflicts('events'))
    .option('--events', 'the positions refer to dead events, as shown by ls --events')
    .action(wrapAction<Options>(async ({ terminal, options, args }) => redrive(terminal, options, args.map(parsePosition))))

  addNodeOptions(group.command('drop').description('discard dead letters'))
    .argument('<position...>', 'the positions, as shown by ls')
    .option('--events', 'the positions refer to dead events, as shown by ls --events')
    .action(wrapAction<Options>(async ({ terminal, options, args }) => redriveOrDrop(terminal, options, 'drop', args.map(parsePosition))))
}

function addFilterOptions(command: Command): Command {
  const options = [
    new Option('--command <name>', 'only dead letters of this command'),
    new Option('--error <text>', 'only dead letters with this code, or with this text in their error'),
  ]
  for (const option of options) command.addOption(option.argParser(parseFilterValue).conflicts('events'))
  return command
}

/**
 * Refuses an empty value, because an unset shell variable would match every dead letter, and refuses to ignore a
 * repeated flag.
 */
function parseFilterValue(text: string, previous: string | undefined): string {
  if (text.trim() === '') throw new InvalidArgumentError('It must not be empty.')
  if (previous !== undefined) throw new InvalidArgumentError('It may be given only once.')
  return text
}

function addSourceOptions(command: Command): Command {
  return addNodeOptions(command).option('--data <folder>', 'read this data directory instead of querying a node')
}

function parsePosition(text: string): number {
  const value = /^\d{1,16}$/.test(text) ? Number(text) : Number.NaN
  if (!Number.isSafeInteger(value)) throw usageError(`'${text}' is not a position.`, 'headrace dlq ls shows the positions.')
  return value
}

const readerOf = (options: Options): DeadLetterReader =>
  options.data === undefined ? remoteDeadLetters(options) : localDeadLetters(options.data)
const pageOf = ({ after = 0, limit = 100 }: Options): Page => ({ after, limit })

async function list(terminal: Terminal, options: Options): Promise<number> {
  const wantsEach = options.each === true || terminal.json
  // A pipe gets the table of individual dead letters instead of the groups, because scripts parse that table.
  if (options.byError === true || (!wantsEach && process.stdout.isTTY)) await listGroups(terminal, options)
  else {
    const page = await listMatching(readerOf(options), options, pageOf(options))
    listEach(terminal, options, page)
    // Group only the printed dead letters. Otherwise a script that polls would make the owner read every dead letter each time.
    if (!wantsEach && page.deadLetters.length > 0)
      for (const line of ['', ...formatGroups(terminal, await groupByError(page.deadLetters, options), options, page.more)])
        terminal.note(line)
  }
  return mentionDeadEvents(terminal, options)
}

async function listGroups(terminal: Terminal, options: Options): Promise<void> {
  const found = await groupByError(iterateDeadLetters(readerOf(options).list), options)
  for (const group of found.groups) terminal.printJson({ ...group, commands: Object.fromEntries(group.commands) })
  for (const line of found.matching === 0 ? [noneFoundMessage(options)] : formatGroups(terminal, found, options)) terminal.print(line)
}

function noneFoundMessage(options: Options): string {
  const afterText = (options.after ?? 0) === 0 ? '' : ` after position ${options.after}`
  return formatFilter(options) === '' ? `No dead letters${afterText}.` : `No dead letter${afterText} matches ${formatFilter(options)}.`
}

function listEach(terminal: Terminal, options: Options, { deadLetters, more }: DeadLetterPage): void {
  for (const deadLetter of deadLetters) terminal.printJson(deadLetter)
  if (deadLetters.length === 0) {
    terminal.print(noneFoundMessage(options))
    return
  }
  const rows = deadLetters.map((deadLetter) => [
    String(deadLetter.position),
    deadLetter.command,
    keyOf(deadLetter) ?? '–',
    deadLetter.id,
    deadLetter.code,
    formatAge(deadLetter.diedAt),
    deadLetter.blocks ? terminal.style('yellow', 'blocks its key') : '',
  ])
  const heading = ['position', 'command', 'key', 'id', 'code', 'age', ''].map((name) => terminal.style('dim', name))
  for (const line of formatTable([heading, ...rows], ['right'])) terminal.print(line)
  terminal.print()
  terminal.print(
    more
      ? `Showing the first ${formatCount(deadLetters.length)}. Continue with ${`${formatFilter(options)} --after`.trimStart()} ${deadLetters.at(-1)?.position}.`
      : `${pluralize(deadLetters.length, 'dead letter')}. headrace dlq show <position> shows the details.`,
  )
}

/** Dead events need an operator's attention too. */
async function mentionDeadEvents(terminal: Terminal, options: Options): Promise<number> {
  const { deadEvents } = await readerOf(options).listEvents({ after: 0, limit: 1 })
  if (deadEvents.length > 0) terminal.print(terminal.style('yellow', 'There are dead events: headrace dlq ls --events lists them.'))
  return exitCodes.ok
}

async function listEvents(terminal: Terminal, options: Options): Promise<number> {
  const { after, limit } = pageOf(options)
  const { deadEvents, more } = await readerOf(options).listEvents({ after, limit })
  for (const event of deadEvents) terminal.printJson(event)
  if (deadEvents.length === 0) {
    terminal.print(after === 0 ? 'No dead events.' : `No dead events after position ${after}.`)
    return exitCodes.ok
  }
  const rows = deadEvents.map((event) => [String(event.position), event.topic, event.key, event.id, event.code, formatAge(event.diedAt)])
  const heading = ['position', 'topic', 'key', 'id', 'code', 'age'].map((name) => terminal.style('dim', name))
  for (const line of formatTable([heading, ...rows], ['right'])) terminal.print(line)
  terminal.print()
  for (const reason of new Set(deadEvents.map(({ message }) => message))) terminal.print(reason)
  if (more) terminal.print(`Showing the first ${formatCount(deadEvents.length)}. Continue with --after ${deadEvents.at(-1)?.position}.`)
  return exitCodes.ok
}

async function show(terminal: Terminal, options: Options, position: number): Promise<number> {
  const deadLetter = await readerOf(options).show(position)
  terminal.printJson(deadLetter)
  const { followUp } = deadLetter
  const keyState = deadLetter.blocks ? terminal.style('yellow', 'blocked until redrive or drop') : 'not blocked'
  printFields(terminal, {
    'command': deadLetter.command,
    'key': keyOf(deadLetter),
    'id': deadLetter.id,
    'tenant': deadLetter.tenant,
    'caller': deadLetter.caller === null ? '–' : JSON.stringify(deadLetter.caller),
    'position': String(deadLetter.position),
    ...(followUp && { ...causeFields(followUp.cause), name: followUp.name, due: new Date(followUp.dueAt).toISOString() }),
    'accepted': new Date(deadLetter.acceptedAt).toISOString(),
    'failed': `${new Date(deadLetter.diedAt).toISOString()}, after ${pluralize(deadLetter.attempts, 'attempt')}`,
    'its key': keyOf(deadLetter) === undefined ? undefined : keyState,
    'error': `${terminal.style('red', deadLetter.code)}  ${deadLetter.message}`,
    'redrive': redriveEffect(deadLetter),
  })
  if (deadLetter.stack !== undefined) printLines(terminal, 'stack', deadLetter.stack)
  printValue(terminal, 'input', deadLetter.input)
  if (followUp?.performed !== undefined) printValue(terminal, 'result of perform', followUp.performed)
  return exitCodes.ok
}

const keyOf = ({ key, followUp }: DeadLetterDocument): string | undefined =>
  followUp && key === substituteKeyOf(followUp) ? undefined : key

/** Says whether the redrive of a follow-up calls an outside service. */
function redriveEffect({ followUp }: DeadLetterDocument): string | undefined {
  if (followUp?.performed !== undefined) return 'uses the stored result, and does not call perform again'
  return (followUp?.failure ?? followUp?.keepsPlace) === undefined
    ? undefined
    : 'starts the follow-up again, including any perform, with the same id'
}

async function redrive(terminal: Terminal, options: Options, positions: readonly number[]): Promise<number> {
  const filter = formatFilter(options)
  if (positions.length > 0) {
    if (options.all === true || filter !== '')
      throw usageError('Positions cannot be combined with --all or a filter.', 'Pass either positions or --all.')
    return redriveOrDrop(terminal, options, 'redrive', positions)
  }
  if (options.all !== true)
    throw usageError(
      'No dead letters were specified.',
      `Pass their positions, or redrive all of them: ${`headrace dlq redrive --all ${filter}`.trimEnd()}`,
    )
  const [{ redriveAll }, { interruption }] = await Promise.all([import('./redrive-all.ts'), import('../shell/shutdown-signals.ts')])
  return redriveAll(terminal, options, options, { signal: interruption() })
}

async function redriveOrDrop(terminal: Terminal, options: Options, action: Action, positions: readonly number[]): Promise<number> {
  const act = remoteDeadLetters(options)[options.events === true ? 'actOnEvent' : 'act']
  let refused = 0
  for (const position of positions) {
    try {
      const response = await act(action, position)
      terminal.printJson(response)
      terminal.print(`${position}  ${response.message ?? (response.done === 'redrive' ? 'queued again' : 'dropped')}`)
    } catch (error) {
      if (!(error instanceof CliError) || error.code !== 'dead-letter-unknown') throw error
      refused += 1
      terminal.printJson({ position, error: { code: error.code, message: error.message } })
      terminal.print(`${position}  ${terminal.style('red', error.message)}`)
    }
  }
  return refused === 0 ? exitCodes.ok : exitCodes.failed
}
