/**
 * Defines `headrace plan`, which estimates the disk space and memory that a command rate needs. Given the measurements
 * of a load run, it also estimates the number of nodes.
 */
import { type Command, InvalidArgumentError } from 'commander'
import { limitTable } from '../../../app/options.ts'
import { smallResultBytes } from '../../../operate/models/outcome-storage-costs.ts'
import { assumed } from '../../../operate/models/partition-capacity.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import { parseDuration, parseFraction, integerParser } from '../shell/flags.ts'
import type { PlanFlags } from './run-capacity-plan.ts'

const help = `
Estimates what a command rate needs with home in SQLite or PostgreSQL: disk,
memory, PostgreSQL's WAL, startup time, and the options to set. These estimates
need only --rate.

With the result of a load run, it also estimates the number of nodes, the load
at which wait times start to climb, and the availability that each additional
database costs.

HTTP and query capacity grow with the number of nodes. Command capacity does
not, because one owner applies all commands. If the rate needs several owners,
a model estimates the partitions, nodes, PostgreSQL servers and connections, and
says what limits the rate first.

Examples:
  headrace plan --rate 10000 --retention 1d
  headrace load order.buy --duration 30s --input '…' --json > run.json
  headrace plan run.json --rate 5000
  headrace load order.buy --input '…' --json | headrace plan -
  headrace plan --node-rate 4000 --owner-rate 15000 --rate 9000
  headrace plan --rate 1000000 --retention 1h --cores 32

Exits with code 1 if no number of nodes is enough without partitions.
${exitCodesHelp}`

export function addPlan(program: Command): void {
  program
    .command('plan')
    .description('estimate the disk, memory, nodes and partitions that a command rate needs')
    .argument('[run]', 'a file with the output of headrace load --json; - is stdin')
    .option('-r, --rate <n>', 'commands per second to plan for (default: the highest rate before wait times climb)', integerParser(1))
    .option('--retention <time>', 'how long outcomes are kept, such as 6h or 7d (default: 1d)', parseRetention)
    .option(
      '--result-bytes <n>',
      `size of a command's result, as JSON (default: ${smallResultBytes})`,
      integerParser(0, limitTable.resultBytesMax.max),
    )
    .option('--node-rate <n>', 'commands per second that one node can accept over HTTP; overrides the measured rate', integerParser(1))
    .option('--owner-rate <n>', 'commands per second that the owner applies; overrides the measured rate', integerParser(1))
    .option(
      '--server-rate <n>',
      `commands per second that one PostgreSQL server can commit (default: ${assumed.serverPerSecond})`,
      integerParser(1),
    )
    .option('--cores <n>', `cores of each node of an app with partitions (default: ${assumed.cores})`, integerParser(2))
    .option('--available <share>', 'fraction of the time that each database is available', parseFraction, 0.999)
    .option('--json', 'print the result as one JSON object')
    .addHelpText('after', help)
    .action(
      wrapAction<PlanFlags>(async ({ terminal, options, args: [run] }) =>
        (await import('./run-capacity-plan.ts')).plan(terminal, options, run ?? null),
      ),
    )
}

function parseRetention(text: string): number {
  const ms = parseDuration(text)
  const { min } = limitTable.outcomeRetentionMs
  if (ms < min) throw new InvalidArgumentError(`It must be at least ${min / 1_000}s.`)
  return ms
}
