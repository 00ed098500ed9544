/**
 * Defines `headrace saga`, which inspects the sagas, TCC transactions and three-phase commits in a durable log, and
 * resumes parked runs.
 */
import { type Command, Option } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import { parseDuration, integerParser } from '../shell/flags.ts'
import type { ListFlags, RedriveFlags, SagaFlags } from './actions.ts'

const help = `
A run is one started saga, TCC or three-phase commit. A run is parked when it
can neither continue nor roll back by itself: a step cannot be undone, a confirm
failed permanently, or the definition changed. Fix the cause, then redrive the
run. The run retries the operation at which it was parked, and continues from
there. Completed operations are not called again.

--url is the location of the saga log: postgres://…, mysql://…, mariadb://…, or
the path of a SQLite file. ls and show change nothing. redrive only writes to
the log. A process whose orchestrator has the run's definition picks up the run
at its next poll (pollMs).

Other users of the machine can see a password on the command line. To hide it,
put the URL in the environment variable HEADRACE_SAGA_URL.

Examples:
  headrace saga ls --url ./data/sagas.sqlite
  headrace saga ls --url postgres://db/shop --status parked --json | jq -r .id
  headrace saga show trip-4711 --url postgres://db/shop
  headrace saga redrive trip-4711 --wait 30s --url postgres://db/shop
  headrace saga redrive --all --name trip --url postgres://db/shop
`

const listHelp = `
Without --status, lists the parked runs and then the runs in progress.
Exits with code 1 if a listed run is parked.
${exitCodesHelp}`

const redriveHelp = `
Exits with code 1 if a specified run is not parked. With --wait, also exits with
code 1 if a run is parked again or does not finish in time.
${exitCodesHelp}`

export function addSaga(program: Command): void {
  const group = program
    .command('saga')
    .description('sagas: list, show, redrive')
    .addHelpText('after', help + exitCodesHelp)

  addLogOptions(group.command('ls').description('list runs and their progress'))
    .addOption(new Option('--status <status>', 'list only runs with this status').choices(['running', 'completed', 'undone', 'parked']))
    .option('--name <name>', 'only runs of this definition, such as trip')
    .option('--after <id>', 'with --status: only runs after this id')
    .option('--limit <n>', 'maximum number of runs to list', integerParser(1, 1_000), 100)
    .addHelpText('after', listHelp)
    .action(wrapAction<ListFlags>(async ({ terminal, options }) => (await import('./actions.ts')).list(terminal, options)))

  addLogOptions(
    group.command('show').description('show one run, with its journal and its error').argument('<id>', "the run's id, as shown by ls"),
  )
    .addHelpText('after', exitCodesHelp)
    .action(
      wrapAction<SagaFlags>(async ({ terminal, options, args: [id = ''] }) => (await import('./actions.ts')).show(terminal, options, id)),
    )

  addLogOptions(group.command('redrive').description('resume parked runs').argument('[id...]', 'the ids of the runs, as shown by ls'))
    .option('--all', 'redrive all parked runs')
    .option('--name <name>', 'with --all: only runs of this definition')
    .option('--wait <time>', 'wait at most this long for the runs to finish, such as 30s', parseDuration)
    .option('--yes', 'with --all: skip the confirmation prompt')
    .addHelpText('after', redriveHelp)
    .action(
      wrapAction<RedriveFlags>(async ({ terminal, options, args }) => (await import('./actions.ts')).redrive(terminal, options, args)),
    )
}

function addLogOptions(command: Command): Command {
  return command
    .addOption(new Option('--url <place>', 'location of the saga log: postgres://…, mysql://…, or a SQLite file').env('HEADRACE_SAGA_URL'))
    .option('--json', 'print JSON to stdout, one run per line')
}
