/** `headrace plan`: the disk and memory that a rate needs, and from what a load run has measured, the nodes. */
import { type Command, InvalidArgumentError } from 'commander'
import { limitTable } from '../../app/options.ts'
import { smallResultBytes } from '../../models/room.ts'
import { act } from '../action.ts'
import { exitCodesHelp } from '../exit.ts'
import { lengthOfTime, share, wholeNumber } from '../flags.ts'
import type { PlanFlags } from '../plan/run.ts'

const help = `
Says what a rate needs on either home: disk, memory, the log of PostgreSQL, the
time of a start, and the options to set. --rate is enough for that.

With a load run it also says how many nodes are needed, from what load on
waiting times climb, and what each further database costs in availability.

HTTP and queries grow with the nodes. Commands do not: one owner applies all.

Examples:
  headrace plan --rate 10000 --retention 1d
  headrace load order.buy --duration 30s --input '…' --json > run.json
  headrace plan run.json --rate 5000
  headrace load order.buy --input '…' --json | headrace plan -
  headrace plan --node-rate 4000 --owner-rate 15000 --rate 9000

Exit code 1 when no number of nodes is enough.
${exitCodesHelp}`

export function addPlan(program: Command): void {
  program
    .command('plan')
    .description('say what disk, memory and nodes a rate of commands needs')
    .argument('[run]', 'what headrace load --json wrote; - is standard input')
    .option('-r, --rate <n>', 'commands a second to plan for (as many as go before waiting times climb)', wholeNumber(1))
    .option('--retention <time>', 'how long outcomes are kept, such as 6h or 7d (1d)', retention)
    .option(
      '--result-bytes <n>',
      `size of the result of a command, as JSON (${smallResultBytes})`,
      wholeNumber(0, limitTable.resultBytesMax.max),
    )
    .option('--node-rate <n>', 'commands a second that the HTTP of one node takes, instead of what was measured', wholeNumber(1))
    .option('--owner-rate <n>', 'commands a second that the owner applies, instead of what was measured', wholeNumber(1))
    .option('--available <share>', 'how much of the time each database is there', share, 0.999)
    .option('--json', 'as one JSON object')
    .addHelpText('after', help)
    .action(
      act<PlanFlags>(async ({ terminal, options, words: [run] }) => (await import('../plan/run.ts')).plan(terminal, options, run ?? null)),
    )
}

function retention(text: string): number {
  const ms = lengthOfTime(text)
  const { min } = limitTable.outcomeRetentionMs
  if (ms < min) throw new InvalidArgumentError(`It must be at least ${min / 1_000}s.`)
  return ms
}
