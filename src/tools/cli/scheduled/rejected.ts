/** Defines `headrace scheduled rejected`, which lists the follow-ups that their handlers have rejected. */
import { type Command, Option } from 'commander'
import type { RejectedFollowUp, RejectionList } from '../../../link/history-contract.ts'
import { formatCount, formatElapsed, pluralize } from '../../../std/text/format.ts'
import { causeFields, printFields } from '../shell/details.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import { integerParser } from '../shell/flags.ts'
import { addNodeOptions } from '../shell/node-flags.ts'
import { type RemoteOptions, requestNodeJson } from '../shell/node-requests.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'

type Options = RemoteOptions & { readonly command?: string; readonly code?: string; readonly limit: number }

const help = `
No caller receives the rejection of a follow-up. The owner keeps the latest 50
for each command and code, until it stops. To keep each rejection as a dead
letter instead, give the command the option onRejected: 'dead-letter'.`

export function addRejected(group: Command, textOption: (flags: string, description: string) => Option): void {
  addNodeOptions(group.command('rejected').description('list the follow-ups that were rejected, newest first'))
    .addOption(textOption('--command <name>', 'only follow-ups of this command'))
    .addOption(textOption('--code <code>', 'only rejections with this code'))
    .addOption(new Option('--limit <n>', 'maximum number of follow-ups to list').argParser(integerParser(1, 1_000)).default(10))
    .addHelpText('after', help)
    .action(wrapAction<Options>(async ({ terminal, options }) => list(terminal, options)))
}

async function list(terminal: Terminal, options: Options): Promise<number> {
  const { command, code, limit } = options
  const query = new URLSearchParams({ limit: String(limit), ...(command && { command }), ...(code && { code }) })
  const { followUps, ...summary } = await requestNodeJson<RejectionList>(options, 'GET', `/admin/commands/rejected-follow-ups?${query}`)
  for (const line of [...followUps, summary]) terminal.printJson(line)
  for (const followUp of followUps) printRejection(terminal, followUp)
  printSummary(terminal, summary, followUps.length)
  return summary.missingPartitions?.length ? exitCodes.failed : exitCodes.ok
}

const ago = (at: number): string => `${formatElapsed(Math.max(0, Date.now() - at))} ago`

function printRejection(terminal: Terminal, { command, code, detail, at, id, tenant, key, cause, input }: RejectedFollowUp): void {
  terminal.print(`${command}  ${terminal.style('yellow', code)}  ${terminal.style('dim', ago(at))}`)
  printFields(terminal, {
    detail: detail ?? undefined,
    id,
    tenant: tenant === 'default' ? undefined : tenant,
    key,
    ...causeFields(cause),
    input: input ?? 'too large to keep',
  })
  terminal.print()
}

function printSummary(terminal: Terminal, { since, kinds, missingPartitions = [] }: Omit<RejectionList, 'followUps'>, shown: number): void {
  const total = kinds.reduce((sum, { count }) => sum + count, 0)
  const period = `since the owner started ${ago(since)}`
  if (total === 0) terminal.print(`No follow-up was rejected ${period}.`)
  else {
    const heading = ['count', 'command', 'code', 'last'].map((name) => terminal.style('dim', name))
    const rows = kinds.map(({ count, command, code, lastAt }) => [formatCount(count), command, code, ago(lastAt)])
    for (const line of formatTable([heading, ...rows], ['right'])) terminal.print(line)
    terminal.print()
    terminal.print(`${pluralize(total, 'rejection')} ${period}. ${shown === 0 ? 'None matches.' : `Showing ${formatCount(shown)}.`}`)
  }
  if (missingPartitions.length > 0)
    terminal.print(terminal.style('red', `These partitions have not responded, and are left out: ${missingPartitions.join(', ')}.`))
}
