/** Defines `headrace scheduled`, which inspects follow-ups, acts on them, and allows `perform` in a restored copy of an app. */
import { type Command, InvalidArgumentError, Option } from 'commander'
import type { FollowUpDocument } from '../../../edge/routes/follow-up-routes.ts'
import type { FollowUpRef } from '../../../link/follow-up-contract.ts'
import { shellWord } from '../../../std/text/shell-quoting.ts'
import { exitCodes, exitCodesHelp, usageError } from '../shell/exit-codes.ts'
import { integerParser } from '../shell/flags.ts'
import { addNodeOptions } from '../shell/node-flags.ts'
import type { RemoteOptions } from '../shell/node-requests.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import type { Terminal } from '../shell/terminal.ts'
import { actOnEach, actOnFailing, type CallAction } from './actions.ts'
import { type ListFilter, printFollowUp, printList } from './render.ts'
import { pathOf, request, requestPage } from './requests.ts'
import { addRejected } from './rejected.ts'

type ListOptions = RemoteOptions & ListFilter & { readonly limit: number }
type RefOptions = RemoteOptions & { readonly name?: string }
type CallOptions = RemoteOptions & { readonly all?: boolean; readonly command?: string }

const listHint = 'headrace scheduled ls shows the numbers and the commands.'
const callActions: readonly (readonly [CallAction, string])[] = [
  ['retry', 'call a failing perform again now'],
  ['give-up', 'end the attempts of a failing perform'],
]

const help = `
A follow-up is a command that the app has sent to itself, for now or for later.
It is listed until it has been applied or cancelled. An argument is always a
follow-up's number. Pass a name with --name, even if it looks like a number.

A follow-up cannot be cancelled once its perform has been called. While the
calls fail, retry makes the next call due now, and give-up ends the attempts:
the command's onPerformFailed runs, or the follow-up becomes a dead letter.
The service may have done the work even though its calls failed.

A restored or moved copy of an app does not call perform, so that a test copy
charges nobody. If the copy is now the live app, run allow-perform.

Examples:
  headrace scheduled ls
  headrace scheduled ls --command hold.expire --limit 20 --json
  headrace scheduled ls --key order-1047
  headrace scheduled show 1042
  headrace scheduled cancel --name hold:A17
  headrace scheduled retry --all --command mail.send
  headrace scheduled give-up 1042
  headrace scheduled allow-perform       after a restore of the live app
${exitCodesHelp}`

export function addScheduled(program: Command): void {
  const group = program.command('scheduled').description('follow-ups and schedules: list, show, cancel, retry').addHelpText('after', help)

  addNodeOptions(group.command('ls').description('list follow-ups in order of number, and the schedules'))
    .addOption(textOption('--command <name>', 'only follow-ups of this command'))
    .addOption(textOption('--key <key>', 'only follow-ups with this key'))
    .addOption(textOption('--name <name>', 'only the follow-up with this name'))
    .addOption(new Option('--after <number>', 'list only follow-ups after this number').argParser(integerParser(0)).default(0))
    .addOption(new Option('--limit <n>', 'maximum number of follow-ups to list').argParser(integerParser(1, 1_000)).default(100))
    .action(wrapAction<ListOptions>(async ({ terminal, options }) => list(terminal, options)))

  addNodeOptions(group.command('show').description('show one follow-up, with its input and cause'))
    .argument('[number]', "the follow-up's number, as shown by ls")
    .addOption(textOption('--name <name>', "the follow-up's name, instead of a number"))
    .action(wrapAction<RefOptions>(async ({ terminal, options, args }) => show(terminal, options, parseRefs(args, options)[0])))

  addNodeOptions(group.command('cancel').description('remove follow-ups before they are applied'))
    .argument('[number...]', 'the numbers, as shown by ls')
    .addOption(textOption('--name <name>', "a follow-up's name, instead of numbers"))
    .action(wrapAction<RefOptions>(async ({ terminal, options, args }) => actOnEach(terminal, options, 'cancel', parseRefs(args, options))))

  for (const [action, description] of callActions)
    addNodeOptions(group.command(action).description(description))
      .argument('[number...]', 'the numbers, as shown by ls')
      .option('--all', 'all failing calls of one command, instead of numbers')
      .addOption(textOption('--command <name>', 'the command for --all'))
      .action(wrapAction<CallOptions>(async ({ terminal, options, args }) => actOnCalls(terminal, options, action, args)))

  addRejected(group, textOption)

  addNodeOptions(group.command('allow-perform').description('let a restored or moved copy call outside services')).action(
    wrapAction<RemoteOptions>(async ({ terminal, options }) => allowPerform(terminal, options)),
  )
}

/** Creates a flag that refuses an empty value, such as an unset shell variable, and that refuses to be repeated. */
function textOption(flags: string, description: string): Option {
  return new Option(flags, description).argParser((text, previous: string | undefined) => {
    if (text === '') throw new InvalidArgumentError('It must not be empty.')
    if (previous !== undefined) throw new InvalidArgumentError('It may be given only once.')
    return text
  })
}

function parseRefs([first, ...others]: readonly string[], { name }: RefOptions): [FollowUpRef, ...FollowUpRef[]] {
  const parse = (text: string): FollowUpRef => parseNumber(text, `If it is a name, pass --name ${shellWord(text)}`)
  if (name !== undefined && first === undefined) return [{ name }]
  if (name === undefined && first !== undefined) return [parse(first), ...others.map(parse)]
  const problem = name === undefined ? 'No follow-up was specified.' : 'A number cannot be combined with --name.'
  throw usageError(problem, 'Pass either a number or --name. headrace scheduled ls shows both.')
}

function parseNumber(text: string, hint: string): FollowUpRef {
  if (/^\d{1,15}$/.test(text)) return { number: Number(text) }
  throw usageError(`'${text}' is not a follow-up's number.`, hint)
}

async function list(terminal: Terminal, options: ListOptions): Promise<number> {
  const { after, limit, command, key, name } = options
  const page = await requestPage(options, { after, limit, command, key, name })
  const { followUps, ...summary } = page
  for (const line of [...followUps, summary]) terminal.printJson(line)
  printList(terminal, page, options)
  return exitCodes.ok
}

async function show(terminal: Terminal, options: RemoteOptions, ref: FollowUpRef): Promise<number> {
  const followUp = await request<FollowUpDocument>(options, 'GET', pathOf(ref))
  terminal.printJson(followUp)
  printFollowUp(terminal, followUp)
  return exitCodes.ok
}

function actOnCalls(terminal: Terminal, options: CallOptions, action: CallAction, numbers: readonly string[]): Promise<number> {
  const { all = false, command } = options
  if (numbers.length > 0 && !all && command === undefined)
    return actOnEach(
      terminal,
      options,
      action,
      numbers.map((text) => parseNumber(text, listHint)),
    )
  if (numbers.length === 0 && all && command !== undefined) return actOnFailing(terminal, options, action, command)
  throw usageError('Pass either numbers, or both --all and --command.', listHint)
}

async function allowPerform(terminal: Terminal, options: RemoteOptions): Promise<number> {
  terminal.printJson(await request(options, 'POST', '/allow-perform'))
  terminal.print('This copy of the app calls perform from now on, also after a restart.')
  return exitCodes.ok
}
