/** Defines `headrace partitions`, which shows and changes the partitions of an app in one PostgreSQL database. */
import type { Command } from 'commander'
import { partitionsMax } from '../../../app/routing.ts'
import { urlOption } from '../shell/database-arguments.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import { integerParser } from '../shell/flags.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import type { PartitionFlags } from './partitions.ts'

const help = `
These commands are for an app whose partitions share the tables of one
PostgreSQL database. The number of shards and of SQLite files is fixed.

set also works for an app that has no partitions yet, once every command has a
partitionBy. Running nodes follow, and their callers wait for a moment. Old
command ids are still recognised. If set is interrupted, run it again. It needs
an account that can create schemas. See docs/operate/changing-partitions.md.

Examples:
  headrace partitions show app.ts
  headrace partitions set 8 app.ts
  headrace partitions set 8 app.ts --url shop=env:ADMIN_URL --yes
${exitCodesHelp}`

export function addPartitions(program: Command): void {
  const group = program.command('partitions').description("show or change the number of an app's partitions").addHelpText('after', help)
  const withApp = (command: Command): Command =>
    command
      .argument('[app]', 'the app file', 'app.ts')
      .addOption(urlOption())
      .option('--json', 'print the result as one JSON object')
      .addHelpText('after', help)
  withApp(group.command('show').description('show the stored partitions')).action(
    wrapAction<PartitionFlags>(async ({ terminal, options, args: [file] }) =>
      (await import('./partitions.ts')).show(terminal, options, file),
    ),
  )
  const set = group.command('set').description('change the number of partitions')
  withApp(set.argument('<count>', `the new number, from 1 to ${partitionsMax}`, integerParser(1, partitionsMax)))
    .option('--yes', 'skip the confirmation prompt')
    .action(
      wrapAction<PartitionFlags>(async ({ terminal, options, args: [count, file] }) =>
        (await import('./partitions.ts')).set(terminal, options, Number(count), file),
      ),
    )
}
